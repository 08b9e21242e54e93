"""The workers of a shared member call it from their own threads and loops, on further connections."""

import asyncio
import os
import signal
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager

import pytest

import oarlock
from oarlock.host.concurrency.background import soon
from oarlock.library import type_reference
from oarlock.library.remote.pool import LANES_MAX
from oarlock.library.shared import service
from oarlock.library.shared.access import READS_PER_CONNECTION
from oarlock.library.shared.loop_commands import LONE_COMMANDS
from oarlock.sync.handle import Requests
from tests.library.shared.test_shared import Machine, machine  # noqa: F401
from tests.polling import PATIENCE, eventually
from tests.shared_member import member_in

pytestmark = pytest.mark.slow

if type_reference.in_member:  # Its process imports this file.
    service.OPTIONAL_SESSIONS_BELOW = int(os.environ.get("FEW_SESSIONS", service.OPTIONAL_SESSIONS_BELOW))


class Diary(oarlock.StateMachine):
    """Keeps lines in the order of their commands."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    @oarlock.command
    def write(self, line: str) -> None:
        self.lines.append(line)

    @oarlock.command
    def erase(self, line: str) -> None:
        self.lines.remove(line)

    @oarlock.query
    def read(self, prefix: str = "") -> list[str]:
        return [line for line in self.lines if line.startswith(prefix)]

    @oarlock.query
    def line(self, number: int) -> str:
        return self.lines[number]

    @oarlock.query
    def loop_module(self) -> str:
        return type(asyncio.get_running_loop()).__module__


Worker = oarlock.Replica[Diary]


@pytest.fixture
def host(machine: Machine) -> Machine:  # noqa: F811
    return machine


def worker_on(host: Machine) -> Worker:
    options = {"initial_cluster": host.peers, "request_timeout": PATIENCE}
    return oarlock.Replica(Diary(), name="a", data_dir=host.directory, shared=True, **options)


@pytest.fixture
async def worker(host: Machine) -> AsyncIterator[Worker]:
    async with worker_on(host) as worker:
        await worker.submit(Diary.write, "first")
        await connect_loop(worker)
        await asyncio.to_thread(Requests(worker).submit, Diary.write, "second")
        yield worker


async def connect_loop(worker: Worker) -> None:
    async def is_connected() -> bool:
        for _ in range(READS_PER_CONNECTION):
            assert await worker.query(Diary.line, 0) == "first"
        channel = worker._access.link._loop_channel
        return channel is not None and channel.is_ready and channel.loop is asyncio.get_running_loop()

    await eventually(is_connected)


@contextmanager
def background_blocked() -> Iterator[None]:
    blocked, released, expired = threading.Event(), threading.Event(), threading.Event()
    soon(lambda: blocked.set() or released.wait(PATIENCE) or expired.set())
    assert blocked.wait(PATIENCE)
    try:
        yield
    finally:
        released.set()
    assert not expired.is_set()


@contextmanager
def frozen(host: Machine) -> Iterator[None]:
    os.kill(process := member_in(host.directory), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(process, signal.SIGCONT)


async def test_calls_need_no_other_thread(worker: Worker) -> None:
    blocking = Requests(worker)
    with background_blocked():
        await asyncio.to_thread(blocking.submit, Diary.write, "third")
        assert await asyncio.to_thread(blocking.query, Diary.line, 2) == "third"
        assert await worker.query(Diary.loop_module) == "uvloop"
        with pytest.raises(IndexError):
            await worker.query(Diary.line, 3)
    # Neither of these fits into the socket.
    assert await worker.query(Diary.read, "x" * 1_000_000) == []
    assert await asyncio.gather(*(worker.query(Diary.read, "x" * 50_000) for _ in range(50))) == [[]] * 50


async def become_quiet(worker: Worker) -> None:
    """Have the next command of this loop use its own connection."""
    await connect_loop(worker)
    for _ in range(LONE_COMMANDS + 1):
        await worker.submit(Diary.write, "")


async def test_lone_commands_need_no_other_thread_and_later_ones_keep_their_order(worker: Worker) -> None:
    await become_quiet(worker)
    lines = [f"x{number}" for number in range(30)]
    with background_blocked():
        await worker.submit(Diary.write, "alone")
        with pytest.raises(oarlock.CommandFailed, match="ValueError"):
            await worker.submit(Diary.erase, "missing")
        await worker.submit(Diary.erase, "alone")
    writing = []
    for line in lines:  # Some arrive while the first one runs, and some while those leave their line.
        writing.append(asyncio.create_task(worker.submit(Diary.write, line)))
        await asyncio.wait(writing[:1], timeout=0)
    await asyncio.gather(*writing)
    assert await worker.query(Diary.read, "x") == lines


@pytest.mark.parametrize("is_applied", [False, True])
async def test_a_lone_command_whose_connection_ends_runs_once_and_first(
    worker: Worker, host: Machine, is_applied: bool
) -> None:
    await become_quiet(worker)
    channel = worker._access.link._loop_channel
    if is_applied:
        channel.data_received = lambda data: channel.abort()
    else:
        os.kill(member_in(host.directory), signal.SIGSTOP)
    writing = asyncio.gather(*(worker.submit(Diary.write, line) for line in ("x1", "x2", "x3")))
    if not is_applied:
        await asyncio.sleep(0)
        assert channel._pending
        host.kill()
    await writing
    assert (channel.is_closed, await worker.query(Diary.read, "x")) == (True, ["x1", "x2", "x3"])


@pytest.mark.parametrize("ending", ["cancel", "timeout"])
async def test_a_lone_command_that_is_given_up_is_not_applied_after_later_ones(
    worker: Worker, ending: str
) -> None:
    await become_quiet(worker)
    channel, withheld = worker._access.link._loop_channel, []
    write, channel._transport.write = channel._transport.write, withheld.append
    if ending == "cancel":
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(worker.submit(Diary.write, "x0"), 0.05)
    else:
        with pytest.raises(oarlock.RequestTimeout):
            await worker.within(0.05).submit(Diary.write, "x0")
    channel._transport.write = write
    await asyncio.gather(*(worker.submit(Diary.write, line) for line in ("x1", "x2")))
    write(withheld[0])
    await become_quiet(worker)
    assert await worker.query(Diary.read, "x") == ["x1", "x2"]


async def test_a_changed_view_arrives_before_the_next_result(worker: Worker, host: Machine) -> None:
    link = worker._access.link
    transport = link.channel._transport
    link.loop.call_soon_threadsafe(transport.pause_reading)
    try:
        async with worker_on(host) as other:
            await other.add_member("b", host.nobody, learner=True)
            assert len(other.members) == 2
            await worker.query(Diary.read)
            assert len(worker.members) == 2
            await other.remove("b")
            await worker.query(Diary.read)
            await asyncio.to_thread(Requests(worker).query, Diary.read)  # Its lane gets older reports now.
            assert len(worker.members) == 1
    finally:
        link.loop.call_soon_threadsafe(transport.resume_reading)


async def test_calls_run_once_and_in_order_although_the_member_is_killed(
    worker: Worker, host: Machine
) -> None:
    lines = {f"{thread}:": [f"{thread}:{n}" for n in range(20)] for thread in range(LANES_MAX + 2)}

    def write(prefix: str) -> None:
        for line in lines[prefix]:
            Requests(worker).submit(Diary.write, line)
            if line == "0:5":
                host.kill()

    writing = asyncio.gather(*(asyncio.to_thread(write, prefix) for prefix in lines))
    while not writing.done():
        assert await worker.query(Diary.line, 0) == "first"
    await writing
    await connect_loop(worker)
    assert {prefix: await worker.query(Diary.read, prefix) for prefix in lines} == lines


async def test_calls_to_a_frozen_member_can_be_given_up(worker: Worker, host: Machine) -> None:
    hasty = worker.within(0.05)
    with frozen(host):
        errors = await asyncio.gather(
            asyncio.wait_for(worker.query(Diary.line, 0), 0.01),
            hasty.query(Diary.line, 0),
            asyncio.to_thread(Requests(hasty).submit, Diary.write, "late"),
            return_exceptions=True,
        )
    assert list(map(type, errors)) == [TimeoutError, oarlock.RequestTimeout, oarlock.RequestTimeout]
    await worker.submit(Diary.write, "last")
    assert await worker.query(Diary.line, -1) == "last"


async def test_lanes_leave_the_last_sessions_to_others(
    host: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FEW_SESSIONS", "1")
    async with worker_on(host) as worker:
        await worker.submit(Diary.write, "first")
        await asyncio.to_thread(Requests(worker).submit, Diary.write, "second")
        assert worker._access.link.pool.sessions() == []


async def test_a_command_does_not_overtake_a_new_listener(worker: Worker) -> None:
    with background_blocked():
        commands = worker.commands()
        writing = asyncio.create_task(asyncio.to_thread(Requests(worker).submit, Diary.write, "third"))
        await asyncio.wait([writing], timeout=0.2)
    await writing
    await asyncio.wait_for(anext(commands), PATIENCE)


async def test_a_closed_loop_leaves_its_place_to_the_next_and_keeps_no_member_running(
    worker: Worker, host: Machine
) -> None:
    link, channels = worker._access.link, []
    link._loop_channel.abort()
    for _ in range(2):
        await asyncio.to_thread(asyncio.run, connect_loop(worker))
        channels.append(link._loop_channel)
    await asyncio.wait_for(worker.close(), PATIENCE)
    await eventually(host.has_ended)
    assert [channel._socket.fileno() for channel in channels] == [-1, -1]
    with pytest.raises(oarlock.Stopped):
        await asyncio.to_thread(Requests(worker).query, Diary.read)
