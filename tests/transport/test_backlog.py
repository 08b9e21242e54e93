"""TCP between two members when one direction is slow: a proxy passes on only what the test allows."""

import asyncio
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

from oarlock.raft.messages import AppendEntries, Heartbeat, ReadIndexReply
from oarlock.raft.types import Entry, EntryKind, Member
from oarlock.testing.transport_suite import GROUP, Inbox
from oarlock.transport import tcp
from tests.polling import until
from tests.transport.test_tcp import closing, member_of, started, status_with

LARGE = AppendEntries(2, 1, 2, 1, 1, 1, (Entry(2, 2, EntryKind.COMMAND, bytes(1 << 20)),), round=1)
BEHIND = AppendEntries(2, 1, 2, 2, 2, 1, round=2)
SMALL = ReadIndexReply(2, 1, 2, 7, 1)


class Valve:
    """A proxy that buffers all bytes for its target while it is shut."""

    def __init__(self, target):
        self.is_shut = False
        self.held = bytearray()
        self._target = target
        self._tasks = []

    async def start(self):
        self.server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return f"http://127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def _serve(self, reader, writer):
        answers, self._writer = await asyncio.open_connection(*self._target)
        self._tasks += map(asyncio.create_task, (self._ask(reader), self._answer(answers, writer)))

    async def _ask(self, reader):
        with suppress(ConnectionError):
            while data := await reader.read(1 << 20):
                self.held += data
                if not self.is_shut:
                    self.let_through(len(self.held))

    async def _answer(self, answers, writer):
        try:
            with suppress(ConnectionError):
                while data := await answers.read(1 << 20):
                    writer.write(data)
        finally:
            writer.close()

    def let_through(self, size):
        self._writer.write(bytes(self.held[:size]))
        del self.held[:size]

    async def close(self):
        self.server.close()
        self._writer.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)


@asynccontextmanager
async def backlogged():
    """Yield two members, and a shut valve that holds a large entry from member 1 to member 2."""
    one, two = await started(1, 1), await started(1, 2)
    valve, inbox, progress = Valve(two.listening[0]), Inbox(), []
    members = [member_of(one), Member(2, "two", (await valve.start(),))]
    two.register(GROUP, inbox)
    two.progress_observers.append(progress.append)
    try:
        async with closing(one, two):
            for each in (one, two):
                each.set_members(GROUP, members)
            await status_with(one, 2, connected=True)
            await status_with(two, 1, connected=True)
            valve.is_shut = True
            one.send(GROUP, [LARGE])
            await until(lambda: one._links[2].has_backlog)
            yield SimpleNamespace(one=one, two=two, valve=valve, inbox=inbox, progress=progress)
    finally:
        await valve.close()


async def trickle(link, pieces):
    """Pass on small pieces of the entry, further apart than the interval of progress reports."""
    for _ in range(pieces):
        received = link.two._inbound.received
        before = received[1]
        link.valve.let_through(1000)
        await until(lambda: received[1] == before + 1000)  # noqa: B023
        await asyncio.sleep(1.1 * link.two._inbound.progress_seconds)


async def test_small_messages_and_the_round_overtake_a_backlog(monkeypatch):
    monkeypatch.setattr(tcp, "_STUCK_TIMEOUTS", 1000)  # the machine may be slow
    async with backlogged() as link:
        link.one.send(GROUP, [BEHIND, SMALL])
        assert await link.inbox.wait_for(2) == [Heartbeat(2, 1, 2, 1, 2), SMALL]
        link.valve.is_shut = False
        link.valve.let_through(len(link.valve.held))
        assert (await link.inbox.wait_for(4))[2:] == [LARGE, BEHIND]
        await until(lambda: not link.one._links[2].has_backlog)


async def test_nothing_overtakes_a_backlog_that_is_stuck(monkeypatch):
    """Otherwise the follower would keep a leader that can replicate nothing."""
    monkeypatch.setattr(tcp, "_STUCK_TIMEOUTS", 0.1)
    async with backlogged() as link:
        frames = []
        connection = link.two._links[1]._connection
        deliver = connection._on_frame
        connection._on_frame = lambda frame: frames.append(deliver(frame))
        link.one.send(GROUP, [BEHIND])
        await until(lambda: bool(frames))
        assert link.inbox.messages == []


async def test_a_frame_that_keeps_arriving_is_reported_but_not_its_first_piece():
    async with backlogged() as link:
        await trickle(link, 1)
        assert link.progress == []
        await trickle(link, 2)
        assert link.progress == [1, 1]
        assert link.inbox.messages == []


async def test_bytes_that_a_dead_process_has_left_behind_are_no_sign_of_life():
    async with backlogged() as link:
        lost = []
        link.two.register(GROUP, link.inbox, on_lost=lost.append)
        await link.one.close()
        await until(lambda: lost == [1])
        await trickle(link, 3)
        assert link.progress == []
