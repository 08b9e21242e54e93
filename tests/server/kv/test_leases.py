"""Leases in the replicated state. Tests set the cluster's clock, in milliseconds."""

import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from oarlock.rpc.etcd_pb import kv_pb2
from oarlock.server.kv import DeleteResult, LeaseExists, LeaseNotFound, LeaseResult, PutResult, Store
from oarlock.server.kv.apply import leases as lease_execute
from tests.server.kv.conftest import Feeder, pairs
from tests.settings import scaled

LONG = b"k" * 500


def left(kv: Feeder) -> list[bytes]:
    return kv.keys(b"\0", b"\0")


def test_a_lease_ends_when_it_has_expired_and_not_before(kv: Feeder) -> None:
    assert kv.grant(7, 5) == LeaseResult(1, 0, (5,))
    kv.put(b"a", lease=7)
    kv.time = 4999
    kv.expire(7)
    assert left(kv) == [b"a"]
    kv.time = 5000
    kv.expire()
    assert left(kv) == []
    assert kv.store.leases.get(7) is None


def test_expiry_depends_on_the_time_of_the_command_and_not_on_the_leaders_opinion(kv: Feeder) -> None:
    """A leader that was stalled proposes to end a lease that was renewed meanwhile."""
    kv.grant(7, 5)
    kv.time = 4000
    assert kv.renew(7, 8).ttls == [5, 0]
    kv.time = 6000
    assert kv.store.leases.due(kv.time, 10) == [7]
    kv.expire()
    assert kv.store.leases.get(7) is not None
    assert kv.store.leases.due(8999, 10) == []
    assert kv.store.leases.due(9000, 10) == [7]


def test_an_expired_lease_can_be_renewed_until_a_command_ends_it(kv: Feeder) -> None:
    kv.grant(7, 5)
    kv.time = 60_000
    assert kv.renew(7).ttls == [5]
    kv.expire()
    assert kv.store.leases.get(7) is not None


def test_the_keys_of_a_lease_are_deleted_in_one_revision_and_in_key_order(kv: Feeder) -> None:
    kv.grant(7, 5)
    names = [b"b", LONG + b"2", b"a", LONG + b"1", b"z"]
    for name in names:
        kv.put(name, lease=7)
    assert kv.store.leases.keys(7) == sorted(names)
    assert kv.revoke(7) == DeleteResult(7, 5)
    deleted, _ = kv.store.history(7, 7, 10, 1000)
    assert [kv_pb2.KeyValue.FromString(record).key for _, record in deleted] == sorted(names)
    assert isinstance(kv.revoke(7), LeaseNotFound)


def test_leases_that_end_together_get_a_revision_each(kv: Feeder) -> None:
    for lease_id in (1, 2, 3):
        kv.grant(lease_id, 5)
    kv.put(b"a", lease=1)
    kv.put(b"b", lease=3)
    kv.time = 5000
    kv.expire()
    assert kv.store.revision == 5
    assert not kv.store.leases.any()


def test_leases_with_many_keys_do_not_all_end_in_one_command(
    kv: Feeder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease_execute, "EXPIRED_KEYS", 2)
    for lease, keys in ((1, b"abc"), (2, b"d"), (3, b"e"), (4, b"f")):
        kv.grant(lease, 5)
        for key in keys:
            kv.put(bytes([key]), lease=lease)
    kv.time = 5000
    kv.expire()
    assert left(kv) == [b"d", b"e", b"f"]
    kv.expire()
    assert left(kv) == [b"f"]
    kv.expire()
    assert left(kv) == []


def test_invalid_leases_are_refused(kv: Feeder) -> None:
    kv.grant(7, 5)
    assert isinstance(kv.grant(7, 9), LeaseExists)
    assert isinstance(kv.put(b"a", lease=8), LeaseNotFound)
    assert kv.store.revision == 1


@pytest.mark.parametrize("other", [0, 8])
def test_a_key_that_was_put_again_belongs_to_its_last_lease(kv: Feeder, other: int) -> None:
    kv.grant(7, 5)
    kv.grant(8, 5)
    kv.put(b"a", lease=7)
    kv.put(b"a", lease=other)
    assert kv.revoke(7).deleted == 0
    assert left(kv) == [b"a"]


IDS = st.integers(1, 6)
KEYS = st.sampled_from([b"a", b"b", b"c", b"d", LONG + b"1", LONG + b"2"])


