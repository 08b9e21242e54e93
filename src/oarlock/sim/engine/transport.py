"""Carries messages between members over the simulated network.

Simulated members use `SimTransport` in place of `TcpTransport`. Messages are encoded by `oarlock.wire`, as on
a real connection. Encoding detects values that cannot be sent, and keeps members from sharing objects.

**Harsher than TCP.** Individual messages may be lost, reordered or duplicated, all of which Raft must
tolerate. Forwarded proposals (`Propose`) are never duplicated, because the protocol relies on TCP to deliver
them at most once.

**Connections.** Once a second, the transport sends a handshake request (a hello) to every peer. The peer
responds as on a real connection (`oarlock.transport.handshake`). The response tells a member whether it was
removed or has lost its data. The transport accepts messages from a process only if it accepted that process's
latest handshake. The transport sends no messages to a peer that rejected the latest handshake. When a peer's
process exits, its machine reports the exit, and the transport immediately repeats the handshake. If no new
process is listening, the transport reports the peer as lost.

**Slow links.** As on a real connection, small messages overtake a backlog, and a frame that is still arriving
is reported as progress (`oarlock.raft.backlog`).

**Snapshots** are fetched in chunks, so a slow or dead receiver delays nothing else.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable
from functools import cache, partial
from typing import Literal, NamedTuple

from oarlock.errors import SnapshotUnavailable, StorageError
from oarlock.host.addresses import parse_peer_url
from oarlock.raft.backlog import HEARTBEATS, overtake
from oarlock.raft.messages import Message, Propose
from oarlock.raft.types import Index, Member, NodeId
from oarlock.sim.engine.network import ENDED_PORT, ConnectionRefused, Handler, Host, Network, Reply
from oarlock.transport.base import BaseTransport
from oarlock.transport.dialing import BACKLOG_SHARE
from oarlock.transport.handshake import Handshaker
from oarlock.transport.inbound import PROGRESS_SHARE
from oarlock.transport.joining import STARTING, Ask
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, Join, JoinResponse, RejectionCode
from oarlock.wire.messages import decode_messages, encode_messages

PEER_PORT = "peer"
OVERTAKING_PORT = "overtaking"
BULK_PORT = "bulk"
JOIN_PORT = "join"
CHUNK_BYTES = 2048
"""Snapshot chunk size: small enough that a transfer takes a while and can be interrupted."""
_CHUNK_SECONDS = 2.0
"""Timeout for one chunk, after which the transfer is aborted."""
_HELLO_SECONDS = 1.0
_JOIN_SECONDS = 1.0
"""Timeout for a join request."""
_HEADER_BYTES = 40
_OnDelivered = Callable[[list[Message]], None]


class Frame(NamedTuple):
    """A packet between two simulated members: a handshake request or response, or a batch of messages."""

    kind: Literal["hello", "answer", "messages", "piece", "reset"]
    """A piece is part of a batch that is still arriving. As in TCP, a reset reports that messages arrived
    without a connection."""
    sender: NodeId
    number: int
    """Number of the sender's process."""
    receiver: NodeId
    answers: int = 0
    """In a handshake response, the number of the process that sent the request."""
    handshake: Hello | HelloAccepted | HelloRejected | None = None
    group: int = 0
    payload: bytes = b""


class _Fetch(NamedTuple):
    """A request for the next chunk of a snapshot. An empty response marks the end."""

    receiver: NodeId
    group: int
    snapshot: Index
    offset: int


class _FetchRejected(NamedTuple):
    """The rejection of a snapshot chunk request, with its reason."""

    why: str
    unavailable: bool = False
    """True if the sender does not have the requested snapshot. If False, the receiver may retry."""


def url_of(host: str) -> str:
    """Return the peer URL of a simulated machine."""
    return f"http://{host}:2380"


@cache
def host_at(url: str) -> str:
    """Return the simulated machine that a peer URL names."""
    return parse_peer_url(url).host


def asking(network: Network, host: str, seconds: float = _JOIN_SECONDS) -> Ask:
    """Return a function that sends join requests for a member that has no transport yet."""

    return lambda address, join: network.call(host, address.host, JOIN_PORT, join, seconds, resent=True)


