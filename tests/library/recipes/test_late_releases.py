"""A release that an outage has delayed goes on in the background."""

import asyncio
from typing import Any

import pytest

from oarlock import sync
from oarlock.library.named.state.structures import Structures
from oarlock.library.recipes import late_releases
from tests.harness.members import Members
from tests.library.remote.office import Office
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow

LONG = 3600.0
LEASES = {
    "lock": lambda handle, **options: handle.lock("door", **options),
    "semaphore": lambda handle, **options: handle.semaphore("door", 1, **options),
    "battery": lambda handle, **options: handle.part(handle.machine.locks).lock("door", **options),
}


def lose_patience(lock: Any) -> None:
    lock._handle = lock._handle.within(0.05)


@pytest.mark.parametrize(
    ("kind", "lease"), [(Office, "lock"), (Office, "battery"), (Structures, "semaphore")]
)
async def test_a_clients_release_outlasts_an_outage(members: Members, kind: Any, lease: str) -> None:
    await members.start(kind=kind)
    client = members.connect(kind=kind)
    async with LEASES[lease](client, ttl=LONG) as held:
        await members.stop("a")
        lose_patience(held)
    await members.start(kind=kind)
    async with LEASES[lease](client, timeout=PATIENCE) as later:
        await until(lambda: not late_releases._running)
        assert await later._renew(later._handle)  # The same client's later hold is not released.


async def test_a_members_own_release_outlasts_an_outage(members: Members) -> None:
    replica = await members.start("ab")
    async with replica.lock("door", ttl=LONG) as held:
        await members.stop("a")
        await until(lambda: not replica.status().leader)
        lose_patience(held)
    await members.start("a")
    async with replica.lock("door", timeout=PATIENCE) as later:
        assert later.token > held.token


async def test_a_blocking_holders_release_outlasts_an_outage(members: Members) -> None:
    await members.start()
    client = sync.connect(Office, members.urls["a"], request_timeout=PATIENCE)
    held = await asyncio.to_thread(client.lock("door", ttl=LONG).__enter__)
    await members.stop("a")
    lose_patience(held._lease)
    await asyncio.to_thread(held.__exit__, None)
    replica = await members.start()
    async with replica.lock("door", timeout=PATIENCE) as later:
        assert later.token > held.token
    await asyncio.to_thread(client.close)


@pytest.mark.parametrize("ending", ["close", "ttl"])
async def test_a_late_release_ends_with_its_client_or_its_ttl(members: Members, ending: str) -> None:
    await members.start()
    client = members.connect()
    async with client.lock("door", ttl=LONG) as held:
        await members.stop("a")
        lose_patience(held)
    [late] = late_releases._running.values()
    if ending == "close":
        await client.close()
    else:
        await late_releases.stop_releasing(client._access)
        held._ttl = 0.3
        await held._leave(0.0)
        await until(lambda: not late_releases._running)
    assert late.task.done()
    assert not late_releases._running
