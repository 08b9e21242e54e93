"""During a reload that upgrades Oarlock, the workers of two releases share one member."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.library.fleet import fleet_in
from tests.older_release import PEER_RELEASES, environment_of

pytestmark = pytest.mark.peers

PROGRAM = """
import asyncio, sys, oarlock

class Counter(oarlock.StateMachine):
    value: int

    def __init__(self):
        self.value = 0

    @oarlock.command
    def add(self) -> int:
        self.value += 1
        return self.value

async def main():
    cluster = "a=" + sys.argv[1]
    replica = oarlock.Replica(Counter(), name="a", data_dir="a", initial_cluster=cluster, shared=True)
    async with replica:
        print(await replica.submit(Counter.add), flush=True)
        await asyncio.to_thread(sys.stdin.read)

if __name__ == "__main__":
    asyncio.run(main())
"""


def run_workers(directory: Path, url: str, environments: list[dict[str, str]]) -> list[str]:
    """Start a worker with each environment while the earlier ones still run, and return their results."""
    results = []
    with ExitStack() as workers:
        for environment in environments:
            worker = subprocess.Popen(
                [sys.executable, "program.py", url],
                cwd=directory,
                env=os.environ | environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            results.append(workers.enter_context(worker).stdout.readline().strip())
    return results


@pytest.mark.sampled(1)
@pytest.mark.parametrize("is_upgrade", [True, False], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("release", PEER_RELEASES)
async def test_a_worker_joins_the_member_of_another_release(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, release: str, is_upgrade: bool
) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    earlier = environment_of(release, tmp_path_factory)
    async with fleet_in(tmp_path) as fleet:
        environments = [earlier, {}] if is_upgrade else [{}, earlier]
        assert run_workers(tmp_path, fleet.url("a"), environments) == ["1", "2"]
