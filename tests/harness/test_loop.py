"""The clock of the harness skips waits, and never skips work."""

import asyncio
import hashlib
import math
import os
import selectors
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue

import pytest

from oarlock.host.clock import monotonic, suspended
from oarlock.host.concurrency.background import background_loop, post
from oarlock.host.concurrency.relay import relay
from oarlock.library.sequencing.command_thread import CommandThread
from tests.harness import activity
from tests.harness import loop as skipping
from tests.harness.activity import IS_OBSERVABLE, Activity, Loopback
from tests.harness.plugin import OarlockLoop
from tests.polling import PATIENCE
from tests.settings import TIMED

pytestmark = pytest.mark.skipif(TIMED or not IS_OBSERVABLE, reason="all tests keep real time")

HOUR = 3600.0


@pytest.fixture(autouse=True)
def _unlimited_jumps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(skipping, "LEAD_SECONDS_MAX", math.inf)


def compute(seconds: float = 0.02) -> None:
    """Use CPU time, with the GIL."""
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        pass


def compute_without_the_gil() -> None:
    hashlib.pbkdf2_hmac("sha256", b"", b"", 20_000)


async def test_an_idle_loop_jumps_to_its_next_timer_and_oarlock_follows() -> None:
    loop = asyncio.get_running_loop()
    await asyncio.to_thread(int)  # An idle thread is left.
    began, before = loop.time(), suspended()
    await asyncio.sleep(HOUR)
    assert monotonic() == loop.time() == pytest.approx(began + HOUR, abs=0.1)
    assert suspended() == before


def test_oarlock_gets_its_clock_back_and_has_seen_no_suspend() -> None:
    async def work() -> None:
        await asyncio.to_thread(compute, 0.05)
        assert suspended() == before
        await asyncio.sleep(HOUR)

    before = suspended()
    asyncio.run(work(), loop_factory=OarlockLoop)
    assert time.monotonic() <= monotonic() <= time.monotonic()
    assert suspended() == before


@pytest.mark.parametrize("work", [compute, compute_without_the_gil])
async def test_the_clock_stands_still_while_threads_work(work: Callable[[], None]) -> None:
    async with asyncio.timeout(HOUR):
        began = monotonic()
        await asyncio.gather(*(asyncio.to_thread(work) for _ in range(3)))
    assert monotonic() - began < 0.1


async def test_the_clock_stands_still_while_threads_pass_work_to_each_other() -> None:
    queues = [SimpleQueue[int]() for _ in range(4)]

    def relay(place: int) -> None:
        left = 1
        while left > 0:
            left = queues[place].get()
            queues[(place + 1) % len(queues)].put(left - 1)

    async with asyncio.timeout(HOUR):
        for _ in range(20):
            queues[:] = [SimpleQueue[int]() for _ in queues]
            queues[0].put(100)
            await asyncio.gather(*(asyncio.to_thread(relay, place) for place in range(len(queues))))


async def test_the_clock_goes_on_after_a_thread_that_does_not_wake_the_loop() -> None:
    thread = threading.Thread(target=compute)
    thread.start()
    await asyncio.sleep(HOUR)
    assert not thread.is_alive()


async def test_a_thread_that_waits_for_the_loop_does_not_stop_the_clock() -> None:
    event = threading.Event()
    asyncio.get_running_loop().call_later(HOUR, event.set)
    assert await asyncio.to_thread(event.wait, HOUR)


async def test_the_clock_is_no_faster_than_the_real_one_while_a_thread_sleeps() -> None:
    async with asyncio.timeout(HOUR):
        began = monotonic()
        await asyncio.to_thread(time.sleep, 0.05)
    assert monotonic() - began < 0.2


async def test_the_clock_stays_within_reach_of_the_real_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(skipping, "LEAD_SECONDS_MAX", HOUR)
    await asyncio.sleep(HOUR + 0.05)
    assert monotonic() <= time.monotonic() + HOUR + 0.02


async def test_timers_fire_while_a_thread_waits_for_a_socket() -> None:
    near, far = socket.socketpair()
    with near, far:
        asyncio.get_running_loop().call_later(0.05, near.send, b"!")
        assert await asyncio.to_thread(far.recv, 1) == b"!"