class LeasesAgainstModel(RuleBasedStateMachine):
    """Compares leases with dictionaries. The leader may be wrong about any lease, so it names random ones."""

    @initialize()
    def begin(self) -> None:
        self.directory = Path(tempfile.mkdtemp())
        self.kv = Feeder(Store.open(self.directory / "kv"))
        self.copies = 0
        # A second store gets the same commands, many of them in one batch.
        self.twin = Store.open(self.directory / "twin")
        self.leases: dict[int, tuple[int, int]] = {}
        """Lease → its TTL and its deadline."""
        self.keys: dict[bytes, int] = {}
        """Live key → its lease, or 0."""

    def teardown(self) -> None:
        self.kv.store.close()
        self.twin.close()
        shutil.rmtree(self.directory)

    def ended(self, lease_id: int) -> None:
        del self.leases[lease_id]
        self.keys = {key: lease for key, lease in self.keys.items() if lease != lease_id}

    @rule(milliseconds=st.integers(0, 3000))
    def wait(self, milliseconds: int) -> None:
        self.kv.time += milliseconds

    @rule(lease_id=IDS, ttl=st.integers(1, 5))
    def grant(self, lease_id: int, ttl: int) -> None:
        result = self.kv.grant(lease_id, ttl)
        if lease_id in self.leases:
            assert isinstance(result, LeaseExists)
        else:
            self.leases[lease_id] = (ttl, self.kv.time + 1000 * ttl)

    @rule(lease_ids=st.lists(IDS, max_size=4))
    def renew(self, lease_ids: list[int]) -> None:
        assert self.kv.renew(*lease_ids).ttls == [self.leases.get(each, (0, 0))[0] for each in lease_ids]
        for each in lease_ids:
            if each in self.leases:
                ttl = self.leases[each][0]
                self.leases[each] = (ttl, self.kv.time + 1000 * ttl)

    @rule(lease_id=IDS)
    def revoke(self, lease_id: int) -> None:
        result = self.kv.revoke(lease_id)
        if lease_id in self.leases:
            assert result.deleted == list(self.keys.values()).count(lease_id)
            self.ended(lease_id)
        else:
            assert isinstance(result, LeaseNotFound)

    @rule(lease_ids=st.lists(IDS, min_size=1, max_size=4))
    def expire(self, lease_ids: list[int]) -> None:
        self.kv.expire(*lease_ids)
        for each in set(lease_ids) & self.leases.keys():
            if self.leases[each][1] <= self.kv.time:
                self.ended(each)

    @rule()
    def expire_as_a_leader_does(self) -> None:
        """Afterwards no expired lease is left."""
        self.kv.expire()
        for each, (_, end) in tuple(self.leases.items()):
            if end <= self.kv.time:
                self.ended(each)
        assert self.kv.store.leases.due(self.kv.time, 10) == []

    @rule(key=KEYS, lease_id=st.integers(0, 6))
    def put(self, key: bytes, lease_id: int) -> None:
        if isinstance(self.kv.put(key, lease=lease_id), PutResult):
            self.keys[key] = lease_id
        else:
            assert lease_id not in self.leases

    @rule(key=KEYS)
    def delete(self, key: bytes) -> None:
        self.kv.delete(key)
        self.keys.pop(key, None)

    @rule()
    def compare(self) -> None:
        """Members are equal, whatever the size of their batches."""
        store = self.kv.store
        self.twin.apply(
            [each for each in self.kv.log if each.index > self.twin.applied_index], store.applied_index
        )
        assert self.twin.hash() == store.hash()
        assert self.twin.leases.all() == store.leases.all()
        assert self.twin.leases.due(1 << 62, 100) == store.leases.due(1 << 62, 100)

    @rule()
    def go_on_from_a_snapshot(self) -> None:
        capture = self.kv.store.capture()
        self.copies += 1
        copy = Store.open(self.directory / f"kv{self.copies}")
        copy.install(copy.prepare(capture.chunks()), self.kv.store.applied_index)
        capture.close()
        self.kv.store.close()
        self.kv.store = copy

    @invariant()
    def everything_agrees(self) -> None:
        leases = self.kv.store.leases
        expected = sorted((end, lease_id, ttl) for lease_id, (ttl, end) in self.leases.items())
        assert [(each.deadline, each.id, each.ttl) for each in leases.all()] == expected
        for each in self.leases:
            assert leases.keys(each) == sorted(key for key, lease in self.keys.items() if lease == each)
        assert {pair.key: pair.lease for pair in pairs(self.kv.range(b"\0", b"\0"))} == self.keys


TestLeasesAgainstModel = pytest.mark.slow(LeasesAgainstModel.TestCase)
TestLeasesAgainstModel.settings = settings(
    max_examples=scaled(20, nightly=40),
    stateful_step_count=40,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],  # the machine may be busy
)
