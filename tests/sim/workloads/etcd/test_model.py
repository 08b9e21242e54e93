"""The reference model behaves as etcd's documentation says."""

from oarlock.sim.workloads.etcd.model import EtcdModel, Lease
from oarlock.sim.workloads.etcd.operators import SETUP
from oarlock.sim.workloads.etcd.requests import (
    Alarm,
    Compact,
    ExpireLeases,
    Grant,
    Read,
    Renew,
    Response,
    Revoke,
    Txn,
)
from oarlock.sim.workloads.etcd.users import ROOT, AuthInfo
from oarlock.sim.workloads.model_kv import KeyValuePair

ALL = Read("a", "z")


def put(*keys: str, expected: int = 0, deletes: tuple[str, ...] = (), lease: int = 0) -> Txn:
    return Txn(((keys[0], expected),), tuple((key, f"{key}!") for key in keys), deletes, lease)


def test_a_transaction_changes_all_of_its_keys_at_one_revision() -> None:
    model = EtcdModel()
    assert model.change(put("a", "b"), 0) == Response(2)
    assert model.change(put("a", expected=2, deletes=("b", "c")), 0) == Response(3)
    assert model.read(ALL) == Response(3, pairs=(("a", KeyValuePair("a!", 2, 3, 2)),))
    assert model.read(Read("a", revision=2)) == Response(3, pairs=(("a", KeyValuePair("a!", 2, 2, 1)),))
    assert model.change(put("b"), 0) == Response(4)
    assert model.read(Read("b")) == Response(4, pairs=(("b", KeyValuePair("b!", 4, 4, 1)),))


def test_a_transaction_whose_comparison_fails_reads() -> None:
    model = EtcdModel()
    model.change(put("a"), 0)
    assert model.change(put("a"), 0) == Response(
        2, succeeded=False, pairs=(("a", KeyValuePair("a!", 2, 2, 1)),)
    )
    assert model.change(put("b", expected=2), 0) == Response(2, succeeded=False)


def test_a_lease_expires_with_its_keys_and_not_early() -> None:
    model = EtcdModel()
    assert model.change(put("a", lease=7), 0) == Response(error="LeaseNotFound")
    assert model.change(Grant(7, 2), 1000) == Response(1, time=1000, ttl=2)
    assert model.change(Grant(7, 2), 1000) == Response(error="LeaseExists")
    model.change(put("a", "b", lease=7), 1000)
    model.change(put("b", expected=2), 1000)  # it no longer has a lease
    assert model.change(Renew(7), 2500) == Response(3, time=2500, ttl=2)
    model.change(ExpireLeases((6, 7)), 4499)
    assert model.leases == {7: Lease(7, 2, 4500)}
    model.change(ExpireLeases((7,)), 4500)
    assert (model.leases, model.revision) == ({}, 4)
    assert [key for key, _ in model.read(ALL).pairs] == ["b"]
    assert model.change(Renew(7), 5000) == Response(4, time=5000)


def test_the_expiry_of_a_lease_without_keys_makes_no_revision() -> None:
    model = EtcdModel()
    model.change(Grant(7, 2), 0)
    assert model.change(Revoke(7), 0) == Response(1)
    assert model.change(Revoke(7), 0) == Response(error="LeaseNotFound")


def test_compacted_revisions_cannot_be_read() -> None:
    model = EtcdModel()
    for _ in range(3):
        model.change(put("a", expected=model.revision if model.revision > 1 else 0), 0)
    assert model.change(Compact(5), 0) == Response(error="FutureRevision")
    assert model.change(Compact(3), 0) == Response(4)
    assert model.change(Compact(3), 0) == Response(error="Compacted")
    assert [model.read(Read("a", revision=revision)).error for revision in (2, 3, 4, 5)] == [
        "Compacted",
        "",
        "",
        "FutureRevision",
    ]


def test_a_compaction_keeps_the_pairs_at_its_revision_and_later_changes() -> None:
    model = EtcdModel()
    model.change(put("a", "b"), 0)
    assert model.kept() == {(2, "a"), (2, "b")}
    model.change(put("a", expected=2, deletes=("b",)), 0)
    model.change(put("a", expected=3), 0)
    model.change(Compact(3), 0)
    assert model.kept() == {(3, "a"), (3, "b"), (4, "a")}  # a watch may begin at 3
    model.change(Compact(4), 0)
    assert model.kept() == {(4, "a")}


def test_alarms_forbid_the_changes_that_they_concern() -> None:
    model = EtcdModel()
    model.change(Grant(7, 2), 0)
    model.change(Alarm("NOSPACE", 1, active=True), 0)
    assert [model.change(change, 0).error for change in (put("a"), Grant(8, 2), Renew(7), Compact(1))] == [
        *("NoSpace", "NoSpace", "", "")
    ]
    model.change(Alarm("CORRUPT", 2, active=True), 0)
    assert [
        model.change(change, 9000).error for change in (put("a"), ExpireLeases((7,)), Revoke(7), Renew(7))
    ] == [*("Corrupt", "Corrupt", "Corrupt", "")]
    assert model.alarms == {("NOSPACE", 1), ("CORRUPT", 2)}
    for alarm in (Alarm("NOSPACE", 1, active=False), Alarm("CORRUPT", 2, active=False)):
        model.change(alarm, 0)
    assert model.change(put("a"), 0) == Response(2)


def test_only_users_who_may_write_all_keys_of_a_lease_may_change_it() -> None:
    model = EtcdModel()
    for change in (Grant(7, 2), put("k0", "k5", lease=7), *SETUP):
        model.change(change, 0, AuthInfo(ROOT, 1))
    who = AuthInfo("u1", model.users.revision)  # up to k3
    assert model.change(put("k1", lease=7), 0, who) == Response(error="DENIED")
    assert model.change(Revoke(7), 0, who) == Response(error="DENIED")
    assert model.change(put("k1"), 0, who) == Response(3)
    assert model.change(Revoke(7), 0, AuthInfo("u0", model.users.revision)) == Response(4)
    assert model.read(ALL, "u1") == Response(error="DENIED")
