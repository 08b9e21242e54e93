"""The events that a watch received are compared with those that it should have received."""

import pytest

from oarlock.rpc.etcd_pb import kv_pb2
from oarlock.server.api.watching.events import Batch, Change
from oarlock.sim.workloads.etcd.model import EtcdModel
from oarlock.sim.workloads.etcd.requests import Compact, Txn
from oarlock.sim.workloads.etcd.watches import Watch


@pytest.fixture
def model() -> EtcdModel:
    """Return a model: revision 2 puts two keys, 3 changes one and deletes the other, 4 creates that again."""
    model = EtcdModel()
    model.change(Txn((("k0", 0),), (("k0", "a"), ("k1", "b"))), 0)
    model.change(Txn((("k0", 2),), (("k0", "c"),), deletes=("k1",)), 0)
    model.change(Txn((("k1", 0),), (("k1", "d"),)), 0)
    return model


def put(revision: int, key: str, value: str) -> Change:
    pair = kv_pb2.KeyValue(key=key.encode(), value=value.encode(), mod_revision=revision)
    return Change(revision, pair.key, not value, pair.SerializeToString())


SECOND = [put(2, "k0", "a"), put(2, "k1", "b")]
THIRD = [put(3, "k0", "c"), put(3, "k1", "")]
FOURTH = [put(4, "k1", "d")]


def response_of(revision: int, *batches: list[Change]) -> Watch:
    watch = Watch("process 1 of n1", revision, pause=0.0)
    for changes in batches:
        watch.notify(Batch(changes[-1].revision, changes))
    return watch


@pytest.mark.parametrize(
    "watch",
    [
        response_of(1),
        response_of(2, SECOND, THIRD, FOURTH),
        response_of(2, SECOND + THIRD),
        response_of(3, THIRD),
        response_of(5),
    ],
)
def test_receiving_every_revision_once_is_correct(watch: Watch, model: EtcdModel) -> None:
    assert watch.wrong(model) is None


@pytest.mark.parametrize(
    ("watch", "problem"),
    [
        (
            response_of(2, SECOND, FOURTH),
            "up to revision 4, these events are missing or wrong: [(3, 'k0', 'c'), (3, 'k1', '')]",
        ),
        (response_of(3, THIRD[:1], THIRD[1:]), "receives revision 3 after 3"),
        (response_of(2, THIRD + SECOND), "receives revisions out of order"),
        (response_of(4, FOURTH + FOURTH), "receives an event twice"),
    ],
)
def test_missing_incomplete_and_repeated_events_are_found(
    watch: Watch, problem: str, model: EtcdModel
) -> None:
    assert watch.wrong(model) == f"a watch from revision {watch.begins} on, at process 1 of n1, {problem}"


def test_only_compacted_revisions_may_be_refused(model: EtcdModel) -> None:
    model.change(Compact(3), 0)
    watch = response_of(2)
    watch.compacted(3)
    assert watch.wrong(model) is None
    watch.compacted(4)
    assert watch.wrong(model) is not None
    watch = response_of(3)
    watch.compacted(3)
    assert watch.wrong(model) is not None
