"""Send messages to one peer, reconnecting whenever the connection is lost.

States of a link::

    disconnected ──dial──▶ connecting ──HelloAccepted──▶ connected
         ▲                     │                             │
         └────────────────the connection fails───────────────┘

Messages go into a bounded queue while the link is *connecting* or *connected*. While the link is
*disconnected*, it backs off and drops messages, which would be stale by the time the peer is reachable again.
Raft retransmits what is needed. The peer dials its own connection for replies, and only
sends on this one to overtake a backlog.

**Detecting that a peer's process has exited.** A closed connection proves little, because the network may
have dropped it. Once a process has exited, however, its host refuses new connections immediately. After
losing a connection, the link therefore redials without backoff. If all of the peer's addresses refuse the
connection, the peer's process has exited, and an election need not wait for a timeout. Any other result of
the redial is inconclusive.
"""

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import NamedTuple

from oarlock.errors import WireError
from oarlock.host.addresses import Address
from oarlock.host.lookups import LookupHangs
from oarlock.transport.dialing import (
    SOCKET_BUFFER_BYTES,
    HandshakeRejected,
    OutboundConnection,
    explained,
    is_secret_mismatch,
)
from oarlock.transport.handshake import Handshaker
from oarlock.transport.status import PeerStatus
from oarlock.wire.framing import Frame
from oarlock.wire.handshake import HelloRejected, RejectionCode

_log = logging.getLogger(__name__)

BACKOFF_SECONDS_MIN = 0.05
BACKOFF_SECONDS_MAX = 1.0
"""The maximum backoff, which bounds the time to reconnect to a restarted peer. If the peer connects to this
member first, this member reconnects immediately."""
PROBES_MAX = 5
"""Number of immediate redials after a lost connection.

One redial is not enough: an exiting process closes its sockets one by one, so its host may accept the first
probe and then reset it.
"""
PROBE_SECONDS_MIN = 0.002
CLOSING_SECONDS_MAX = 0.5
"""Timeout for flushing the last messages on close."""


class LinkSettings(NamedTuple):
    """The settings that all outbound connections of a member share: see `TcpTransport`."""

    handshaker: Handshaker
    """Builds the `Hello` of each connection, and reviews the peer's reply."""
    own_urls: Callable[[], tuple[str, ...]]
    """Returns the URLs at which peers can reach this member."""
    ssl_client: ssl.SSLContext | None
    random: Random
    queue_bytes_max: int
    """Size limit of the send queue. An empty queue accepts a single frame of any size."""
    silence_max: float


