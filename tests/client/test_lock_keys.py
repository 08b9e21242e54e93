"""A lock or a leadership is lost with its key, even if its lease lives on."""

import asyncio
from pathlib import Path

import pytest

from oarlock.client import Leadership, LeaseLost, Watch
from tests.server.api.single import SingleMember


@pytest.mark.parametrize("watch_is_silent", [False, True])
async def test_a_holder_notices_that_its_key_was_deleted(
    watch_is_silent: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if watch_is_silent:  # as on a frozen member
        monkeypatch.setattr(Watch, "__anext__", lambda self: asyncio.Event().wait())
    async with SingleMember(tmp_path) as member, member.client() as client, asyncio.timeout(20):
        with pytest.raises(LeaseLost, match="a client deleted the key"):  # noqa: PT012
            async with client.lock("l", ttl=3 if watch_is_silent else 600) as lock:
                await client.delete(lock.key)
                await asyncio.Event().wait()


async def test_the_job_of_a_leader_whose_key_was_deleted_is_cancelled(tmp_path: Path) -> None:
    elected: asyncio.Queue[Leadership] = asyncio.Queue()
    cancelled: asyncio.Queue[int] = asyncio.Queue()

    async def job(leadership: Leadership) -> None:
        elected.put_nowait(leadership)
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.put_nowait(leadership.token)

    async with SingleMember(tmp_path) as member, member.client() as client, asyncio.timeout(20):
        candidates = [asyncio.create_task(client.election("e").run(job, ttl=600)) for _ in range(2)]
        try:
            first = await elected.get()
            await client.delete(first.key)
            assert await cancelled.get() == first.token
            assert (await elected.get()).token > first.token
        finally:
            for candidate in candidates:
                candidate.cancel()
            await asyncio.wait(candidates)
