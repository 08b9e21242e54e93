"""Members with `data_dir=None` that restart, over real sockets."""

import asyncio
from collections.abc import AsyncIterator

import pytest

import oarlock
from oarlock.node import node
from tests.library.fleet import Counter, Fleet, fleet_in
from tests.polling import until

pytestmark = pytest.mark.slow

SECRET = "8f1c64d0b7a25e93c4d81f6a0b3e7925d1c8a4f60e9b2735c6d1a8f40b7e3925"


@pytest.fixture
async def fleet() -> AsyncIterator[Fleet]:
    async with fleet_in(None) as fleet:
        yield fleet


@pytest.mark.parametrize("initial", ["abc", "a"])
async def test_each_member_rejoins_under_a_new_id(fleet: Fleet, initial: str) -> None:
    fleet.initial = initial
    await fleet.start("abc", add_self=True)
    for total, name in enumerate("abca", start=1):
        await fleet.until_voters("abc")
        before = fleet.id_of(name)
        await fleet.stop(name)
        await fleet.start(name, add_self=True)
        assert fleet.id_of(name) != before
        assert await fleet[name].submit(Counter.add, 1) == total


async def test_after_the_restart_of_a_majority_all_wait_and_name_a_way_out_that_works(
    fleet: Fleet, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node, "ROUND_SECONDS", 0.5)
    monkeypatch.setattr(node, "WARN_SECONDS", 0.0)
    way_out, fleet.initial = "restart the remaining members too", "abc"
    await fleet.start("abc")
    await fleet["a"].submit(Counter.add, 5)
    await fleet.stop("bc")
    restarting = asyncio.create_task(fleet.start("bc"))
    await until(lambda: way_out in fleet["a"].status().waiting)
    await until(lambda: any(way_out in each and "keeps retrying" in each for each in caplog.messages))
    with pytest.raises(oarlock.RequestTimeout, match=way_out):
        await fleet["a"].wait_for_leader(1.0)
    assert fleet["a"].peek(Counter.read) == 5
    assert not restarting.done()
    await fleet.stop("a")
    await fleet.start("a")
    await restarting
    assert await fleet["b"].query(Counter.read) == 0


async def test_initial_members_that_restart_together_start_no_cluster_beside_those_that_came_later(
    fleet: Fleet,
) -> None:
    fleet.initial = "abc"
    await fleet.start("abcd", add_self=True)
    await fleet.until_voters("abcd")
    await fleet.stop("abc")
    await asyncio.sleep(2.0)  # After a longer outage, d dials less often.
    restarting = asyncio.create_task(fleet.start("abc", add_self=True))
    await until(lambda: restarting.done() or "restart the remaining members" in fleet["d"].status().waiting)
    assert not restarting.done()
    await fleet.stop("d")
    await restarting


async def test_four_of_five_start_no_cluster_while_the_fifth_may_have_the_state(fleet: Fleet) -> None:
    fleet.initial = "abcde"
    fleet.running = {name: fleet.make(name, secret=SECRET) for name in "abcd"}
    await asyncio.gather(*(member.start() for member in fleet.running.values()))
    waits = f"needs all five initial members. It waits for e at {fleet.url('e')}"

    def waits_only_for_e() -> bool:
        waiting = fleet["a"].status().waiting
        return waits in waiting and not any(fleet.url(name) in waiting for name in "bcd")

    await until(lambda: fleet["a"].leader is not None or waits_only_for_e())
    assert waits_only_for_e()
    await fleet.start("e", secret=SECRET)


async def test_a_sole_initial_member_that_has_not_waited_for_its_cluster_stops_and_says_how_to(
    fleet: Fleet,
) -> None:
    await fleet.start("abc")
    await fleet.until_voters("abc")
    await fleet.stop("a")
    await until(lambda: fleet["b"].leader in ("b", "c"))
    async with fleet.make("a") as alone:
        await until(lambda: alone.failed.done() or len(alone.members) > 1)
        assert len(alone.members) > 1 or "`add_self=True`" in str(alone.failed.result())


@pytest.mark.parametrize(("initial", "needed"), [("abc", "all three"), ("abcde", "four of the five")])
async def test_a_member_that_waits_for_the_first_start_says_for_whom(
    fleet: Fleet, initial: str, needed: str
) -> None:
    fleet.initial = initial
    async with fleet.make("a") as first:
        with pytest.raises(oarlock.RequestTimeout, match=f"a new cluster needs {needed} initial members"):
            await first.wait_for_leader(0.1)
        assert all(f"{name} at {fleet.url(name)}" in first.status().waiting for name in initial[1:])
