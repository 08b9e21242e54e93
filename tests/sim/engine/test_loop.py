"""The event loop of a simulated process: asyncio works, and the process can be killed and paused."""

import asyncio
import gc
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from oarlock.sim.engine.loop import ProcessKilled, ProcessLoop
from oarlock.sim.engine.world import World
from tests.sim.worlds import Errors, new_process, new_world, run_in


def never() -> bool:
    return False


def test_asyncio_runs_on_virtual_time() -> None:
    loop = new_process(new_world())

    async def work() -> list[Any]:
        async with asyncio.timeout(100):
            slow = asyncio.create_task(asyncio.sleep(30, "slow"))
            values = await asyncio.gather(slow, asyncio.sleep(10, "fast"))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.sleep(50), 20)
        async with asyncio.TaskGroup() as group:
            thread = group.create_task(asyncio.to_thread(sum, [1, 2]))
        return [*values, await thread]

    assert run_in(loop, work) == ["slow", "fast", 3]
    assert loop.time() == pytest.approx(50.001)


def test_cancelled_tasks_and_shields_behave() -> None:
    loop, seen = new_process(new_world()), list[str]()

    async def inner() -> str:
        try:
            await asyncio.sleep(5)
        finally:
            seen.append("inner ended")
        return "done"

    async def work() -> None:
        task = asyncio.create_task(inner())
        await asyncio.sleep(1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        shielded = asyncio.create_task(inner())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await asyncio.shield(shielded)
        assert await shielded == "done"

    run_in(loop, work)
    assert seen == ["inner ended"] * 2


def test_sets_of_tasks_and_futures_iterate_in_order_of_creation() -> None:
    loop = new_process(new_world())

    async def work() -> list[str]:
        tasks = [asyncio.create_task(asyncio.sleep(0, number)) for number in range(40)]
        futures = [asyncio.get_running_loop().create_future() for _ in range(40)]
        for future in futures:
            future.set_result(-1)
        done, _ = await asyncio.wait([*tasks, *futures])
        assert [hash(each) for each in [*tasks, *futures]] == sorted(map(hash, [*tasks, *futures]))
        return [type(each).__name__ for each in done]

    assert run_in(loop, work) == run_in(new_process(new_world()), work)


def test_unhandled_exceptions_are_reported() -> None:
    errors = Errors()
    world = new_world()
    loop = new_process(world, errors=errors)

    def fail() -> None:
        raise ValueError("oh")

    loop.enter(loop.call_soon, fail)
    world.run(never, 1.0)
    assert len(errors.seen) == 1
    assert "ValueError('oh')" in errors.seen[0]


def test_an_abandoned_generator_is_closed() -> None:
    loop, seen = new_process(new_world()), list[str]()

    async def numbers() -> AsyncIterator[int]:
        try:
            yield 1
            yield 2
        finally:
            await asyncio.sleep(1)
            seen.append("closed")

    async def work() -> None:
        async for _ in numbers():
            break
        await asyncio.sleep(2)

    run_in(loop, work)
    assert seen == ["closed"]


# ── death ──────────────────────────────────────────────────────────────────────────────────────────────


class Program:
    """Does everything at once, endlessly, and records whenever any of its code runs."""

    def __init__(self, world: World, errors: Errors) -> None:
        self.ran = 0
        self.loop = new_process(world, errors=errors)
        self.loop.enter(lambda: self.loop.create_task(self.main()))

    def note(self) -> None:
        self.ran += 1

    async def numbers(self) -> AsyncIterator[int]:
        try:
            while True:
                await asyncio.sleep(0.3)
                yield 1
        finally:
            self.note()
            await asyncio.sleep(1)
            self.note()

    @asynccontextmanager
    async def managed(self) -> AsyncIterator[None]:
        try:
            yield
        finally:
            self.note()
            await asyncio.sleep(1)
            self.note()

    async def listen(self) -> None:
        async with self.managed():
            async for _ in self.numbers():
                self.note()

    async def stubborn(self) -> None:
        while True:
            try:
                await asyncio.sleep(0.7)
            except BaseException:
                self.note()
                await asyncio.sleep(0.7)

    async def wait(self) -> None:
        try:
            async with asyncio.timeout(0.5):
                await asyncio.Event().wait()
        finally:
            self.note()

    async def forever(self, work: Callable[[], Any]) -> None:
        while True:
            try:
                await work()
            except TimeoutError, ExceptionGroup:
                self.note()

    async def blocking(self) -> None:
        await asyncio.shield(asyncio.to_thread(self.note))
        await asyncio.sleep(0.01)

    async def grouped(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.wait())
            group.create_task(self.listen())

    async def main(self) -> None:
        self.loop.call_later(0.25, self.note)
        await asyncio.gather(
            self.listen(),
            self.stubborn(),
            self.forever(self.wait),
            self.forever(self.blocking),
            self.forever(self.grouped),
            self.forever(lambda: asyncio.wait_for(asyncio.sleep(1), 0.4)),
        )


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.0, 0.0005, 0.25, 0.3, 0.7003, 1.3, 2.017])
@pytest.mark.parametrize("paused", [False, True])
def test_a_dead_process_runs_nothing_more_and_reports_nothing(seconds: float, paused: bool) -> None:
    errors, world = Errors(), new_world()
    program = Program(world, errors)
    world.run(never, seconds)
    if paused:
        program.loop.pause()
        world.run(never, seconds + 0.2)
    program.loop.end()
    ran = program.ran
    program.loop.resume()
    gc.collect()
    world.run(never, 100.0)
    assert program.ran == ran
    world.end()
    del program
    gc.collect()  # pytest turns every warning into an error
    assert errors.seen == []


