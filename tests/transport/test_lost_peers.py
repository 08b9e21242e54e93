"""Detecting that a peer's process is gone: reported at once, and never when it only might be."""

import asyncio
import errno
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from oarlock.host.connecting import connect_to_first
from oarlock.raft.messages import Propose
from oarlock.raft.types import Member
from oarlock.testing.transport_suite import GROUP, CallRecorder, Inbox, probe
from oarlock.transport import TcpTransport, dialing, outbound
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, encode_handshake
from tests.platforms import not_on_windows
from tests.polling import comes_true, until
from tests.transport.test_tcp import closing, member_of, started, status_with

PROGRAM = Path(__file__).with_name("peer_process.py")
NOBODY_LISTENS = f"[Errno {errno.ECONNREFUSED}]"
"""Part of the message for a connection that the other machine refuses."""
pauses_a_process = not_on_windows("it pauses a process with SIGSTOP")
NO_FAMILY = 99
"""A family of addresses that no machine supports."""


class PeerProcess:
    """Member 2 in its own process."""

    def __init__(self, process: asyncio.subprocess.Process, port: int) -> None:
        self.process = process
        self.port = port
        self.member = Member(2, "b", (f"http://127.0.0.1:{port}",))

    async def says(self, word: str) -> None:
        assert self.process.stdout is not None
        async with asyncio.timeout(60):
            while (line := await self.process.stdout.readline()).decode().strip() != word:
                assert line, "the process has ended"

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)


@asynccontextmanager
async def peer_process(of: TcpTransport) -> AsyncIterator[PeerProcess]:
    """Start member 2, and wait until it and `of` are connected in both directions."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, str(PROGRAM), "2", str(of.node_id), member_of(of).peer_urls[0]),
        stdout=asyncio.subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
    )
    try:
        assert process.stdout is not None
        async with asyncio.timeout(60):
            peer = PeerProcess(process, int(await process.stdout.readline()))
        of.set_members(GROUP, [peer.member])
        await status_with(of, 2, connected=True)
        await until(lambda: 2 in of._inbound._peers)
        yield peer
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()  # reads all output, which closes the pipe


@asynccontextmanager
async def one_with_calls() -> AsyncIterator[tuple[TcpTransport, CallRecorder]]:
    """Start member 1, and record the peers that it has lost."""
    one, lost = await started(1, 1), CallRecorder()
    one.register(GROUP, Inbox(), on_lost=lost)
    async with closing(one):
        yield one, lost


@pytest.fixture
def endless_back_off(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make back-offs so long that nothing happens after them during a test."""
    monkeypatch.setattr(outbound, "BACKOFF_SECONDS_MIN", 1000)
    monkeypatch.setattr(outbound, "BACKOFF_SECONDS_MAX", 1000)


@pytest.mark.processes
async def test_a_killed_process_is_reported_lost_at_once_and_only_once(endless_back_off: None) -> None:
    async with one_with_calls() as (one, lost), peer_process(one) as peer:
        assert one.has_connection(2)
        peer.process.kill()
        assert await lost.wait_for(1) == [2]
        await asyncio.sleep(0.3)
        assert lost.values == [2]
        assert not one.peer_status()[2].connected
        assert not one.has_connection(2)
        assert not one.has_connection(99)


@pytest.mark.processes
@pauses_a_process
async def test_suspended_process_is_not_lost_and_gets_its_queued_messages_when_it_resumes() -> None:
    """After SIGSTOP, the connections stay open, but the process does not read."""
    one, lost = await started(1, 1, queue_bytes_max=1 << 20), CallRecorder()
    one.register(GROUP, Inbox(), on_lost=lost)
    async with closing(one), peer_process(one) as peer:
        one.send(GROUP, [probe(1, 2, 1)])
        await peer.says("1")
        peer.signal(signal.SIGSTOP)
        block = bytes(100_000)
        while one.peer_status()[2].dropped < 100:
            one.send(GROUP, [Propose(1, 1, 2, 2, (block,))])
            assert one.peer_status()[2].queued_bytes <= 1 << 20
            await asyncio.sleep(0)
        assert one._links[2]._connection is not None
        assert one._links[2]._connection.buffered_bytes < 3 * dialing.SOCKET_BUFFER_BYTES
        peer.signal(signal.SIGCONT)
        await until(lambda: not one.peer_status()[2].queued_bytes)
        one.send(GROUP, [probe(1, 2, 3)])
        await peer.says("3")
        assert lost.values == []


@pytest.mark.processes
async def test_process_that_returns_at_another_address_can_be_lost_again() -> None:
    async with one_with_calls() as (one, lost):
        for count in (1, 2):
            async with peer_process(one) as peer:
                peer.process.kill()
                await lost.wait_for(count)
        assert lost.values == [2, 2]