class SimTransport(BaseTransport[str]):
    """The transport of one simulated member (implements `oarlock.runtime.ports.Transport`).

    Args:
        on_delivered: called with each batch of messages after the member has handled it, to check the
            member's state.
        chunk_bytes: snapshot chunk size.
        silence_max: the election timeout, as for `TcpTransport`.
    """

    def __init__(
        self,
        network: Network,
        host: Host,
        node_id: NodeId,
        on_delivered: _OnDelivered,
        *,
        cluster_id: int = 1,
        chunk_bytes: int = CHUNK_BYTES,
        silence_max: float = 1.0,
    ) -> None:
        super().__init__()
        self._network = network
        self._host = host
        self.node_id = node_id
        self.handshaker = Handshaker(
            cluster_id, node_id, self.was_removed, self.has_member_at, process_of=lambda peer: 0
        )
        self._on_delivered = on_delivered
        self._chunk_bytes = chunk_bytes
        self._silence_max = silence_max
        self._reverse_paths: set[NodeId] = set()
        """The peers that have dialed this member, so that messages to them can overtake."""
        self._callers: dict[NodeId, str] = {}
        """The hosts of connected peers, which get replies even if they are not known members."""
        self._present: dict[NodeId, int] = {}
        """For each peer, the serial number of the connected process, unless it is known to be dead."""
        self._accepted: dict[NodeId, int] = {}
        """For each peer, the serial number of the process whose handshake this member accepted."""
        self._rejecting: dict[NodeId, None] = {}
        """The peers whose latest handshake response counts as a rejection."""
        self._unlogged: dict[NodeId, int] = {}
        """For each peer, the latest process that supports renewing leases without a Raft log entry."""
        self.remembered = (0, 0)
        """The highest term and index that any peer has recorded for this member."""
        self._number = 0
        self._running = False
        self._hello_timer: asyncio.TimerHandle | None = None
        self.on_sent: Callable[[Iterable[Message]], None] | None = None
        """Observes outgoing messages, for the durability checker."""
        self._answer_joins: Callable[[Join], JoinResponse | HelloRejected] | None = None
        """Handles join requests, once the member has started."""

    # ---- The Transport interface

    async def start(self) -> None:
        self._running = True
        ports: dict[str, Handler] = {
            PEER_PORT: self._receive,
            OVERTAKING_PORT: self._receive,
            BULK_PORT: self._serve,
            ENDED_PORT: self._ended,
        }
        ports[JOIN_PORT] = lambda source, join, answer: answer(self._answer_join(join))
        self._number = self._host.listen(ports)
        self._send_hellos()

    async def close(self) -> None:
        if not self._running:
            return
        self._running = False
        if self._hello_timer is not None:
            self._hello_timer.cancel()
        for port in (PEER_PORT, OVERTAKING_PORT, BULK_PORT, JOIN_PORT, ENDED_PORT):
            self._host.ports.pop(port, None)
        self._unregister_all()
        self._network.ended(self._host.name)

    def set_members(self, group: int, members: Iterable[Member]) -> None:
        before = self._peers()
        self._members[group] = {
            member.id: tuple(map(host_at, member.peer_urls[:1]))
            for member in members
            if member.id != self.node_id
        }
        now = self._peers()
        for peer in before:
            if peer not in now:
                self._present.pop(peer, None)
        for peer in now:
            if peer not in before:
                self._send_hello(peer)
        self._drop_removed()

    def set_removed(self, group: int, removed: Iterable[NodeId]) -> None:
        super().set_removed(group, removed)
        self._drop_removed()

    def send(self, group: int, messages: Iterable[Message]) -> None:
        if self.on_sent is not None:
            messages = list(messages)
            self.on_sent(messages)
        known = self._members.get(group)
        if known is None or not self._running:
            return
        by_target: dict[NodeId, list[Message]] = {}
        for message in messages:
            if (message.to in known or message.to in self._callers) and message.to not in self._rejecting:
                by_target.setdefault(message.to, []).append(message)
        for target, batch in by_target.items():
            backlog = self._network.backlog(self._host.name, self._host_of(target), PEER_PORT)
            if target not in self._reverse_paths:
                batch = [each for each in batch if not isinstance(each, HEARTBEATS)]
            elif backlog > BACKLOG_SHARE * self._silence_max:
                ahead, batch = overtake(batch)
                self._send_messages(group, target, ahead, OVERTAKING_PORT)
            self._send_messages(group, target, batch, PEER_PORT)

    def peer_status(self) -> dict[NodeId, PeerStatus]:
        """Return which peers are connected, and their addresses."""
        found = {}
        for peer, host in self._peers().items():
            unlogged = self._unlogged.get(peer, 0) == self._present.get(peer)
            found[peer] = PeerStatus(
                peer in self._present, url_of(host), "", 0, 0, unlogged_renewals=unlogged
            )
        return found

    def probe(self, peer: NodeId) -> bool:
        """Return whether a peer's process is paused, while its host would acknowledge packets."""
        network, here, there = self._network, self._host.name, self._host_of(peer)
        if peer not in self._present or there not in network.hosts:
            return False
        host = network.hosts[there]
        is_paused = host.alive and host.process is not None and host.process.paused
        return is_paused and network.connected(here, there) and network.connected(there, here)

    def ask_founders(self, incarnation: int) -> None:
        """Repeat the handshake with all peers, to announce this member's data directory ID at bootstrap."""
        self.handshaker.announce_incarnation(incarnation)
        for peer in self._peers():
            self._send_hello(peer)

    def answer_joins(self, answer: Callable[[Join], JoinResponse | HelloRejected]) -> None:
        self._answer_joins = answer

    def _answer_join(self, join: Join) -> JoinResponse | HelloRejected:
        return STARTING if self._answer_joins is None else self._answer_joins(join)

    def disconnect(self, peer: NodeId) -> None:
        self._accepted.pop(peer, None)

    async def fetch_snapshot(
        self, group: int, source: NodeId, index: int, offset: int
    ) -> AsyncGenerator[bytes]:
        host = self._host_of(source)
        if not host:
            raise ConnectionError(f"member {source:x} has no known address")
        while True:
            if not self._running:
                raise ConnectionError("the transport is closed")
            request = _Fetch(self.node_id, group, index, offset)
            try:
                chunk = await self._network.call(
                    self._host.name, host, BULK_PORT, request, _CHUNK_SECONDS, resent=True
                )
            except (TimeoutError, ConnectionRefused) as error:
                raise ConnectionError(f"{host}: {error or 'no answer'}") from None
            if isinstance(chunk, _FetchRejected):
                error_type = SnapshotUnavailable if chunk.unavailable else ConnectionError
                raise error_type(f"member {source:x}: {chunk.why}")
            if not chunk:
                return
            offset += len(chunk)
            yield chunk

    # ---- Sending

    def _parse(self, url: str) -> str:
        return host_at(url)

    def _peers(self) -> dict[NodeId, str]:
        """Return the hosts of all members that this one exchanges messages with."""
        known = {peer: at[0] for members in self._members.values() for peer, at in members.items() if at}
        return dict(sorted((known | self._callers).items()))

    def _host_of(self, peer: NodeId) -> str:
        """Return a peer's host, or "" if it is not known."""
        if peer in self._callers:
            return self._callers[peer]
        hosts = next((members[peer] for members in self._members.values() if peer in members), ())
        return hosts[0] if hosts else ""

    def _send_messages(self, group: int, target: NodeId, batch: list[Message], port: str) -> None:
        if not batch:
            return
        frame = Frame(
            "messages", self.node_id, self._number, target, group=group, payload=encode_messages(batch)
        )
        may_double = not any(isinstance(message, Propose) for message in batch)
        self._send(self._host_of(target), frame, port, may_double=may_double)

    def _send(self, host: str, frame: Frame, port: str = PEER_PORT, *, may_double: bool = False) -> None:
        pieces = None
        if frame.kind == "messages" and frame.receiver in self._reverse_paths:
            pieces = (
                PROGRESS_SHARE * self._silence_max,
                Frame("piece", frame.sender, frame.number, frame.receiver),
            )
        if host in self._network.hosts and self._running:
            self._network.send(
                self._host.name,
                host,
                port,
                frame,
                size=_HEADER_BYTES + len(frame.payload),
                may_double=may_double,
                resent=frame.kind != "messages",
                refused=partial(self._refused, host, frame.receiver),
                pieces=pieces,
            )

    def _send_hello(self, peer: NodeId) -> None:
        hello = self.handshaker.hello(peer, (url_of(self._host.name),))
        frame = Frame("hello", self.node_id, self._number, peer, handshake=hello)
        self._send(self._host_of(peer), frame)

    def _send_hellos(self) -> None:
        for peer in self._peers():
            self._send_hello(peer)
        self._hello_timer = asyncio.get_running_loop().call_later(_HELLO_SECONDS, self._send_hellos)

    # ---- Receiving

    def _receive(self, source: str, frame: Frame, answer: Reply) -> None:
        sender = frame.sender
        if frame.kind == "reset":
            if frame.receiver == self.node_id and sender not in self._rejecting:
                self._send_hello(sender)
            return
        if frame.kind == "piece":
            is_running = self._accepted.get(sender) == self._present.get(sender) == frame.number
            if is_running:
                self._report_progress(sender)
            return
        if frame.kind == "answer":
            if (frame.receiver, frame.answers) == (self.node_id, self._number):
                self._answered(frame)
            return
        if frame.kind == "hello" and isinstance(frame.handshake, Hello):
            response = self.handshaker.answer(frame.handshake)
            # Respond under the ID that was dialed, which may belong to a previous member on this machine.
            self._send(source, Frame("answer", frame.receiver, self._number, sender, frame.number, response))
            if isinstance(response, HelloRejected):
                if frame.receiver == self.node_id:
                    self.disconnect(sender)
                return
            is_new = self._accepted.get(sender) != frame.number
            self._accepted[sender] = frame.number
            self._reverse_paths.add(sender)
        elif self._accepted.get(sender) != frame.number or frame.receiver != self.node_id:
            self._send(source, Frame("reset", frame.receiver, self._number, sender))
            return
        else:
            is_new = False
        self._callers[sender] = source
        if frame.number > self._present.get(sender, 0) or is_new:
            self._present[sender] = max(frame.number, self._present.get(sender, 0))
            self._send_hello(sender)  # the peer may not have been listening for our previous hello
        if frame.kind == "messages" and not self._has_removed(frame.group, sender):
            messages = [each for each in decode_messages(frame.payload) if each.to == self.node_id]
            self.handshaker.guard.observe(frame.group, messages)
            self._dispatch(frame.group, messages)
            self._on_delivered(messages)

    def _answered(self, frame: Frame) -> None:
        """Handle a peer's response to this member's handshake request."""
        peer, answer = frame.sender, frame.handshake
        if answer is None or isinstance(answer, Hello):
            return
        answer = self.handshaker.guard.review(peer, answer)
        self._rejecting[peer] = None
        if isinstance(answer, HelloAccepted):
            del self._rejecting[peer]
            self.remembered = max(self.remembered, (answer.seen_term, answer.seen_index))
            self._present[peer] = max(frame.number, self._present.get(peer, 0))
            if answer.unlogged_renewals:
                self._unlogged[peer] = frame.number
        elif answer.code == RejectionCode.REMOVED:
            self._rejected_as_removed(peer)
        else:
            self._lost(peer, frame.number)

    def _serve(self, source: str, request: _Fetch, answer: Reply) -> None:
        """Read a snapshot chunk for a peer, in a worker thread."""
        if request.receiver not in self._accepted:
            answer(_FetchRejected(f"member {request.receiver:x} is not accepted here"))
            return
        try:
            reader = self.open_transfer(request.group, request.snapshot, request.offset)
        except (SnapshotUnavailable, StorageError) as error:
            answer(_FetchRejected(f"the snapshot cannot be read: {error}", unavailable=True))
            return

        def was_read(reading: asyncio.Future[bytes]) -> None:
            reader.close()
            error = reading.exception()
            answer(
                reading.result() if error is None else _FetchRejected(f"the snapshot cannot be read: {error}")
            )

        loop = asyncio.get_running_loop()
        reading = loop.run_in_executor(None, reader.read, request.offset, self._chunk_bytes)
        reading.add_done_callback(was_read)

    def _ended(self, source: str, number: int, answer: Reply) -> None:
        """Handle a process exit notification by repeating the handshake: a new process may be running."""
        for peer, host in self._peers().items():
            if host == source and peer in self._present:
                self._send_hello(peer)

    def _refused(self, host: str, peer: NodeId, number: int) -> None:
        """Handle a refused connection to a peer. `number` identifies the peer's last process."""
        self._lost(peer, number)
        self.handshaker.guard.unreachable(peer)

    def _lost(self, peer: NodeId, number: int) -> None:
        """Handle the exit of a peer's process, unless a later process is already connected."""
        if 0 < self._present.get(peer, 0) <= number:
            del self._present[peer]
            self._callers.pop(peer, None)
            self.peer_stopped(peer)

    def _drop_removed(self) -> None:
        """Reset the connections of removed members, and forget them."""
        for node_id in self._removed_peers():
            host = self._callers.pop(node_id, "")
            self.disconnect(node_id)
            if self._present.pop(node_id, 0):
                self._send(host, Frame("reset", self.node_id, self._number, node_id))
