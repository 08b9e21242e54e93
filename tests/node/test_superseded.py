"""A member meets a cluster that has replaced its own."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from oarlock.errors import DataLost
from oarlock.node.admission import JOINED_SECONDS, Admission
from oarlock.node.history import HistoryTracker
from oarlock.raft.types import Configuration
from oarlock.storage import Incarnations
from oarlock.testing.transport_suite import GROUP
from oarlock.transport import TcpTransport
from oarlock.wire.handshake import History, Origin
from tests.transport.test_tcp import closing, member_of, until

OLD = History(77, 1001, Origin.BOOTSTRAP)
NEW = History(78, 1002, Origin.RECOVERY, parent=(77, 1001))


def guard(transport: TcpTransport, history: History, *, joined: bool = False) -> Admission:
    keeper = HistoryTracker(transport.node_id, history)
    return Admission(Incarnations(None, ()), transport, patience=30, history=keeper, joined=joined)


async def started(cluster_id: int, node_id: int) -> TcpTransport:
    transport = TcpTransport(cluster_id, node_id, listen=[("127.0.0.1", 0)], random=Random(node_id))
    await transport.start()
    return transport


async def begin(
    transport: TcpTransport, *, has_leader: bool, joined: bool = False
) -> asyncio.Future[BaseException]:
    """Let a member with data take part, unless it has lost them. Return how it fails later."""
    loop = asyncio.get_running_loop()
    participated, failure = loop.create_future(), loop.create_future()
    await guard(transport, OLD, joined=joined).begin(
        lambda: Configuration(voters=(1, 2, 3)),
        position=lambda: (5, 50),
        has_leader=lambda: has_leader,
        take_part=lambda: participated.set_result(None),
        fail=failure.set_result,
    )
    assert participated.done()
    return failure


async def test_a_member_that_starts_suspects_its_data() -> None:
    old, new = await started(77, 2), await started(78, 1)
    async with closing(old, new):
        guard(new, NEW)
        old.set_members(GROUP, [member_of(new)])
        with pytest.raises(DataLost, match="was replaced by a new one"):
            await begin(old, has_leader=False)


@pytest.mark.parametrize("has_leader", [False, True])
async def test_a_member_that_takes_part_stays_only_if_its_cluster_has_a_leader(has_leader: bool) -> None:
    old, new = await started(77, 2), await started(78, 1)
    async with closing(old, new):
        guard(new, NEW)
        failure = await begin(old, has_leader=has_leader)
        old.set_members(GROUP, [member_of(new)])
        await until(lambda: "has replaced without this member" in old.peer_status()[1].last_error)
        await asyncio.sleep(0)
        assert failure.done() is not has_leader


async def test_a_member_that_has_just_joined_yields_only_after_waiting_for_its_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    old, new = await started(77, 2), await started(78, 1)
    async with closing(old, new):
        guard(new, NEW)
        old.set_members(GROUP, [member_of(new)])
        failure = await begin(old, has_leader=False, joined=True)
        assert "has replaced without this member" in old.peer_status()[1].last_error
        assert not failure.done()
        loop = asyncio.get_running_loop()
        clock = loop.time
        monkeypatch.setattr(loop, "time", lambda: clock() + 30 + JOINED_SECONDS)
        await until(failure.done)
        assert "was replaced by a new one" in str(failure.result())
