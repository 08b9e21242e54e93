"""One member whose disk is full, while the others have space."""

import asyncio
import errno
from pathlib import Path

import pytest

from oarlock.errors import DiskFull
from oarlock.raft import Message
from oarlock.raft.messages import AppendEntries
from tests.runtime.cluster import DIRECTORY, ELECTION_TIMEOUT, Cluster, Node
from tests.runtime.test_snapshots import SOON, settle
from tests.runtime.virtual_time import until


def fill_log(node: Node) -> list[str]:
    """Let a member's log find no space, until the returned list is cleared."""
    full = ["full"]

    def before(operation: str, path: Path) -> None:
        if full and path.parent == DIRECTORY and operation in ("preallocate", "pwrite"):
            raise OSError(errno.ENOSPC, "full", str(path))

    node.files.before = before
    return full


def fill_machine(node: Node) -> list[str]:
    """Let a member's state machine find no space, until the returned list is cleared."""
    full = ["full"]

    def on_apply(data: bytes) -> None:
        if full:
            raise DiskFull("no space left")

    node.machine.on_apply = on_apply
    return full


@pytest.mark.slow
@pytest.mark.parametrize("fill", [fill_log, fill_machine])
@pytest.mark.parametrize("leads", [True, False])
async def test_a_member_takes_no_part_until_there_is_space_while_the_others_continue(
    fill: object, leads: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async with Cluster(policy=SOON) as cluster:
        leader = await cluster.leader()
        await leader.runtime.submit(b"before")
        short = leader if leads else await cluster.follower()
        others = [node for node in cluster.nodes.values() if node is not short]
        full = fill(short)  # type: ignore[operator]
        if leads:
            with pytest.raises(Exception, match=r"no answer|not known"):
                await short.runtime.submit(b"lost?", timeout=ELECTION_TIMEOUT)
        await until(lambda: any(node.runtime.leader_id in {each.id for each in others} for node in others))
        for number in range(100):
            await others[number % 2].runtime.submit(b"%d" % number, timeout=10)
        assert not short.runtime.failed.done()
        assert short.runtime.status().disk.blocked
        assert b"99" not in short.machine.commands
        assert "pausing until space is freed" in caplog.text
        full.clear()
        await until(lambda: b"99" in short.machine.commands)
        await asyncio.sleep(5 * ELECTION_TIMEOUT)
        await settle(cluster)
        assert not short.runtime.status().disk.blocked


async def test_the_leader_does_not_repeat_entries_to_a_member_that_is_out_of_space() -> None:
    async with Cluster() as cluster:
        leader = await cluster.leader()
        short = await cluster.follower()
        sent = 0

        def count(message: Message) -> bool:
            nonlocal sent
            sent += len(message.entries) if isinstance(message, AppendEntries) else 0
            return False

        full = fill_machine(short)
        short.transport.lose = count
        for number in range(100):
            await leader.runtime.submit(b"%d" % number)
        await asyncio.sleep(10 * ELECTION_TIMEOUT)
        assert short.runtime.leader_id == leader.id
        assert sent < 2 * 100
        full.clear()
        await until(lambda: b"99" in short.machine.commands)