class Link:
    """The outbound connection to one peer, with automatic reconnection and a send queue.

    Args:
        on_lost: called when the peer's process is found to have exited.
        on_removed: called when the peer rejects this member as removed from the cluster.
        on_connection: called with True and "" on connect, and with False and the reason on disconnect.
        on_round_trip: called every few seconds with the round-trip time in seconds.
        on_frame: called with each frame of messages that the peer sends back. It may raise `WireError`.
            `TcpTransport._update_links` passes all five callbacks.

    Attributes:
        name: the peer's name in log messages, or its ID until the name is known.
    """

    def __init__(
        self,
        peer: int,
        settings: LinkSettings,
        *,
        on_lost: Callable[[], None],
        on_removed: Callable[[], None],
        on_connection: Callable[[bool, str], None],
        on_round_trip: Callable[[float], None],
        on_frame: Callable[[Frame], None],
    ) -> None:
        self._peer = peer
        self._settings = settings
        self._queue_bytes_max = settings.queue_bytes_max
        self.name = f"{peer:x}"
        self._addresses: tuple[Address, ...] = ()
        self._address: Address | None = None
        self._queue: deque[tuple[bytes, int]] = deque()
        """The queued frames, each with the number of messages that it contains."""
        self._queued_bytes = 0
        self._sent_bytes = 0
        self._dropped = 0
        self._last_error = ""
        self._secrets_differ = False
        self._has_exited = False
        self._on_lost = on_lost
        self._on_removed = on_removed
        self._on_connection = on_connection
        self._on_round_trip = on_round_trip
        self._on_frame = on_frame
        self.present = False
        """Whether the peer is presumed to be running: it has been connected, and no exit was detected."""
        self._probes = 0
        """Remaining immediate redials that probe whether the peer's process has exited."""
        self._short_lived = 0
        """Number of consecutive connections that ended right after they were made."""
        self._connection: OutboundConnection | None = None
        self._connected_at = 0.0
        self._connecting = False
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    @property
    def accepts(self) -> bool:
        """Whether messages can be queued. Callers can drop messages early, without encoding them."""
        return self._connection is not None or self._connecting

    @property
    def is_connected(self) -> bool:
        return self._connection is not None

    @property
    def has_backlog(self) -> bool:
        """Whether a message that is sent now would be late, because it would wait behind others."""
        return self._connection is not None and self._connection.has_backlog

    @property
    def process(self) -> int:
        """The number of the connected process, or 0: see `Hello.process`."""
        connection = self._connection
        return 0 if connection is None or connection.closing else connection.accepted.result().process

    @property
    def status(self) -> PeerStatus:
        connection = self._connection
        return PeerStatus(
            self.is_connected,
            str(self._address or next(iter(self._addresses), "")),
            self._last_error,
            self._dropped,
            self._queued_bytes,
            self._loop.time() - self._connected_at if connection is not None else 0.0,
            sent_bytes=self._sent_bytes,
            unlogged_renewals=connection is not None and connection.accepted.result().unlogged_renewals,
            secrets_differ=self._secrets_differ,
            has_exited=self._has_exited,
        )

    def set_addresses(self, addresses: tuple[Address, ...]) -> None:
        """Update the peer's addresses. A connection to any other address is closed and replaced."""
        if addresses == self._addresses:
            return
        self._addresses = addresses
        if self._task is not None and self._address not in addresses:
            self._task.cancel()
            self._task = None
            self.present = False
            self._probes = 0
            self._disconnected("its address changed")
            self._secrets_differ = False
        if self._task is None and addresses:
            # Queue immediately, because the messages of a new member's first election matter.
            self._connecting = True
            self._task = self._loop.create_task(self._run(), name=f"oarlock-peer-{self._peer:x}")

    def dropped(self, messages: int) -> None:
        self._dropped += messages

    def send(self, frame: bytes, messages: int) -> None:
        """Send a frame, or queue it if the write buffer is full; drop it if the queue is full."""
        if self._queued_bytes + len(frame) > self._queue_bytes_max and self._queue:
            self._dropped += messages
            return
        self._queue.append((frame, messages))
        self._queued_bytes += len(frame)
        self._flush()

    def heard_from(self) -> None:
        """Handle an inbound connection from the peer: if the link is backing off, redial immediately."""
        self.present, self._has_exited = True, False
        self._wake.set()

    def receiving(self) -> None:
        """Handle a large frame from the peer, which fills the link that carries its acknowledgements."""
        if self._connection is not None:
            self._connection.expect_late_acknowledgements()

    def probe(self) -> bool:
        """Return whether the peer's process is paused: see `TcpTransport.probe`."""
        return self._connection is not None and self._connection.probe()

    def drop_if_silent(self, inbound_bytes: int) -> bool:
        """End a connection that leads to no process any more: see `OutboundConnection.drop_if_silent`."""
        return self._connection is not None and self._connection.drop_if_silent(inbound_bytes)

    def inbound_lost(self) -> None:
        """Handle the loss of the peer's inbound connection.

        Check whether the peer has exited, unless the outbound connection is still open.
        """
        if self._connection is None:
            self._probe()

    def _probe(self) -> None:
        if self.present and not self._probes:
            self._probes = PROBES_MAX
            self._wake.set()

    async def close(self) -> None:
        """Flush as much of the queue as the socket accepts, and close."""
        task, self._task = self._task, None
        connection = self._connection
        self._flush()
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
        if connection is not None:
            try:
                async with asyncio.timeout(CLOSING_SECONDS_MAX):
                    await connection.gone.wait()
            except TimeoutError:
                connection.abort()
                await connection.gone.wait()

    def _flush(self) -> None:
        """Write the queued frames in few large writes, as long as the socket keeps up."""
        connection = self._connection
        if connection is None or connection.closing:
            return
        while self._queue and not connection.paused and connection.buffered_bytes < SOCKET_BUFFER_BYTES:
            frames, size = [], 0
            while self._queue and size < SOCKET_BUFFER_BYTES:
                frame, _ = self._queue.popleft()
                frames.append(frame)
                size += len(frame)
            self._queued_bytes -= size
            self._sent_bytes += size
            connection.write(frames[0] if len(frames) == 1 else b"".join(frames))

    def _disconnected(self, why: str) -> None:
        """Enter the disconnected state, and drop the queue."""
        self._connection = None
        self._connecting = False
        self._last_error = why
        self._dropped += sum(messages for _, messages in self._queue)
        self._queue.clear()
        self._queued_bytes = 0

    async def _run(self) -> None:
        """Keep one connection to the peer until cancelled."""
        backoff = BACKOFF_SECONDS_MIN
        attempt = 0
        refusals = 0
        """Number of consecutive addresses that refused a connection."""
        while True:
            self._address = self._addresses[attempt % len(self._addresses)]
            connection: OutboundConnection | None = None
            self._wake.clear()
            try:
                self._connecting = True
                connection = await self._dial(self._address)
                self._connected(connection)
                backoff, refusals = BACKOFF_SECONDS_MIN, 0
                why = await connection.lost
                _log.info("peer %s at %s: connection lost: %s", self.name, self._address, why)
                self._on_connection(False, why)
                short = self._loop.time() - self._connected_at < BACKOFF_SECONDS_MIN
                self._short_lived = self._short_lived + 1 if short else 0
                if self._short_lived <= PROBES_MAX:
                    self._probe()  # unless the peer keeps accepting and then dropping us
            except (HandshakeRejected, OSError, WireError) as error:
                why = explained(error, self._address)
                self._secrets_differ = is_secret_mismatch(error)
                attempt += 1
                refusals = refusals + 1 if isinstance(error, ConnectionRefusedError) else 0
                self._failed(error, why, refusals)
                if isinstance(error, TimeoutError):
                    backoff = BACKOFF_SECONDS_MIN  # the timeout has already served as a backoff
            finally:
                if connection is not None:
                    connection.close()
            self._disconnected(why)
            if self._probes:
                await asyncio.sleep(PROBE_SECONDS_MIN * (PROBES_MAX - self._probes))
            else:
                await self._back_off(backoff)
                backoff = min(backoff * 2, BACKOFF_SECONDS_MAX)

    async def _dial(self, address: Address) -> OutboundConnection:
        """Connect to the peer. Raises `HandshakeRejected` if either side rejects the other."""
        settings, guard = self._settings, self._settings.handshaker.guard
        hello = settings.handshaker.hello(self._peer, settings.own_urls())
        connection = OutboundConnection(
            hello, settings.silence_max, self._flush, self._on_round_trip, self._on_frame
        )
        try:
            await connection.dial(address, settings.ssl_client)
        except HandshakeRejected as error:
            answer = guard.review(self._peer, error.rejection)
            raise HandshakeRejected(
                answer if isinstance(answer, HelloRejected) else error.rejection
            ) from None
        answer = guard.review(self._peer, connection.accepted.result())
        if isinstance(answer, HelloRejected):
            connection.abort()
            raise HandshakeRejected(answer)
        return connection

    def _failed(self, error: Exception, why: str, refusals: int) -> None:
        """Handle a failed dial. `refusals` counts consecutive addresses that refused the connection."""
        if not isinstance(error, HandshakeRejected) and self._address == self._addresses[-1]:
            self._settings.handshaker.guard.unreachable(self._peer)  # only after all addresses were tried
        if why != self._last_error and isinstance(error, HandshakeRejected):
            level = logging.INFO if error.rejection.code == RejectionCode.BUSY else logging.WARNING
            _log.log(level, "peer %s at %s rejected the connection: %s", self.name, self._address, why)
            if error.rejection.code == RejectionCode.REMOVED:
                self._on_removed()
        elif why != self._last_error:
            level = logging.WARNING if isinstance(error, LookupHangs) else logging.INFO
            _log.log(level, "peer %s at %s is unreachable: %s", self.name, self._address, why)
        if refusals >= len(self._addresses):
            self._has_exited = True  # This lasts, because the address of a container falls silent soon after.
        if not self._probes:
            return
        if refusals >= len(self._addresses):
            self._probes = 0
            self.present = False
            _log.info("peer %s: its process has exited", self.name)
            self._on_lost()
        elif refusals:
            pass  # dial the next address immediately
        elif isinstance(error, (HandshakeRejected, TimeoutError)):
            self._probes = 0  # either the process is alive, or its host is unreachable
        else:
            self._probes -= 1  # the connection was accepted and then reset: probe again

    async def _back_off(self, seconds: float) -> None:
        """Sleep for `seconds` with jitter (50 to 100 %), or until woken.

        The jitter keeps members from dialing in lockstep.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds * (0.5 + self._settings.random.random() / 2)):
                await self._wake.wait()

    def _connected(self, connection: OutboundConnection) -> None:
        self._connection = connection
        self._connected_at = self._loop.time()
        self.present, self._has_exited = True, False
        self._probes = 0
        self._connecting = False
        self._last_error = ""
        self._secrets_differ = False
        _log.info("peer %s at %s: connected", self.name, self._address)
        self._on_connection(True, "")
        self._flush()