async def test_peer_whose_name_has_two_addresses_is_lost_when_it_is_gone() -> None:
    """localhost is ::1 and 127.0.0.1, and event loops report both refusals in one text."""
    async with one_with_calls() as (one, lost):
        two = await started(1, 2)
        port = two.listening[0][1]
        one.set_members(GROUP, [Member(2, "b", (f"http://localhost:{port}",))])
        await status_with(one, 2, connected=True)
        await two.close()
        assert await lost.wait_for(1) == [2]


@pytest.mark.slow
async def test_peer_with_two_urls_is_lost_only_when_both_refuse() -> None:
    async with one_with_calls() as (one, lost):
        first, second = await started(1, 2), await started(1, 2)
        one.set_members(GROUP, [Member(2, "b", member_of(first).peer_urls + member_of(second).peer_urls)])
        await status_with(one, 2, connected=True)
        await first.close()
        await status_with(one, 2, connected=True, address=member_of(second).peer_urls[0])
        assert lost.values == []
        await second.close()
        assert await lost.wait_for(1) == [2]


@pytest.mark.slow
async def test_peer_that_was_only_connected_to_us_can_be_lost() -> None:
    """The peer's own connection shows that its process was running, even if we could not reach it."""
    async with one_with_calls() as (one, lost):
        two = await started(1, 2)
        stranger = await started(9, 9)  # another cluster listens at the address of member 2
        async with closing(stranger):
            one.set_members(GROUP, [Member(2, "b", member_of(stranger).peer_urls)])
            two.set_members(GROUP, [member_of(one)])
            await status_with(two, 1, connected=True)
        await until(lambda: NOBODY_LISTENS in one.peer_status()[2].last_error)
        assert lost.values == [], "the peer is still connected to us"
        await two.close()
        assert await lost.wait_for(1) == [2]


