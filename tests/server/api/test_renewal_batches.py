"""How large batches of lease renewals become, and how long they wait, on a virtual clock."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from oarlock.errors import NotLeader
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.api.lease import BATCH_SECONDS, FILL_SECONDS, RenewalBatcher
from oarlock.server.api.unlogged_renewals import BATCH_MAX, UnloggedRenewals
from oarlock.server.kv import LEASE_GRANT, Store
from tests.runtime.virtual_time import VirtualLoop
from tests.server.api.single import LocalReplica

ROUNDING = 1e-6


class Renewals(LocalReplica):
    """A batcher on a member whose commits take time."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.store = store
        self.batcher = RenewalBatcher(store, self, None)
        self.commit_seconds = 0.002
        self.sizes: list[int] = []

    def propose(self, data: bytes, on_done: Any, request: Any, timeout: float) -> None:
        loop = asyncio.get_running_loop()
        self.sizes.append(len(request.ids))
        loop.call_later(self.commit_seconds, super().propose, data, on_done, request, timeout)

    async def renew(self) -> float:
        """Renew a lease, and return how long the renewal waited for its batch."""
        loop = asyncio.get_running_loop()
        done, began = loop.create_future(), loop.time()
        self.batcher.add(1, lambda *outcome: done.set_result(None))
        await done
        return loop.time() - began - self.commit_seconds

    async def burst(self, size: int) -> float:
        """Start `size` renewals at once, and return the longest wait."""
        return max(await asyncio.gather(*(self.renew() for _ in range(size))))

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
    await renewals.burst(5000)
    await asyncio.sleep(FILL_SECONDS)
    assert await renewals.renew() < ROUNDING


@on_virtual_time
async def test_steady_renewals_wait_only_for_the_minimum_interval(renewals: Renewals) -> None:
    waits = await renewals.steady(1000, 0.001)
    assert max(waits) < BATCH_SECONDS + ROUNDING
    assert len(renewals.sizes) <= 1 / BATCH_SECONDS + 1


@pytest.mark.slow
@on_virtual_time
async def test_renewals_that_trickle_in_between_bursts_form_large_batches(renewals: Renewals) -> None:
    for _ in range(5):
        await renewals.burst(1000)
        await renewals.steady(900, 0.00005)  # 100 per minimum interval
    assert sorted(renewals.sizes)[5] > 400  # the last batch of a trickle may be smaller


@on_virtual_time
async def test_a_batch_that_reaches_its_target_waits_no_longer(renewals: Renewals) -> None:
    await renewals.burst(1000)
    assert await renewals.burst(500) < BATCH_SECONDS
    assert await renewals.burst(400) > FILL_SECONDS / 2


@on_virtual_time
async def test_failed_unlogged_renewals_do_not_affect_later_batches(renewals: Renewals) -> None:
    leader = LocalReplica(renewals.store)
    unlogged = UnloggedRenewals(renewals.store, leader, 5.0)
    renewals.batcher = RenewalBatcher(renewals.store, renewals, unlogged)
    await leader.submit(LEASE_GRANT + rpc_pb2.LeaseGrantRequest(ID=1, TTL=60).SerializeToString())
    await unlogged._poll(leader.term)
    leader.failure = NotLeader()
    await renewals.burst(1000)
    assert not renewals.sizes
    leader.leader_id = 0  # a follower logs all renewals
    renewals.applied_index = leader.applied_index
    await renewals.burst(1000)
    assert await renewals.burst(400) > FILL_SECONDS / 2


@on_virtual_time
async def test_the_renewals_of_overlapping_batches_add_up(renewals: Renewals) -> None:
    renewals.commit_seconds = 0.05
    await renewals.steady(4000, 0.00005)
    assert max(renewals.sizes) >= 500


@on_virtual_time
async def test_a_full_batch_is_sent_at_once(renewals: Renewals) -> None:
    await renewals.burst(BATCH_MAX + 1)
    assert renewals.sizes == [BATCH_MAX, 1]


@pytest.mark.slow
@on_virtual_time
async def test_a_burst_does_not_delay_steady_renewals_for_long(renewals: Renewals) -> None:
    await renewals.burst(1000)
    waits = await renewals.steady(4000, 0.001)
    assert max(waits) < FILL_SECONDS + ROUNDING
    assert max(waits[1000:]) < BATCH_SECONDS + ROUNDING


@on_virtual_time
async def test_a_burst_is_forgotten_during_a_pause_even_if_it_failed(renewals: Renewals) -> None:
    renewals.failure = NotLeader()
    await renewals.burst(5000)
    renewals.failure = None
    await asyncio.sleep(3)
    assert max([await renewals.renew() for _ in range(20)]) < BATCH_SECONDS
