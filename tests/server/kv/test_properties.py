"""Compares the store with a simple model: a dictionary of histories that is searched from start to end."""

import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from oarlock.rpc.etcd_pb import kv_pb2
from oarlock.server.kv import Compacted, CompactResult, FutureRevision, Store
from oarlock.server.kv.file.defragmentation import ResumePoint
from oarlock.server.kv.records import record_key
from tests.server.kv.conftest import Feeder, pairs
from tests.settings import scaled

# A few keys only, so that they are used repeatedly; some share a stored prefix, or have a length around the
# limit.
_STEM = b"k" * 470
KEYS = st.one_of(
    st.sampled_from([b"a", b"ab", b"b", b"\0", b"\xff", b"\xff\xff"]),
    st.builds(
        lambda fill, tail: _STEM + fill + tail,
        st.sampled_from([b"", b"x" * 7, b"x" * 8, b"x" * 9, b"x" * 10, b"x" * 41, b"y" * 60]),
        st.sampled_from([b"", b"1", b"2", b"22", b"\0", b"\xff"]),
    ),
)
ENDS = st.one_of(st.just(b""), st.just(b"\0"), KEYS)


class Model:
    """Everything that ever happened: for each key a list of (revision, pair or None)."""

    def __init__(self) -> None:
        self.revision = 1
        self.history: dict[bytes, list[tuple[int, kv_pb2.KeyValue | None]]] = {}

        self.compacted = -1

    def at(self, key: bytes, revision: int) -> kv_pb2.KeyValue | None:
        found = None
        for when, pair in self.history.get(key, ()):
            if when <= revision:
                found = pair
        return found

    def range(self, key: bytes, end: bytes, revision: int) -> list[kv_pb2.KeyValue]:
        if not end:
            names = [key]
        else:
            names = [name for name in sorted(self.history) if name >= key and (end == b"\0" or name < end)]
        return [pair for name in names if (pair := self.at(name, revision)) is not None]

    def put(self, key: bytes, value: bytes) -> kv_pb2.KeyValue | None:
        old = self.at(key, self.revision)
        self.revision += 1
        pair = kv_pb2.KeyValue(
            key=key,
            value=value,
            create_revision=old.create_revision if old else self.revision,
            mod_revision=self.revision,
            version=old.version + 1 if old else 1,
        )
        self.history.setdefault(key, []).append((self.revision, pair))
        return old

    def delete(self, key: bytes, end: bytes) -> list[kv_pb2.KeyValue]:
        gone = self.range(key, end, self.revision)
        if gone:
            self.revision += 1
            for pair in gone:
                self.history[pair.key].append((self.revision, None))
        return gone


class StoreAgainstModel(RuleBasedStateMachine):
    @initialize()
    def open(self) -> None:
        self.directory = Path(tempfile.mkdtemp())
        self.kv = Feeder(Store.open(self.directory / "kv"))
        # A second store gets the same commands, but removes nothing.
        self.twin = Feeder(Store.open(self.directory / "twin"))
        self.model = Model()

    def teardown(self) -> None:
        self.kv.store.close()
        self.twin.store.close()
        shutil.rmtree(self.directory)

    @rule(key=KEYS, value=st.binary(max_size=20))
    def put(self, key: bytes, value: bytes) -> None:
        result = self.kv.put(key, value, prev_kv=True)
        assert self.twin.put(key, value, prev_kv=True) == result
        old = self.model.put(key, value)
        assert result.revision == self.model.revision
        assert (result.prev_kv and kv_pb2.KeyValue.FromString(result.prev_kv)) == old

    @rule(key=KEYS, end=ENDS)
    def delete(self, key: bytes, end: bytes) -> None:
        result = self.kv.delete(key, end, prev_kv=True)
        assert self.twin.delete(key, end, prev_kv=True) == result
        gone = self.model.delete(key, end)
        assert result.revision == self.model.revision
        assert result.deleted == len(gone)
        assert [kv_pb2.KeyValue.FromString(old) for old in result.prev_kvs] == gone

    @rule(key=KEYS, end=ENDS, limit=st.integers(0, 4), back=st.integers(0, 30))
    def read(self, key: bytes, end: bytes, limit: int, back: int) -> None:
        revision = max(1, self.model.revision - back)
        if revision < self.model.compacted:
            with pytest.raises(Compacted):
                self.kv.range(key, end, revision=revision)
            return
        expected = self.model.range(key, end, revision)
        found = self.kv.range(key, end, limit=limit, revision=revision)
        assert pairs(found) == (expected[:limit] if limit else expected)
        assert found.count == len(expected)
        assert found.more == (0 < limit < len(expected))

    @rule(back=st.integers(-1, 30))
    def compact(self, back: int) -> None:
        revision = self.model.revision - back
        result = self.kv.compact(revision)
        assert type(result) is type(self.twin.compact(revision))
        if back < 0:
            assert isinstance(result, FutureRevision)
        elif revision <= self.model.compacted:
            assert isinstance(result, Compacted)
        else:
            assert result == CompactResult(self.model.revision)
            self.model.compacted = revision

    @rule(steps=st.integers(1, 20))
    def remove_some(self, steps: int) -> None:
        self.kv.store.remove_compacted(steps)

    @rule()
    def remove_all(self) -> None:
        """Afterwards each key has at most one record that is not newer than the compaction."""
        self.kv.remove_all()
        old = [pair for pair in self.records() if pair.mod_revision <= self.model.compacted]
        assert len({pair.key for pair in old}) == len(old)
        for pair in old:
            assert pair.version or pair.mod_revision == self.model.compacted, "an invisible deletion was left"

    @rule(steps=st.integers(1, 20))
    def tidy(self, steps: int) -> None:
        place: ResumePoint | None = ResumePoint()
        while place is not None:
            place = self.kv.store.defragment(place, steps)

    def records(self) -> list[kv_pb2.KeyValue]:
        """All records, each of which must also be in the index."""
        store = self.kv.store
        with store._env.begin() as txn:
            records = dict(txn.cursor(store._tables.revisions))
            entries = sorted(record_key(entry) for _, entry in txn.cursor(store._tables.index))
        assert entries == list(records)
        return [kv_pb2.KeyValue.FromString(record) for record in records.values()]

    @rule(back=st.integers(0, 30))
    def compare(self, back: int) -> None:
        """Members are equal, however far each has removed compacted history."""
        revision = self.model.revision - back
        if revision > max(0, self.model.compacted):
            assert self.kv.store.hash(revision) == self.twin.store.hash(revision)

    @precondition(lambda self: self.model.revision > 5)
    @rule()
    def reopen(self) -> None:
        digest = self.kv.store.hash()
        self.kv.store.close()
        self.kv = Feeder(Store.open(self.directory / "kv"))
        assert self.kv.store.hash() == digest

    @invariant()
    def everything_agrees(self) -> None:
        assert self.kv.store.revision == self.model.revision
        everything = self.model.range(b"\0", b"\0", self.model.revision)
        assert pairs(self.kv.range(b"\0", b"\0")) == everything


TestStoreAgainstModel = pytest.mark.slow(StoreAgainstModel.TestCase)
TestStoreAgainstModel.settings = settings(
    max_examples=scaled(30, nightly=60),
    stateful_step_count=40,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],  # the machine may be busy
)