class Listener:
    """Listens at member 2's address, and treats each connection as the test demands."""

    def __init__(self) -> None:
        self.accepted = 0
        self.answers: Callable[[int], bytes | None] = lambda number: encode_handshake(HelloAccepted(1))
        """Returns the answer to connection number n; None closes it without an answer."""
        self.hangs_up = False
        """Whether to close connections after the answer."""
        self._writers: list[asyncio.StreamWriter] = []
        self._server: asyncio.Server

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)

    @property
    def member(self) -> Member:
        return Member(2, "b", (f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}",))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.accepted += 1
        self._writers.append(writer)
        answer = self.answers(self.accepted)
        if answer is None:
            writer.transport.abort()
        else:
            await reader.read(1)
            writer.write(answer)
            if self.hangs_up:
                writer.close()

    def cut(self) -> None:
        for writer in self._writers:
            writer.transport.abort()

    def deafen(self) -> None:
        """Refuse new connections."""
        self._server.close()

    async def stop(self) -> None:
        self.deafen()
        self.cut()
        await asyncio.gather(*(writer.wait_closed() for writer in self._writers), return_exceptions=True)


@asynccontextmanager
async def listener() -> AsyncIterator[Listener]:
    here = Listener()
    await here.start()
    try:
        yield here
    finally:
        await here.stop()


@pytest.mark.slow
async def test_peer_that_reconnects_after_a_cut_is_not_lost() -> None:
    async with one_with_calls() as (one, lost), listener() as there:
        one.set_members(GROUP, [there.member])
        for count in (1, 2, 3):
            await status_with(one, 2, connected=True)
            there.cut()
            await until(lambda count=count: there.accepted > count)  # type: ignore[misc]
        assert lost.values == []


@pytest.mark.slow
async def test_process_that_still_accepts_connections_while_it_ends_is_lost() -> None:
    async with one_with_calls() as (one, lost), listener() as there:
        one.set_members(GROUP, [there.member])
        await status_with(one, 2, connected=True)

        def answer(number: int) -> None:
            if number == 3:
                there.deafen()

        there.answers = answer
        there.cut()
        assert await lost.wait_for(1) == [2]
        assert there.accepted == 3


@pytest.mark.slow
async def test_second_connection_that_ends_later_is_not_a_second_loss() -> None:
    """An ending process closes its connection to us and ours to it, in either order."""
    async with one_with_calls() as (one, lost), listener() as there:
        one.set_members(GROUP, [there.member])
        await status_with(one, 2, connected=True)
        reader, writer = await asyncio.open_connection(*one.listening[0])
        writer.write(encode_handshake(Hello(1, 1, 1, 2, 1, overtaking=True)))
        await reader.read(1)
        there.deafen()
        there.cut()
        assert await lost.wait_for(1) == [2]
        writer.transport.abort()
        await until(lambda: not one._inbound._peers)
        await asyncio.sleep(0.05)
        assert lost.values == [2]


@pytest.mark.slow
@pytest.mark.parametrize("answer", [encode_handshake(HelloRejected("no")), b""], ids=["refusal", "silence"])
async def test_peer_that_refuses_or_keeps_silent_is_not_lost(
    answer: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds even if the port is closed a moment later, because the probe is over."""
    async with one_with_calls() as (one, lost), listener() as there:
        one.set_members(GROUP, [there.member])
        await status_with(one, 2, connected=True)
        monkeypatch.setattr(dialing, "HANDSHAKE_SECONDS_MAX", 0.05)
        there.answers = lambda number: answer
        there.cut()
        await until(lambda: there.accepted >= 2)
        await until(lambda: not one._links[2]._probes)
        there.deafen()
        await until(lambda: NOBODY_LISTENS in one.peer_status()[2].last_error)
        assert lost.values == []


@pytest.mark.slow
async def test_peer_that_keeps_cutting_accepted_connections_is_not_probed_for_ever(
    endless_back_off: None,
) -> None:
    async with one_with_calls() as (one, lost), listener() as there:
        one.set_members(GROUP, [there.member])
        await status_with(one, 2, connected=True)
        there.answers = lambda number: None
        there.cut()
        await until(lambda: there.accepted > outbound.PROBES_MAX)
        await asyncio.sleep(0.2)
        assert there.accepted == 1 + outbound.PROBES_MAX, "the usual back-off follows"
        assert lost.values == []


@pytest.mark.slow
async def test_peer_that_keeps_hanging_up_after_its_welcome_is_dialed_with_pauses(
    endless_back_off: None,
) -> None:
    """Two servers with the same ID cause this: each new connection of one ends that of the other."""
    async with one_with_calls() as (one, lost), listener() as there:
        there.hangs_up = True
        one.set_members(GROUP, [there.member])
        await until(lambda: there.accepted > outbound.PROBES_MAX)
        await asyncio.sleep(0.2)
        assert there.accepted == 1 + outbound.PROBES_MAX, "the usual back-off follows"
        assert lost.values == []


@pytest.mark.slow
async def test_peer_that_was_never_connected_is_not_lost() -> None:
    async with one_with_calls() as (one, lost), listener() as there:
        there.deafen()
        one.set_members(GROUP, [Member(2, "b", ("http://127.0.0.1:1",))])
        await until(lambda: bool(one.peer_status()[2].last_error))
        await asyncio.sleep(0.1)
        assert lost.values == []


REFUSES, SILENT, UNUSABLE = "refuses", "silent", "unusable"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("addresses", "refused"),
    [
        ([REFUSES], True),
        ([REFUSES, REFUSES], True),
        ([UNUSABLE, REFUSES], True),
        ([REFUSES, UNUSABLE], True),
        ([REFUSES, SILENT], False),
        ([UNUSABLE, UNUSABLE], False),
        ([SILENT], False),
    ],
)
async def test_a_name_is_refused_if_all_its_usable_addresses_refuse(
    addresses: list[str], refused: bool, refusing_port: int
) -> None:
    """The network to a silent address may be cut. Without IPv6, a machine cannot use some addresses."""
    with socket.socket() as silent, socket.socket() as first:
        silent.bind(("127.0.0.1", 0))
        silent.listen(0)
        first.connect(silent.getsockname())  # it takes the only place
        known = {
            REFUSES: (socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", refusing_port)),
            SILENT: (socket.AF_INET, socket.SOCK_STREAM, 0, "", silent.getsockname()),
            UNUSABLE: (NO_FAMILY, socket.SOCK_STREAM, 0, "", ()),
        }
        with pytest.raises(OSError, match=r"\[(Errno|WinError)") as raised:
            await connect_to_first([known[each] for each in addresses], 0.2)
    assert isinstance(raised.value, ConnectionRefusedError) == refused
    assert ("no answer within 0.2 s" in str(raised.value)) == (SILENT in addresses)


@pytest.mark.processes
@pytest.mark.parametrize("megabytes", [0, 40], ids=["idle", "with full buffers"])
@pauses_a_process
async def test_probes_tell_a_paused_process_from_a_running_and_a_dead_one(megabytes: int) -> None:
    async def keeps_reporting(is_paused: bool, times: int) -> None:
        for _ in range(times):
            await asyncio.sleep(0.1)
            assert one.probe(2) is is_paused

    async with one_with_calls() as (one, _), peer_process(one) as peer:
        await comes_true(lambda: keeps_reporting(False, 3))
        peer.signal(signal.SIGSTOP)
        for number in range(megabytes):
            one.send(GROUP, [Propose(term=1, sender=1, to=2, batch=number, commands=(bytes(1 << 20),))])
        await comes_true(lambda: keeps_reporting(True, 10))
        peer.process.kill()
        await comes_true(lambda: keeps_reporting(False, 3))


@pytest.mark.processes
@pauses_a_process
async def test_a_connection_ends_if_only_a_kernel_or_a_proxy_acknowledges_it() -> None:
    async with one_with_calls() as (one, _), peer_process(one) as peer:
        link = one._links[2]
        assert not any(link.drop_if_silent(-received) for received in range(3 * dialing.SILENT_CHECKS_MAX))
        peer.signal(signal.SIGSTOP)
        for _ in range(dialing.SILENT_CHECKS_MAX + 2):
            one._silence_timer.cancel()
            one._drop_silent_peers()
        await status_with(one, 2, connected=False)
        assert not link.status.has_exited
        peer.process.kill()
        await until(lambda: link.status.has_exited)
