"""How large batches of lease renewals become, and how long they wait, on a virtual clock."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from oarlock.errors import NotLeader
from oarlock.server.api.lease import BATCH_SECONDS, FILL_SECONDS, RenewalBatcher
from oarlock.server.kv import Store
from tests.runtime.virtual_time import VirtualLoop
from tests.server.api.single import LocalReplica

COMMIT_SECONDS = 0.002
ROUNDING = 1e-6


class Renewals(LocalReplica):
    """A batcher on a member whose commits take time."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.batcher = RenewalBatcher(store, self, None)
        self.sizes: list[int] = []

    def propose(self, data: bytes, on_done: Any, request: Any, timeout: float) -> None:
        loop = asyncio.get_running_loop()
        self.sizes.append(len(request.ids))
        loop.call_later(COMMIT_SECONDS, super().propose, data, on_done, request, timeout)

    async def renew(self) -> float:
        """Renew a lease, and return how long the renewal waited for its batch."""
        loop = asyncio.get_running_loop()
        done, began = loop.create_future(), loop.time()
        self.batcher.add(1, lambda *outcome: done.set_result(None))
        await done
        return loop.time() - began - COMMIT_SECONDS

    async def burst(self, size: int) -> None:
        await asyncio.gather(*(self.renew() for _ in range(size)))

    async def steady(self, count: int, interval: float) -> list[float]:
        """Start a renewal every `interval` seconds, and return how long each waited."""
        tasks = []
        for _ in range(count):
            tasks.append(asyncio.create_task(self.renew()))
            await asyncio.sleep(interval)
        return await asyncio.gather(*tasks)


def on_virtual_time(test: Callable[[Renewals], Awaitable[None]]) -> Callable[[Path], None]:
    def run(tmp_path: Path) -> None:
        store = Store.open(tmp_path)
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(test(Renewals(store)))
        store.close()

    return run


@on_virtual_time
async def test_a_renewal_after_a_pause_does_not_wait(renewals: Renewals) -> None:
    assert await renewals.renew() < ROUNDING
    await renewals.burst(1000)
    await asyncio.sleep(FILL_SECONDS)
    assert await renewals.renew() < ROUNDING


@on_virtual_time
async def test_steady_renewals_wait_only_for_the_minimum_interval(renewals: Renewals) -> None:
    waits = await renewals.steady(1000, 0.001)
    assert max(waits) < BATCH_SECONDS + ROUNDING
    assert len(renewals.sizes) <= 1 / BATCH_SECONDS + 1


@on_virtual_time
async def test_many_clients_get_large_batches_although_their_renewals_trickle_in(renewals: Renewals) -> None:
    await renewals.burst(1000)
    await renewals.steady(5000, 0.00005)  # 100 per minimum interval
    assert min(renewals.sizes[:-1]) >= 500
    assert max(renewals.sizes[1:]) < 510


@on_virtual_time
async def test_a_client_that_is_left_alone_soon_stops_waiting_for_others(renewals: Renewals) -> None:
    await renewals.burst(1000)
    waits = [await renewals.renew() for _ in range(20)]
    assert max(waits) < FILL_SECONDS
    assert max(waits[10:]) < BATCH_SECONDS


@on_virtual_time
async def test_failed_renewals_are_no_longer_in_flight(renewals: Renewals) -> None:
    renewals.failure = NotLeader()
    await renewals.burst(1000)
    renewals.failure = None
    waits = [await renewals.renew() for _ in range(20)]
    assert waits[-1] == pytest.approx(BATCH_SECONDS - COMMIT_SECONDS)