async def test_the_clock_does_not_jump_during_a_transfer() -> None:
    data = bytes(8 << 20)

    async def send(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(data)
        writer.close()

    async with asyncio.timeout(HOUR), await asyncio.start_server(send, "127.0.0.1") as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        with closing(writer):
            assert await reader.read() == data


def test_bytes_that_a_socket_has_not_sent_are_noticed() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        closing(Loopback()) as loopback,
    ):
        key = selectors.SelectorKey(client, client.fileno(), selectors.EVENT_READ, None)
        assert not activity._is_held_up(key)
        client.setblocking(False)
        with pytest.raises(BlockingIOError):  # noqa: PT012
            while True:
                client.send(bytes(1 << 20))
        assert loopback.activity([key]) is not Activity.IDLE


@pytest.mark.parametrize(("packets", "expected"), [(0, Activity.IDLE), (16, Activity.WORKING)])
def test_packets_in_the_backlog_of_a_core_are_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, packets: int, expected: Activity
) -> None:
    """No test can make the kernel put off a delivery, so this is a copy of its file."""
    cores = [[5000, 0, 27, *[0] * 8, backlog, core, backlog, 0] for core, backlog in enumerate((0, packets))]
    (tmp_path / "stat").write_text("".join(" ".join(f"{n:08x}" for n in core) + "\n" for core in cores))
    monkeypatch.setattr(activity, "_BACKLOGS", tmp_path / "stat")
    with closing(Loopback()) as loopback:
        assert loopback.activity([]) is expected


async def test_a_loop_that_is_never_idle_reaches_its_timers() -> None:
    timer = asyncio.create_task(asyncio.sleep(0.01))
    while not timer.done():  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert asyncio.get_running_loop().is_virtual


async def test_a_long_iteration_is_no_pause() -> None:
    began = monotonic()
    compute(0.05)
    await asyncio.sleep(0)
    assert monotonic() - began < 0.02


async def test_the_loop_does_not_spin_while_a_thread_works() -> None:
    began = time.thread_time()
    async with asyncio.timeout(HOUR):
        await asyncio.to_thread(compute, 0.1)
    assert time.thread_time() - began < 0.03


async def test_a_thread_that_works_until_a_timer_fires_gets_real_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def work() -> None:
        while not event.is_set():
            compute(0.001)

    monkeypatch.setattr(skipping, "RESTLESS_SECONDS", 0.02)
    loop, event = asyncio.get_running_loop(), threading.Event()
    loop.call_later(0.05, event.set)
    await asyncio.to_thread(work)
    assert not loop.is_virtual


async def test_the_timers_of_the_background_loop_fire_on_time() -> None:
    async def sleep() -> list[float]:
        return [await asyncio.sleep(HOUR) or monotonic() - began for _ in range(3)]

    began = monotonic()
    assert await relay(background_loop(), sleep) == pytest.approx([HOUR, 2 * HOUR, 3 * HOUR], abs=0.1)


async def test_the_clock_stands_still_while_the_background_loop_works() -> None:
    async def work() -> None:
        await asyncio.sleep(1)
        compute()

    async with asyncio.timeout(1.1):
        await relay(background_loop(), work)


async def test_the_background_loop_returns_to_real_time() -> None:
    sleeping = asyncio.run_coroutine_threadsafe(asyncio.sleep(0.05), background_loop())
    await asyncio.sleep(0.001)
    asyncio.get_running_loop().keep_real_time()
    assert sleeping.result(PATIENCE) is None


@pytest.mark.parametrize("is_working", [True, False])
async def test_a_wait_for_a_command_counts_as_time_unless_that_works(is_working: bool) -> None:
    thread, event, began = CommandThread[object](), threading.Event(), monotonic()
    thread.start(compute if is_working else event.wait)
    while not thread.wait(0.002) and monotonic() == began:
        pass
    assert (monotonic() == began) == is_working
    event.set()
    thread.close()


def block() -> None:
    post(lambda: asyncio.sleep(0)).wait(PATIENCE)


def fork() -> None:
    if not (pid := os.fork()):
        os._exit(0)
    os.waitpid(pid, 0)


@pytest.mark.parametrize("step", [fork, lambda: subprocess.run(["true"], check=True), block])
async def test_other_processes_and_blocking_clients_get_real_time(step: Callable[[], object]) -> None:
    await asyncio.sleep(HOUR)
    virtual, real = monotonic(), time.monotonic()
    step()
    await asyncio.sleep(0.02)
    assert 0.02 <= monotonic() - virtual <= time.monotonic() - real


@pytest.mark.real_time
async def test_a_marked_test_has_the_real_clock() -> None:
    assert not isinstance(asyncio.get_running_loop(), OarlockLoop)
