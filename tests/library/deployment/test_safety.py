"""What a member must not do in the short windows of a deployment, which these tests hold open."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.library.deployment.tunnel import Segment
from oarlock.library.member.admin_requests import send_request
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.runtime.runtime import Runtime
from oarlock.storage import RealFiles
from tests.library.deployment import test_deployment
from tests.library.deployment.test_deployment import NewShop, Shop, Shops
from tests.polling import PATIENCE, comes_true, until

pytestmark = pytest.mark.slow

shops = test_deployment.shops


def runtime_of(replica: Any) -> Runtime:
    return replica._access.running()


@contextmanager
def lagging(replica: Any) -> Iterator[None]:
    """Let a member store entries without applying them."""
    resume = runtime_of(replica).pause_applying()
    try:
        yield
    finally:
        resume()


@contextmanager
def losing_reports(replica: Any) -> Iterator[None]:
    """Lose what a member says about itself, but not its responses to forwarded calls."""
    channel = runtime_of(replica).out_of_band
    send = channel.send

    def send_only_segments(payload: bytes, to: Any) -> None:
        with suppress(msgspec.DecodeError):
            msgspec.msgpack.decode(payload, type=Segment)
            send(payload, to)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(channel, "send", send_only_segments)
        yield


async def test_a_member_that_begins_to_stand_by_repeats_no_command_that_may_have_run(shops: Shops) -> None:
    canary = await shops.with_canary()
    # A switch voids the application's commands, but not those of locks.
    locks = shops["c"]._built_in_locks()
    await locks.submit(LockTable.acquire, "till", "ann", 3600.0, False, 1)
    with lagging(shops["c"]):
        await shops.deploy("b", NewShop)
        assert await canary.submit(Shop.sell, 1) == "NewShop"
        releasing = asyncio.ensure_future(locks.submit(LockTable.release, "till", "ann"))
        async with canary.lock("till", ttl=PATIENCE, timeout=PATIENCE):
            pass
    with pytest.raises(oarlock.OutcomeUnknown):
        await releasing  # A repetition would answer that Ann did not hold the lock.


async def test_a_member_with_a_build_repeats_no_command_whose_result_it_has_lost(shops: Shops) -> None:
    await shops.start("abc", Shop)
    with lagging(shops["c"]):
        selling = asyncio.ensure_future(shops["c"].submit(Shop.sell, 1))
        await until(lambda: shops["a"].peek(Shop.sold))
        runtime_of(shops["c"]).halt(oarlock.Busy("its state is being compared"))
    runtime_of(shops["c"]).resume()
    with pytest.raises(oarlock.OutcomeUnknown):
        await selling
    assert await shops["a"].query(Shop.sold) == [(1, "Shop")]


async def test_the_last_member_with_the_state_executes_no_forwarded_command_as_it_stops(shops: Shops) -> None:
    canary, last = await shops.with_canary(), shops["c"]
    await shops.stop("b")
    await canary.submit(Shop.sell, 1)
    with losing_reports(last):
        stopping = asyncio.create_task(shops.stop("c"))
        await until(lambda: last._adapter.extensions.tenure.is_paused)
        with suppress(oarlock.RequestTimeout):
            await canary.within(1).submit(Shop.sell, 2)
    await stopping
    assert last.machine.sales == [(1, "Shop")]
    await shops.start("bc", NewShop)
    assert await canary.query(Shop.sold) == [(1, "Shop")]


async def test_an_accepted_outcome_is_served_only_once_it_is_on_disk(shops: Shops, monkeypatch) -> None:
    await shops.start("a", Shop)
    await shops["a"].snapshot()
    await shops["a"].submit(Shop.sell, 1)
    runtime_of(shops["a"]).fail(oarlock.StorageError("the disk has failed"))
    await shops.deploy("a", NewShop, waits=False)
    member = shops["a"]
    await until(lambda: "has to run once more" in member.health().reason)
    is_writing, may_finish, rename = threading.Event(), threading.Event(), RealFiles.rename

    def rename_slowly(files: RealFiles, source: Path, target: Path) -> None:
        if target.suffix == ".snap":
            is_writing.set()
            may_finish.wait(PATIENCE)
        rename(files, source, target)

    monkeypatch.setattr(RealFiles, "rename", rename_slowly)
    try:
        await asyncio.to_thread(send_request, shops.directory / "a", "accept", PATIENCE)
        await until(is_writing.is_set)
        with pytest.raises(oarlock.RequestTimeout):
            await member.within(0.5).query(Shop.sold)
        with pytest.raises(oarlock.RequestTimeout, match="nothing was done"):
            await member.within(0.5).submit(Shop.sell, 2)
    finally:
        may_finish.set()
    assert await member.query(Shop.sold) == [(1, "NewShop")]


async def test_peek_shows_no_state_that_is_older_than_a_forwarded_answer(shops: Shops) -> None:
    canary = await shops.with_canary()
    changes = canary.changes()
    with lagging(canary):
        await shops["b"].submit(Shop.sell, 1)
        assert "sell" in (await anext(changes)).commands
        with pytest.raises(oarlock.Busy, match="use query") as before_the_entry:
            canary.peek(Shop.sold)
    await until(lambda: runtime_of(canary).stands_by)
    with pytest.raises(oarlock.Busy, match="use query") as at_the_entry:
        canary.peek(Shop.sold)
    assert before_the_entry.value.code == at_the_entry.value.code == "other_build"
    await shops.deploy("b", NewShop)
    assert await comes_true(lambda: asyncio.to_thread(canary.peek, Shop.sold), oarlock.Busy) == [(1, "Shop")]


class DiscreetShop(Shop):
    @oarlock.query
    def sold(self) -> list[tuple[int, str]]:
        return [(item, "") for item, _ in self.sales]


async def test_an_overridden_query_has_the_same_answer_on_a_member_that_stands_by(shops: Shops) -> None:
    await shops.start("abc", DiscreetShop)
    await shops.deploy("a", DiscreetShop, build="next")
    await shops["b"].submit(Shop.sell, 1)
    assert [await each.query(Shop.sold) for each in shops.running.values()] == [[(1, "")]] * 3
    assert shops["b"].peek(Shop.sold) == [(1, "")]
