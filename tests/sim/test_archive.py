"""Simulated members keep an archive, and the checker notices when it is wrong."""

import re

import pytest
from msgspec.structs import replace

from oarlock.sim.plan import ArchiveBudget, Fault, Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.storage.archive import Archive, archived_files
from oarlock.storage.space import DiskSpace
from oarlock.storage.stored_log import StoredLog
from tests.raft.mutation import Mutation, broken
from tests.revealing_seeds import FindSeed

pytestmark = pytest.mark.slow

PLAN = Plan(
    seed=3,
    parameters=Parameters(
        workload="sessions",
        think_seconds=0.01,
        safety_seconds=1.8,
        election_timeout=0.15,
        heartbeat_interval=0.03,
        segment_bytes=4096,
        snapshot_entries=20,
        archive=ArchiveBudget(1000.0, 3 * 4096),
    ),
    faults=(
        Fault(0.45, "partition", ("leader",), 0.45, 0.1),
        Fault(0.95, "power", ("n1", "n2", "n3"), 0.05, 0.5),
        Fault(1.4, "full_disk", ("n2",), 0.35, 0.5),
        Fault(1.4, "small_disk", ("n3",), 0.1, 0.0),
    ),
)
BUGS = {
    "but may keep": Mutation(
        "no_budget", "", Archive._trim, "min(self._bytes_max, share - held)", "share - held"
    ),
    "waits for disk space": Mutation(
        "no_yield", "", DiskSpace.clear_archive, "self.archive.clear()", "False"
    ),
    "archive: n. has entry|not committed": Mutation(
        "no_truncation", "", StoredLog.entries, "pending.pop()", "break"
    ),
}


def test_members_keep_their_archives_under_faults() -> None:
    simulation = Simulation(PLAN)
    assert simulation.run().failure is None
    assert any(
        archived_files(each.disk.files, each.directory) for each in simulation.cluster.members.values()
    )


@pytest.mark.parametrize("message", BUGS)
def test_a_planted_bug_is_found(message: str, find_seed: FindSeed) -> None:
    def reveals(seed: int) -> bool:
        return bool(re.search(message, Simulation(replace(PLAN, seed=seed)).run().failure or ""))

    with broken(BUGS[message]):
        find_seed(range(20), reveals)
