"""The conditions under which a leader runs commands, and logs what they have done."""

import asyncio

import pytest

from tests.harness.members import Members
from tests.polling import until
from tests.sqlite import test_long_commands
from tests.sqlite.test_leaders import runtime_of
from tests.sqlite.test_long_commands import Shop, may_end, runs

pytestmark = pytest.mark.slow
cluster = test_long_commands.cluster


async def test_an_abandoned_batch_is_not_logged(cluster: Members) -> None:
    replica = await cluster.launch_one(Shop)
    runtime = runtime_of(replica)
    calling = asyncio.ensure_future(replica.submit(Shop.hang, "slow"))
    await until(lambda: runtime.sequencer._slow and runs)
    runtime.set_unverified(True)  # The batch has read a state that is now in doubt.
    runtime.sequencer.advance(runtime.raft.now)
    runtime.set_unverified(False)
    may_end.set()
    await calling
    assert (runs, await replica.query(Shop.notes)) == (["slow", "slow"], ["slow"])


async def test_a_leader_in_doubt_runs_no_command(cluster: Members) -> None:
    replica = await cluster.launch_one(Shop)
    await replica.submit(Shop.order, "before")
    runtime = runtime_of(replica)
    may_end.set()
    runtime.set_unverified(True)
    calling = asyncio.ensure_future(replica.submit(Shop.hang, "held"))
    await until(lambda: runtime.sequencer._held or runs)
    assert (runs, runtime.sequencer.is_due, runtime.sequencer.can_execute) == ([], False, False)
    runtime.set_unverified(False)
    runtime._wake()
    await calling
    assert runs == ["held"]
