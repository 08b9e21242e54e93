"""While leaders are killed and frozen, renewed leases do not expire, and all others expire in time.

Clients renew half of the leases like etcd's clients: three times per TTL, and at another member if one
does not answer. The other half are granted continuously, so that some expire at any time.
"""

import asyncio
import time
from contextlib import suppress
from functools import partial
from itertools import cycle
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel
from oarlock.server.processes import ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import leader_of
from tests.polling import comes_below, eventually
from tests.settings import TIMED, scaled

pytestmark = pytest.mark.processes

LEASES = scaled(1_000, nightly=4_000)
TTL = 5
MAY_BE_LATE = 2.0
KEEPERS = 50
KILLS = scaled(2, nightly=4)
FROZEN_SECONDS = TTL + MAY_BE_LATE
GRANTING_SECONDS = scaled(9.0, nightly=15.0)
"""Seconds for which leases are granted that nobody keeps alive."""
ANSWER_SECONDS = 1.0
"""Seconds for which a client waits for an answer before it tries another member."""


async def grant(client: Client) -> tuple[int, float]:
    """Grant a lease, and return it with the time of the request."""
    while True:
        asked_at = time.monotonic()
        with suppress(OarlockError):
            return (await client.lease_grant(TTL)).id, asked_at


class Keeper:
    """A client, and the leases that it keeps alive.

    If a busy machine delays a renewal for too long, the leases expire rightly. So the client compares with
    the time until which they must exist, `safe_until`. After a late renewal, it begins again with new leases.
    """

    def __init__(self, client: Client, endpoints: list[str]) -> None:
        self._client = client
        self._endpoints = cycle(endpoints)
        self._requests: list[bytes] = []
        self.ids: list[int] = []
        self.safe_until = 0.0
        """No lease may expire before this time: its TTL after its last successful renewal was sent."""
        self.late = 0
        """The number of late renewals."""

    async def begin(self) -> None:
        granted = await asyncio.gather(*(grant(self._client) for _ in range(LEASES // 2 // KEEPERS)))
        self.ids = [lease_id for lease_id, _ in granted]
        self.safe_until = min(asked_at for _, asked_at in granted) + TTL
        self._requests = [rpc_pb2.LeaseKeepAliveRequest(ID=each).SerializeToString() for each in self.ids]

    async def keep(self) -> None:
        """Renew the leases until the task is cancelled. Fail if one expires too early."""
        while True:
            if not self.ids:
                await self.begin()
            host, port = next(self._endpoints).split(":")
            channel = Channel(host, int(port))
            try:
                await channel.connect(ANSWER_SECONDS)
                while self.ids:
                    began = time.monotonic()
                    async with asyncio.timeout(ANSWER_SECONDS):
                        await self._renew(channel)
                    self.safe_until = began + TTL
                    await asyncio.sleep(began + TTL / 3 - time.monotonic())
            except OarlockError, OSError, TimeoutError:
                await asyncio.sleep(0.05)
            finally:
                await channel.close()

    async def _renew(self, channel: Channel) -> None:
        stream = channel.stream("/etcdserverpb.Lease/LeaseKeepAlive")
        try:
            for request in self._requests:
                await stream.send(request)
            await stream.end_sending()
            async for message in stream.messages():
                answer = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
                if answer.TTL != TTL:
                    self.gone(answer.ID)
                    return
        finally:
            stream.cancel()

    def gone(self, lease_id: int) -> None:
        """Check that a lease that has just been reported as expired was allowed to."""
        early = self.safe_until - time.monotonic()
        assert early < 0, f"lease {lease_id:x} was kept alive, and ended {early:.2f} s early"
        self.ids = []
        self.late += 1


class UnrenewedLeases:
    """Leases that nobody keeps alive, each with the times at which it was requested and granted."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.times: dict[int, tuple[float, float]] = {}
        self.latest = 0.0
        """The seconds by which the latest lease exceeded its TTL."""

    async def grant(self, count: int, seconds: float) -> None:
        began = time.monotonic()
        async with asyncio.TaskGroup() as grants:
            for number in range(count):
                await asyncio.sleep(began + seconds * number / count - time.monotonic())
                grants.create_task(self._grant())

    async def _grant(self) -> None:
        lease_id, asked_at = await grant(self._client)
        self.times[lease_id] = asked_at, time.monotonic()

    def check(self, alive: set[int], asked_at: float, answered_at: float) -> None:
        """Check the leases that existed between these two times."""
        for lease_id, (wanted, granted) in list(self.times.items()):
            if lease_id in alive:
                self.latest = max(self.latest, asked_at - granted - TTL)
            elif granted <= asked_at and answered_at < wanted + TTL:
                raise AssertionError(f"lease {lease_id:x} ended {wanted + TTL - answered_at:.2f} s early")
            elif asked_at > granted + TTL + MAY_BE_LATE:
                del self.times[lease_id]


async def check_leases(client: Client, keepers: list[Keeper], unrenewed: UnrenewedLeases) -> None:
    """Repeatedly list the leases and check them."""
    while True:
        kept = [(keeper, keeper.ids) for keeper in keepers]
        asked_at = time.monotonic()
        with suppress(OarlockError):
            alive = set(await client.leases())
            unrenewed.check(alive, asked_at, time.monotonic())
            for keeper, ids in kept:
                missing = set(ids) - alive
                if missing and keeper.ids is ids:
                    keeper.gone(missing.pop())
        await asyncio.sleep(0.3)


async def disturb_leader(cluster: ProcessCluster, *, freeze: bool) -> None:
    """Kill and restart the leader, or freeze it for a while."""
    began = time.monotonic()
    member = await leader_of(cluster.members)
    if freeze:
        member.freeze()
        await asyncio.sleep(FROZEN_SECONDS)
        member.thaw()
    else:
        member.kill()
        await asyncio.sleep(0.5)
        member.start()
    await member.wait_ready(page="/readyz")
    print(f"{member.name} back after {time.monotonic() - began:.1f} s")


@pytest.mark.lengthy
@pytest.mark.timeout(600)
async def test_leases_are_kept_and_expire_in_time_while_leaders_change(tmp_path: Path) -> None:
    flags = (*UNSYNCED, "--election-timeout", "500", "--heartbeat-interval", "50")
    async with ProcessCluster(tmp_path, flags=flags) as cluster, Client(cluster.endpoints) as client:
        keepers: list[Keeper] = []
        unrenewed = UnrenewedLeases(client)

        async def lateness(number: int) -> float:
            unrenewed.latest = 0.0
            await disturb_leader(cluster, freeze=number == KILLS // 2)
            return unrenewed.latest

        async def all_gone() -> bool:
            return not unrenewed.times

        async with asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(check_leases(client, keepers, unrenewed))]
            for _ in range(KEEPERS):
                keeper = Keeper(client, cluster.endpoints)
                await keeper.begin()
                keepers.append(keeper)
                running.append(tasks.create_task(keeper.keep()))
            granting = tasks.create_task(unrenewed.grant(LEASES // 2, GRANTING_SECONDS))
            for number in range(KILLS + 1):
                await comes_below(MAY_BE_LATE, partial(lateness, number))
            await granting
            await eventually(all_gone)
            for task in running:
                task.cancel()
    late = sum(keeper.late for keeper in keepers)
    print(f"{LEASES} leases of {TTL} s; the clients were late {late} times")
    if TIMED:
        assert late <= KEEPERS
