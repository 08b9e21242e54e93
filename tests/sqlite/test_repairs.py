"""Replacing the database of a member that is still running a command."""

import asyncio
import threading
from typing import Any

import pytest

import oarlock
from oarlock.runtime.applier import Applier
from tests.harness.members import Members
from tests.polling import PATIENCE, until
from tests.sqlite.members import Bank


@pytest.mark.slow
async def test_a_repair_waits_for_the_slow_command_of_a_former_leader(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    running: list[Any] = []
    may_end, resume = threading.Event(), Applier._resume

    class SlowBank(Bank):
        @oarlock.command
        def dawdle(self) -> None:
            if not running:
                running.append(self)
                may_end.wait(PATIENCE)

    def resume_and_end_command(applier: Applier, snapshot: Any) -> None:
        resume(applier, snapshot)
        may_end.set()

    monkeypatch.setattr(Applier, "_resume", resume_and_end_command)
    replicas = await cluster.start_three(SlowBank)
    dawdling = asyncio.gather(replicas[0].submit(SlowBank.dawdle), return_exceptions=True)
    await until(lambda: running)
    [wrong] = [each for each in replicas if each.machine is running[0]]
    runtime, repair = wrong._access.running(), wrong._access._components.safeguards.repair
    await asyncio.wait_for(repair.replace_state("in a test", lambda: [*runtime.others]), PATIENCE)
    await dawdling
    assert may_end.is_set()
    assert await wrong.submit(Bank.transfer, "ann", "bob", 1) == 1
