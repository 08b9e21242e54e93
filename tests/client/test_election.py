"""`Election.run`: a job that one of several clients does, also after outages."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from oarlock.client import Client, Leadership
from oarlock.errors import NotLeader, RequestTimeout
from oarlock.rpc.grpc import RpcError, StatusCode
from tests.polling import PATIENCE, comes_true
from tests.server.api.single import SingleMember


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[SingleMember]:
    async with SingleMember(tmp_path) as member:
        yield member


class Job:
    """A job that never ends, and tells when it begins and ends."""

    def __init__(self) -> None:
        self.begun: asyncio.Queue[int] = asyncio.Queue()
        self.ended: asyncio.Queue[int] = asyncio.Queue()

    async def __call__(self, leadership: Leadership) -> None:
        self.begun.put_nowait(leadership.token)
        try:
            await asyncio.Event().wait()
        finally:
            self.ended.put_nowait(leadership.token)


@pytest.mark.slow
async def test_a_client_leads_again_after_an_outage_without_waiting_for_its_old_lease(
    member: SingleMember,
) -> None:
    job = Job()
    async with Client(member.endpoint, timeout=0.3) as client, asyncio.timeout(PATIENCE):
        running = asyncio.create_task(client.election("e").run(job, value="me", ttl=1))
        first = await job.begun.get()
        leader = await comes_true(client.election("e").leader, RequestTimeout)
        assert leader is not None
        assert leader.value == b"me"
        member.replica.failure = NotLeader()
        assert await job.ended.get() == first
        with pytest.raises(RequestTimeout):
            await client.get("k")
        assert not running.done()
        member.replica.failure = None
        assert await job.begun.get() > first  # although no time passes on the cluster's clock
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
    async with member.client() as patient:
        # A grant that has timed out may have left an empty lease, so only the keys are certain to be gone.
        assert await patient.election("e").leader() is None


async def test_a_result_or_an_error_of_the_job_ends_the_leadership(member: SingleMember) -> None:
    async def succeed(leadership: Leadership) -> int:
        return leadership.token

    async def fail(leadership: Leadership) -> None:
        raise ValueError(leadership.token)

    async with member.client() as client:
        election = client.election("e")
        token = await election.run(succeed)
        with pytest.raises(ValueError, match=r"\d+") as caught:
            await election.run(fail)
        assert caught.value.args[0] > token
        assert await client.leases() == []


async def test_a_job_that_cannot_reach_the_cluster_begins_again(member: SingleMember) -> None:
    calls = 0

    async def job(leadership: Leadership) -> str:
        nonlocal calls
        calls += 1
        if calls == 1:
            member.replica.failure = NotLeader()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(client.put("k", "v"))
        finally:
            member.replica.failure = None
        return "done"

    async with Client(member.endpoint, timeout=0.2) as client, asyncio.timeout(PATIENCE):
        assert await client.election("e").run(job) == "done"
    assert calls > 1


async def test_a_server_that_refuses_the_campaign_for_good_ends_the_job(member: SingleMember) -> None:
    async with member.client() as client, asyncio.timeout(PATIENCE):
        with pytest.raises(RpcError) as refusal:
            await client.election("e").run(Job(), value=b"x" * 3_000_000)
        assert refusal.value.code is StatusCode.RESOURCE_EXHAUSTED


async def test_the_time_of_a_lease_begins_after_the_outage_in_which_it_was_requested(
    member: SingleMember,
) -> None:
    loop = asyncio.get_running_loop()
    member.replica.failure = NotLeader()
    end = loop.time() + 1.1
    loop.call_at(end, setattr, member.replica, "failure", None)
    async with member.client() as client, client.lease(ttl=3) as lease:
        assert lease.expires >= end + lease.ttl
