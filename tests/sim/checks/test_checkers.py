"""The checkers report bugs in production code during whole simulations.

`test_planted` tests that the default plans of a few seeds find a bug; here each plan is made for its bug, so
that it is clear which checker must report it.
"""

import re
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from oarlock.machine.built_in.sessions import Sessions
from oarlock.raft import Raft, leader, reads
from oarlock.raft.types import HardState, Recovered
from oarlock.server.kv import Store
from oarlock.sim.plan import LEADER, Fault, Parameters, Plan
from oarlock.sim.simulation import Report, Simulation
from oarlock.storage import DiskStorage

Break = Callable[[pytest.MonkeyPatch], None]

PARAMETERS = Parameters(
    members=3,
    clients=4,
    keys=2,
    think_seconds=0.01,
    request_timeout=0.2,
    safety_seconds=3.0,
    election_timeout=0.15,
    heartbeat_interval=0.03,
    snapshot_entries=40,
    trailing_entries=5,
)
FAULTS = (
    Fault(0.4, "partition", (LEADER,), 0.7),
    Fault(1.3, "partition", (LEADER,), 0.7),
    Fault(2.1, "kill", ("n1", "n2", "n3"), 0.1),
    Fault(2.5, "power", ("n1", "n2", "n3"), 0.1),
)


_SEEDS = 10
"""Number of seeds to try. The bugs here need one or two."""


def run(workload: str, seed: int = 1) -> Report:
    parameters = msgspec.structs.replace(PARAMETERS, workload=workload)
    return Simulation(Plan(seed=seed, parameters=parameters, faults=FAULTS)).run()


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("workload", ["kv", "sessions"])
def test_unbroken_code_passes(workload: str) -> None:
    report = run(workload)
    assert report.failure is None
    assert report.passed
    assert report.committed > 100
    assert report.answered > 100


def unconfirmed_reads(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(reads, "has_lease", lambda raft: True)
    # Otherwise the leader steps down before its reads become stale.
    patch.setattr(leader, "has_quorum", lambda raft: True)


def commits_alone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(leader, "agreed", lambda configuration, values, default: max(values.values()))


def acknowledges_at_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Raft, "send_after_stored", lambda self, message: self.outbox.messages.append(message))


def _recovers(patch: pytest.MonkeyPatch, change: Callable[[Recovered], Recovered]) -> None:
    load = DiskStorage.load
    patch.setattr(DiskStorage, "load", lambda self: change(load(self)))


def forgets_its_vote(patch: pytest.MonkeyPatch) -> None:
    _recovers(
        patch,
        lambda found: msgspec.structs.replace(
            found, hard_state=HardState(found.hard_state.term, 0, found.hard_state.commit_index)
        ),
    )


def forgets_its_term(patch: pytest.MonkeyPatch) -> None:
    _recovers(
        patch,
        lambda found: msgspec.structs.replace(
            found,
            hard_state=HardState(
                max([entry.term for entry in found.entries], default=found.base.term),
                0,
                found.hard_state.commit_index,
            ),
        ),
    )


def forgets_entries(patch: pytest.MonkeyPatch) -> None:
    def change(found: Recovered) -> Recovered:
        committed = found.hard_state.commit_index
        kept = tuple(entry for entry in found.entries if entry.index <= committed)
        return msgspec.structs.replace(found, entries=kept)

    _recovers(patch, change)


def executes_twice(patch: pytest.MonkeyPatch) -> None:
    enter = Sessions.enter

    def forget(self: Sessions, id_: int, serial: int, lowest: int) -> Any:
        session = self._sessions.get(id_)
        if session is not None and (known := session.outcomes.pop(serial, None)) is not None:
            session.size -= known.size
            self.size -= known.size
        return enter(self, id_, serial, lowest)

    patch.setattr(Sessions, "enter", forget)


def loses_sessions_in_snapshots(patch: pytest.MonkeyPatch) -> None:
    from_records = Sessions.from_records
    patch.setattr(Sessions, "from_records", lambda now, records: from_records(now, ()))


def finds_no_more_than_one_key(patch: pytest.MonkeyPatch) -> None:
    get = Store.get
    patch.setattr(Store, "get", lambda self, key: get(self, key) if key == b"k0" else None)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "broken", "says"),
    [
        ("kv", unconfirmed_reads, "stale read: "),
        ("kv", commits_alone, "durability: "),
        ("kv", acknowledges_at_once, "durability: "),
        ("kv", forgets_its_vote, "durability: "),
        ("kv", forgets_its_term, "durability: "),
        (
            "kv",
            forgets_entries,
            "(durability: |n.: nothing is damaged, but DataLost: the stored log ends)",
        ),
        ("sessions", executes_twice, "exactly once: "),
        ("sessions", loses_sessions_in_snapshots, "the state machines differ "),
        ("kv", finds_no_more_than_one_key, "linearizability: "),
    ],
    ids=lambda value: value.__name__ if callable(value) else None,
)
def test_a_bug_is_reported_by_the_checker_of_its_property(
    monkeypatch: pytest.MonkeyPatch, workload: str, broken: Break, says: str
) -> None:
    broken(monkeypatch)
    reports = (run(workload, seed) for seed in range(1, _SEEDS + 1))
    report = next(report for report in reports if report.failure is not None)
    assert report.failure is not None
    assert re.match(says, report.failure), report.failure
    assert not report.passed
