"""Implement `Transport` over TCP, with or without TLS.

Every member listens, and dials every other member: A's messages to B travel on the connection that A dialed.
While that connection has a backlog, small messages overtake it on the connection that B dialed. `outbound`
sends messages to one peer on a connection from `dialing`, `inbound` handles all accepted connections, and
`snapshot_transfer` transfers snapshots.
"""

import asyncio
import errno
import ssl
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from random import Random

from oarlock.errors import UsageError
from oarlock.host.addresses import Address, format_host, parse_peer_url
from oarlock.host.forks import keep_from_children
from oarlock.host.listening import Port, open_port
from oarlock.host.malloc_tuning import raise_mmap_threshold
from oarlock.host.sockets import describe_errno
from oarlock.raft.backlog import HEARTBEATS, overtake
from oarlock.raft.messages import AppendEntries, Message
from oarlock.raft.types import Member, NodeId
from oarlock.tls import Acceptor, stop_listening
from oarlock.tls.secret import SecretContext
from oarlock.transport.base import BaseTransport
from oarlock.transport.dialing import HANDSHAKE_SECONDS_MAX, SILENCE_CHECK_SECONDS
from oarlock.transport.handshake import Handshaker
from oarlock.transport.inbound import InboundHandler, messages_in
from oarlock.transport.joining import STARTING
from oarlock.transport.outbound import Link, LinkSettings
from oarlock.transport.snapshot_transfer import fetch
from oarlock.transport.status import PeerStatus
from oarlock.wire.framing import FRAME_BYTES_MAX, Frame, FrameKind, encode_frame
from oarlock.wire.handshake import (
    HELLO_URL_BYTES_MAX,
    Fetch,
    HelloRejected,
    Join,
    JoinResponse,
    RejectionCode,
    encode_handshake,
)
from oarlock.wire.messages import encode_messages

QUEUE_BYTES_MAX = 64 << 20
"""Size limit of each peer's send queue, which bounds memory use. The queue must be able to hold the largest
frame."""
PEER_URLS_MAX = 8
"""Maximum number of URLs accepted from a peer that is not a known member, and so is untrusted."""
_STUCK_TIMEOUTS = 4
"""Messages only overtake a backlog that has moved within this many election timeouts."""


_Addresses = tuple[Address, ...]