def test_a_process_can_be_killed_by_its_own_code() -> None:
    world, seen = new_world(), list[str]()
    loop = new_process(world)

    async def work() -> None:
        try:
            asyncio.create_task(asyncio.sleep(1))  # noqa: RUF006
            loop.end()
            raise ProcessKilled
        finally:
            seen.append("unwound")
            await asyncio.sleep(0)
            seen.append("and ran on")

    loop.enter(lambda: loop.create_task(work()))
    world.run(never, 10.0)
    world.end()
    gc.collect()
    assert seen == ["unwound"]


def test_blocking_work_is_done_in_part_when_its_process_dies() -> None:
    world, seen = new_world(), list[str]()
    loop = new_process(world, job_seconds=1.0)

    async def work() -> None:
        await asyncio.to_thread(seen.append, "work")
        seen.append("afterwards")

    loop.enter(lambda: loop.create_task(work()))
    world.run(never, 0.5)

    def cut_short(job: Callable[[], None]) -> None:
        seen.append("cut short")
        job()

    loop.end(cut_short)
    loop.submit_job(lambda: seen.append("too late"))
    world.run(never, 10.0)
    world.end()
    assert seen == ["cut short", "work"]


# ── pause ──────────────────────────────────────────────────────────────────────────────────────────────


def paused_for_a_second(world: World, loop: ProcessLoop) -> None:
    loop.pause()
    world.run(never, world.now + 1.0)
    loop.resume()


def test_a_paused_process_catches_up_in_order() -> None:
    world, seen = new_world(), list[Any]()
    loop = new_process(world, job_seconds=0.2)
    loop.enter(loop.call_later, 0.3, seen.append, "timer")
    loop.enter(loop.submit_job, lambda: seen.append("job"))
    world.at(0.1, loop.enter, seen.append, "packet")
    world.at(0.4, loop.enter, seen.append, "another packet")
    loop.pause()
    world.run(never, 1.0)
    assert seen == []
    world.soon(loop.resume)
    world.soon(loop.enter, seen.append, "at that moment")
    world.run(never, 2.0)
    assert seen == ["packet", "job", "timer", "another packet", "at that moment"]


def test_timers_cancelled_during_a_pause_do_not_run() -> None:
    world, seen = new_world(), list[str]()
    loop = new_process(world)
    timers: list[asyncio.TimerHandle] = []
    world.at(0.1, loop.enter, lambda: timers[0].cancel())
    loop.enter(lambda: timers.append(loop.call_later(0.2, seen.append, "cancelled")))
    handles: list[asyncio.Handle] = []
    loop.enter(lambda: handles.append(loop.call_soon(seen.append, "cancelled, too")))
    loop.enter(lambda: loop.call_soon(lambda: handles[0].cancel()))
    handles[0].cancel()
    paused_for_a_second(world, loop)
    world.run(never, 3.0)
    assert seen == []


def test_a_process_paused_while_it_catches_up_continues_where_it_stopped() -> None:
    world, seen = new_world(), list[int]()
    loop = new_process(world)
    loop.pause()
    for number in range(5):
        loop.enter(seen.append, number)
        if number == 2:
            loop.enter(loop.pause)
    loop.resume()
    loop.resume()
    world.run(never, 1.0)
    assert seen == [0, 1, 2]
    loop.resume()
    world.run(never, 2.0)
    assert seen == [0, 1, 2, 3, 4]


# ── clocks ─────────────────────────────────────────────────────────────────────────────────────────────


def test_timers_follow_a_fast_or_jumping_clock() -> None:
    world, seen = new_world(), list[tuple[str, float]]()
    loop = new_process(world)

    def note(name: str) -> None:
        seen.append((name, round(world.now, 6)))

    loop.enter(loop.call_later, 10.0, note, "ten")
    loop.enter(loop.call_later, 4.0, note, "four")
    loop.enter(loop.call_later, 3.0, note, "three")
    loop.set_clock(2.0)
    world.run(never, 1.0)
    assert loop.time() == pytest.approx(2.0)
    loop.set_clock(0.5, 2.5)
    assert loop.time() == pytest.approx(4.5)
    world.run(never, 100.0)
    assert seen == [("three", 1.0), ("four", 1.0), ("ten", 12.0)]


def test_a_timer_is_never_early_on_its_processs_clock() -> None:
    world, seen = new_world(), list[float]()
    loop = new_process(world)
    loop.set_clock(1 / 3)

    async def work() -> None:
        for number in range(1000):
            due = loop.time() + number / 7919
            await asyncio.sleep(number / 7919)
            seen.append(loop.time() - due)

    run_in(loop, work)
    assert len(seen) == 1000
    assert min(seen) >= 0.0


# ── memory ─────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
def test_memory_does_not_grow_with_time() -> None:
    world = new_world()
    loop = new_process(world)

    async def work() -> None:
        for _ in range(3000):
            await asyncio.wait_for(asyncio.create_task(asyncio.sleep(0.001)), 1000)
            await asyncio.to_thread(len, "")

    run_in(loop, work)
    assert len(loop._tasks) < 200
    assert len(loop._timers) < 10
    assert len(loop._jobs) == 0
    assert len(world._later) < 200