class TcpTransport(BaseTransport[Address]):
    """Exchanges messages and snapshots with other members over TCP.

    Implements `oarlock.runtime.ports.Transport`.

    Args:
        cluster_id: only members of the same cluster can connect.
        node_id: the ID of this member.
        listen: hosts and ports to listen on. The URLs that peers use, `Member.peer_urls`, may differ from the
            listen addresses, for example if this member is in a container.
        ssl_server: TLS context for connections from peers at `listen`; None means plain TCP.
        listen_plain: hosts and ports that accept plain TCP even with `ssl_server`, while a cluster migrates
            to TLS.
        ssl_client: TLS context for connections to peers with https URLs.
        random: source of jitter for the reconnection backoff.
        queue_bytes_max: limit in bytes for each peer's send queue.
        silence_max: seconds after which a connection is replaced if the peer's host acknowledges nothing.
        on_round_trip: called for each peer every few seconds, with its ID and its round-trip time in seconds.
    """

    def __init__(
        self,
        cluster_id: int,
        node_id: NodeId,
        *,
        listen: Sequence[tuple[str, int]],
        random: Random,
        listen_plain: Sequence[tuple[str, int]] = (),
        ssl_server: ssl.SSLContext | None = None,
        ssl_client: ssl.SSLContext | None = None,
        queue_bytes_max: int = QUEUE_BYTES_MAX,
        silence_max: float = 1.0,
        on_round_trip: Callable[[NodeId, float], None] = lambda _peer, _seconds: None,
    ) -> None:
        super().__init__()
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._listen = [(*place, ssl_server) for place in listen] + [(*place, None) for place in listen_plain]
        self._ssl_client = ssl_client
        self._on_round_trip = on_round_trip
        self._own_urls: tuple[str, ...] = ()
        """This member's peer URLs, announced in each `Hello`."""
        self._inbound_peers: dict[NodeId, _Addresses] = {}
        """The peers that have connected to this member, and the addresses that they announced.

        A peer that has connected gets replies even if its ID or address is missing from this member's
        configuration. A member with an outdated configuration can therefore still catch up.
        """
        self._links: dict[NodeId, Link] = {}
        self._closing: dict[asyncio.Task[None], None] = {}
        """Tasks that close links that are no longer needed."""
        self._fetches: dict[asyncio.StreamWriter, None] = {}
        self._answer_joins: Callable[[Join], JoinResponse | HelloRejected] | None = None
        self.handshaker = Handshaker(
            cluster_id, node_id, self.was_removed, self.has_member_at, self._process_of
        )
        self._link_settings = LinkSettings(
            self.handshaker, lambda: self._own_urls, ssl_client, random, queue_bytes_max, silence_max
        )
        self._inbound = InboundHandler(self, silence_max)
        self._servers: list[Port] = []
        self._acceptors: list[Acceptor] = []
        self._silence_timer: asyncio.TimerHandle | None = None
        self._running = False
        self._closed = False

    def _process_of(self, peer: NodeId) -> int:
        return self._links[peer].process if peer in self._links else 0

    @property
    def cluster_id(self) -> int:
        return self._cluster_id

    @property
    def node_id(self) -> NodeId:
        return self._node_id

    @property
    def listening(self) -> list[tuple[str, int]]:
        """The actual hosts and ports, including the ports that the system chose for port 0."""
        return [
            (name[0], name[1])
            for server in self._servers
            for socket in server.sockets
            if isinstance(name := socket.getsockname(), tuple)
        ]

    def peer_status(self) -> dict[NodeId, PeerStatus]:
        """Return the status of the connection to each peer, by ID."""
        return {node_id: self._status(node_id) for node_id in sorted(self._links)}

    def has_connection(self, peer: NodeId) -> bool:
        """Return a peer's `PeerStatus.connected`, without the cost of building every peer's status."""
        return peer in self._links and self._links[peer].is_connected

    def _status(self, node_id: NodeId) -> PeerStatus:
        status = self._links[node_id].status._replace(
            received_bytes=self._inbound.received[node_id], receive_failures=self._inbound.failures[node_id]
        )
        sending = self._inbound.sending_to(node_id)
        if sending is None:
            return status
        return status._replace(snapshot_sent=sending.sent, snapshot_size=sending.size)

    def probe(self, peer: NodeId) -> bool:
        """Ping a peer, and return whether the previous ping has shown that its process is paused.

        The kernel of a paused process acknowledges a ping, but the process does not answer it.
        """
        return peer in self._links and self._links[peer].probe()

    def unregister(self, group: int) -> None:
        known = group in self._members
        super().unregister(group)
        if known:
            self._update_links()

    def answer_joins(self, answer: Callable[[Join], JoinResponse | HelloRejected]) -> None:
        """Set the handler for join requests: see `oarlock.transport.joining`."""
        self._answer_joins = answer

    def ask_founders(self, incarnation: int) -> None:
        """Announce this data directory ID (`incarnation`) in all future handshakes; pass 0 to stop."""
        self.handshaker.announce_incarnation(incarnation)

    def disconnect(self, peer: NodeId) -> None:
        """Close a peer's inbound connections, which forces a new handshake."""
        self._inbound.drop(peer)

    def set_members(self, group: int, members: Iterable[Member]) -> None:
        """Set the members of a group.

        The outbound connection to a non-member is closed, unless that peer has an inbound connection to this
        member.

        If the list gives peer URLs for this member, they are announced in each handshake.

        Raises:
            UsageError: a peer URL is invalid, or is https without certificates. Nothing was changed.
        """
        members = list(members)
        self._members[group] = {
            member.id: tuple(self._parse(url) for url in member.peer_urls)
            for member in members
            if member.id != self._node_id
        }
        own = next((member for member in members if member.id == self._node_id), None)
        if own is not None and 0 < len("".join(own.peer_urls).encode()) <= HELLO_URL_BYTES_MAX:
            self._own_urls = own.peer_urls
        self._update_links()
        for member in members:
            if member.name and member.id in self._links:
                self._links[member.id].name = member.label
        self._drop_removed()

    def set_removed(self, group: int, removed: Iterable[NodeId]) -> None:
        """Reject these removed members from now on, unless they still belong to another Raft group."""
        super().set_removed(group, removed)
        self._drop_removed()

    async def fetch_snapshot(
        self, group: int, source: NodeId, index: int, offset: int
    ) -> AsyncGenerator[bytes]:
        """Yield the bytes of another member's snapshot: see `oarlock.runtime.ports.Transport`."""
        hello = self.handshaker.hello(source, self._own_urls)
        addresses = self._addresses(source, self._members.get(group, {}))
        if not addresses or not self._running:
            raise ConnectionError(f"no connection to member {source:x}")
        begun = False
        for address in addresses:
            bytes_ = fetch(address, self._ssl_client, Fetch(hello, group, index, offset), self._fetching)
            try:
                async with aclosing(bytes_):
                    async for chunk in bytes_:
                        begun = True
                        yield chunk
                return
            except OSError:
                if begun or address == addresses[-1]:
                    raise

    def _fetching(self, writer: asyncio.StreamWriter) -> None:
        """Register a connection of `fetch_snapshot`, so that `close` can abort it."""
        self._fetches = {old: None for old in self._fetches if not old.is_closing()}
        self._fetches[writer] = None
        if self._closed:
            writer.transport.abort()

    def send(self, group: int, messages: Iterable[Message]) -> None:
        """Send each message to its receiver; drop it if the receiver is unknown, disconnected or too slow."""
        by_peer: dict[NodeId, list[Message]] = {}
        for message in messages:
            by_peer.setdefault(message.to, []).append(message)
        if (known := self._members.get(group)) is None:
            return
        for node_id, batch in by_peer.items():
            link = self._links.get(node_id)
            if link is None or (node_id not in known and node_id not in self._inbound_peers):
                continue
            if link.accepts:
                self._send(link, group, self._overtake(node_id, link, group, batch))
            else:
                link.dropped(len(batch))

    def _overtake(self, peer: NodeId, link: Link, group: int, batch: list[Message]) -> list[Message]:
        """Send the messages that may overtake a backlog to the peer, and return the others."""
        reverse = self._inbound.reverse_path(peer, link.process)
        if reverse is None:
            return [each for each in batch if not isinstance(each, HEARTBEATS)]
        if not link.has_backlog:
            return batch
        ahead, in_order = overtake(batch)
        if ahead and not reverse.send(group, ahead):
            link.dropped(len(ahead))
        return in_order

    def _send(self, link: Link, group: int, batch: list[Message]) -> None:
        if not batch:
            return
        if not _has_several_with_entries(batch) and len(payload := encode_messages(batch)) <= FRAME_BYTES_MAX:
            link.send(encode_frame(FrameKind.MESSAGES, group, payload), len(batch))
        elif len(batch) > 1:
            for message in batch:
                self._send(link, group, [message])
        else:
            link.dropped(1)

    async def start(self) -> None:
        """Listen, and start to dial the peers.

        Raises:
            UsageError: a listen address is in use, not local, or not permitted.
        """
        raise_mmap_threshold()
        for host, port, context in self._listen:
            accept: Callable[[], asyncio.Protocol] = self._inbound.accept
            if context is not None:
                code = RejectionCode.SECRET if isinstance(context, SecretContext) else RejectionCode.OTHER
                refusal = partial(_rejection, code)
                accept = acceptor = Acceptor(context, accept, HANDSHAKE_SECONDS_MAX, refusal)
                self._acceptors.append(acceptor)
            try:
                server = await open_port(accept, host, port, backlog=128)
            except OSError as error:
                await self._stop_listening()
                raise UsageError(
                    f"cannot listen for peers on {format_host(host)}:{port}: {listen_problem(error)}"
                ) from None
            self._servers.append(server)
            for socket in server.sockets:
                keep_from_children(socket)
        self._running = True
        self._update_links()
        self._drop_silent_peers()

    def _drop_silent_peers(self) -> None:
        for peer, link in self._links.items():
            if link.drop_if_silent(self._inbound.received[peer]):
                self._inbound.drop(peer)
        seconds = max(SILENCE_CHECK_SECONDS, self._link_settings.silence_max)
        self._silence_timer = asyncio.get_running_loop().call_later(seconds, self._drop_silent_peers)

    async def close(self) -> None:
        """Close every connection and stop listening. Idempotent."""
        if self._closed:
            return
        self._closed = True
        self._running = False
        if self._silence_timer is not None:
            self._silence_timer.cancel()
        self._unregister_all()
        self._update_links()
        for writer in self._fetches:
            writer.transport.abort()
        while self._closing:
            await asyncio.wait(list(self._closing))
        await asyncio.gather(*(writer.wait_closed() for writer in self._fetches), return_exceptions=True)
        await self._stop_listening()

    # ---- Called by inbound connections

    def heard_from(self, sender: NodeId, urls: tuple[str, ...]) -> None:
        """Handle a connection from a peer: the peer is up, so it can be dialed."""
        try:
            addresses = tuple(map(self._parse, urls[:PEER_URLS_MAX]))
        except UsageError:
            addresses = ()  # treat unusable URLs as none
        if addresses:
            self._inbound_peers[sender] = addresses
            self._update_links()
        if (link := self._links.get(sender)) is not None:
            link.heard_from()

    def receiving_from(self, sender: NodeId) -> None:
        """Report that a peer's frame is still arriving."""
        # A kernel goes on sending what a killed process has written, which must not delay an election.
        if (link := self._links.get(sender)) is not None and link.present:
            link.receiving()
            self._report_progress(sender)

    def lost(self, sender: NodeId, by_us: bool) -> None:
        """Handle the loss of a peer's inbound connection."""
        if self._inbound_peers.pop(sender, None) is not None:
            self._update_links()
        link = self._links.get(sender)
        if link is None:
            self._inbound.forget(sender)
        elif not by_us:
            link.inbound_lost()

    def answer_join(self, join: Join) -> JoinResponse | HelloRejected:
        return STARTING if self._answer_joins is None else self._answer_joins(join)

    def deliver(self, group: int, messages: list[Message]) -> None:
        """Deliver validated messages from one peer."""
        if messages and not self._has_removed(group, messages[0].sender):
            self.handshaker.guard.observe(group, messages)
            self._dispatch(group, messages)

    def _overtaken(self, peer: NodeId, frame: Frame) -> None:
        """Deliver the messages that a peer has sent in the reverse direction. Raises `WireError`."""
        messages = messages_in(frame, peer, self._node_id)
        link = self._links.get(peer)
        usual = None if link is None else self._inbound.reverse_path(peer, link.process)
        if usual is None:
            return  # this member has not accepted that process's own handshake
        # A leader whose entries are stuck for good, for example in a proxy, has to be replaced.
        silence = asyncio.get_running_loop().time() - usual.received_at
        if silence < _STUCK_TIMEOUTS * self._link_settings.silence_max:
            self.deliver(frame.group, messages)

    def _drop_removed(self) -> None:
        for node_id in self._removed_peers():
            self._inbound.drop(node_id)
            if self._inbound_peers.pop(node_id, None) is not None:
                self._update_links()

    def _connection_changed(self, peer: NodeId, connected: bool, problem: str) -> None:
        for observer in self.connection_observers:
            observer(peer, connected, problem)

    def _parse(self, url: str) -> Address:
        address = parse_peer_url(url)
        if address.tls and self._ssl_client is None:
            raise UsageError(f"peer URL {url!r}: https needs peer certificates, and none are configured")
        return address

    def _addresses(self, node_id: NodeId, members: Mapping[NodeId, _Addresses]) -> _Addresses:
        """Return a peer's configured addresses, followed by any other addresses that the peer announced."""
        known = members.get(node_id, ())
        return known + tuple(each for each in self._inbound_peers.get(node_id, ()) if each not in known)

    def _update_links(self) -> None:
        """Open and close outbound connections to match the members of the Raft groups."""
        wanted: dict[NodeId, _Addresses] = {}
        if self._running:
            wanted.update(self._inbound_peers)
            for members in self._members.values():
                wanted.update({node_id: self._addresses(node_id, members) for node_id in members})
        for node_id in [node_id for node_id in self._links if node_id not in wanted]:
            task = asyncio.get_running_loop().create_task(self._links.pop(node_id).close())
            self._closing[task] = None
            task.add_done_callback(self._closing.pop)
        for node_id, addresses in wanted.items():
            if node_id not in self._links:
                self._links[node_id] = Link(
                    node_id,
                    self._link_settings,
                    on_lost=partial(self.peer_stopped, node_id),
                    on_removed=partial(self._rejected_as_removed, node_id),
                    on_connection=partial(self._connection_changed, node_id),
                    on_round_trip=partial(self._on_round_trip, node_id),
                    on_frame=partial(self._overtaken, node_id),
                )
            self._links[node_id].set_addresses(addresses)

    async def _stop_listening(self) -> None:
        servers, self._servers = self._servers, []
        await stop_listening(servers)
        for acceptor in self._acceptors:
            await acceptor.close()
        self._inbound.close()
        await self._inbound.wait_closed()
        for server in servers:
            await server.wait_closed()


def _rejection(code: RejectionCode, why: str) -> bytes:
    return encode_handshake(HelloRejected(why, code))


def listen_problem(error: OSError) -> str:
    """Describe a bind error without asyncio's text, which repeats the address."""
    if error.errno == errno.EADDRINUSE:
        return "the port is in use by another process"
    return describe_errno(error.errno) if error.errno and error.errno > 0 else str(error)


def _has_several_with_entries(batch: list[Message]) -> bool:
    """Whether several messages carry entries. One frame for all would need twice their size in memory."""
    return (
        len(batch) > 1 and sum(isinstance(each, AppendEntries) and bool(each.entries) for each in batch) > 1
    )
