"""Send messages to one peer, over a connection that is made again whenever it ends.

States of a link::

    away ──dial──▶ trying ──Welcome──▶ connected
     ▲                │                    │
     └────────the connection fails─────────┘

Messages are queued in the states *trying* and *connected*. The size of the queue is limited. In the state
*away*, the link waits before it dials again (a back-off), and messages are dropped. They would be outdated
when the peer returns, and Raft then sends new ones. This connection only carries messages to the peer.
Messages from the peer arrive on another connection, which the peer makes.

**Detecting that a peer's process is gone.** The end of a connection proves little, because the network may
have cut it. But if the process has ended, its machine refuses new connections at once, because the port is
closed. So when a connection ends, we first dial the peer again without the usual back-off. If all its
addresses refuse, the process is gone, and an election need not wait for a timeout. Any other result proves
nothing.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Callable
from random import Random

from oarlock.errors import WireError
from oarlock.transport.addresses import Address
from oarlock.transport.dialing import SOCKET_BUFFER_BYTES, OutboundConnection, Refused, dial, explained
from oarlock.transport.handshake import Handshaker
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import HelloRejected, RejectionCode

_log = logging.getLogger(__name__)

BACKOFF_SECONDS_MIN = 0.05
BACKOFF_SECONDS_MAX = 1.0
"""A returning peer is found within this time at the latest, or at once if it dials us first."""
PROBES_MAX = 5
"""How often we dial again at once after a connection ended. One probe is not enough: an ending process closes
its sockets one by one, so its machine may still accept the first probe and then cut it."""
PROBE_SECONDS_MIN = 0.002
CLOSING_SECONDS_MAX = 0.5
"""How long the last messages may take to be sent when we close."""


class Link:
    """The connection to one peer: made again whenever it ends, with a queue of messages to send.

    Args:
        peer: the peer's ID.
        introductions: makes the handshake of each connection, and reviews the peer's answers.
        own_urls: returns the URLs at which the peer can reach this member.
        queue_bytes_max: limit of the queue in bytes. An empty queue accepts a single frame of any size.
        silence_max: seconds after which a connection is replaced if the peer's machine does not answer.
        on_lost: called when the peer's process turns out to have ended.
        on_removed: called when the peer refuses this member because it was removed from the cluster.
        on_connection: called with True and "" when a connection was made, and with False and the reason when
            it was lost.
        on_round_trip: called every few seconds with the round-trip time in seconds.

    Attributes:
        name: the peer's name for the log, or its ID as long as no name is known.
    """

    def __init__(
        self,
        peer: int,
        introductions: Handshaker,
        own_urls: Callable[[], tuple[str, ...]],
        ssl_client: ssl.SSLContext | None,
        random: Random,
        queue_bytes_max: int,
        silence_max: float,
        *,
        on_lost: Callable[[], None],
        on_removed: Callable[[], None],
        on_connection: Callable[[bool, str], None],
        on_round_trip: Callable[[float], None],
    ) -> None:
        self._peer = peer
        self._introductions = introductions
        self._own_urls = own_urls
        self.name = f"{peer:x}"
        self._ssl_client = ssl_client
        self._random = random
        self._queue_bytes_max = queue_bytes_max
        self._silence_max = silence_max
        self._addresses: tuple[Address, ...] = ()
        self._address: Address | None = None
        self._queue: deque[tuple[bytes, int]] = deque()
        """Frames, each with the number of its messages."""
        self._queued_bytes = 0
        self._sent_bytes = 0
        self._dropped = 0
        self._last_error = ""
        self._on_lost = on_lost
        self._on_removed = on_removed
        self._on_connection = on_connection
        self._on_round_trip = on_round_trip
        self._present = False
        """We were connected, in either direction, and do not know yet whether the peer's process is gone."""
        self._probes = 0
        """How many more times to dial at once, to find out whether the peer's process is gone."""
        self._short_lived = 0
        """Number of consecutive connections that ended right after they were made."""
        self._connection: OutboundConnection | None = None
        self._connected_at = 0.0
        self._trying = False
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    @property
    def accepts(self) -> bool:
        """Whether messages can be queued. If not, the caller drops them without encoding them."""
        return self._connection is not None or self._trying

    @property
    def status(self) -> PeerStatus:
        return PeerStatus(
            self._connection is not None,
            str(self._address or next(iter(self._addresses), "")),
            self._last_error,
            self._dropped,
            self._queued_bytes,
            self._loop.time() - self._connected_at if self._connection is not None else 0.0,
            sent_bytes=self._sent_bytes,
            unlogged_renewals=self._connection is not None
            and self._connection.welcomed.result().unlogged_renewals,
        )

    def set_addresses(self, addresses: tuple[Address, ...]) -> None:
        """Set where the peer is now. A connection to another address is closed and replaced."""
        if addresses == self._addresses:
            return
        self._addresses = addresses
        if self._task is not None and self._address not in addresses:
            self._task.cancel()
            self._task = None
            self._present = False
            self._probes = 0
            self._disconnected("its address changed")
        if self._task is None and addresses:
            # Queue at once, because the messages of a new member's first election matter.
            self._trying = True
            self._task = self._loop.create_task(self._run(), name=f"oarlock-peer-{self._peer:x}")

    def dropped(self, messages: int) -> None:
        self._dropped += messages

    def send(self, frame: bytes, messages: int) -> None:
        """Send a frame, or queue it if the socket takes no more; drop it if the queue is full."""
        if self._queued_bytes + len(frame) > self._queue_bytes_max and self._queue:
            self._dropped += messages
            return
        self._queue.append((frame, messages))
        self._queued_bytes += len(frame)
        self._flush()

    def heard_from(self) -> None:
        """Handle a connection from the peer to us: if the link is away, dial again at once."""
        self._present = True
        self._wake.set()

    def inbound_lost(self) -> None:
        """Handle the end of the peer's connection to us. If its process is gone, ours will end too."""
        if self._connection is None:
            self._probe()

    def _probe(self) -> None:
        if self._present and not self._probes:
            self._probes = PROBES_MAX
            self._wake.set()

    async def close(self) -> None:
        """Send what is queued, as far as the socket accepts it, and close."""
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
        """Change the state from connected or trying to away."""
        self._connection = None
        self._trying = False
        self._last_error = why
        self._dropped += sum(messages for _, messages in self._queue)
        self._queue.clear()
        self._queued_bytes = 0

    async def _run(self) -> None:
        """Keep one connection to the peer until cancelled."""
        backoff = BACKOFF_SECONDS_MIN
        attempt = 0
        refusals = 0
        """Number of consecutive addresses whose machine refused a connection."""
        while True:
            self._address = self._addresses[attempt % len(self._addresses)]
            connection: OutboundConnection | None = None
            self._wake.clear()
            try:
                self._trying = True
                connection = await self._dial(self._address)
                self._connected(connection)
                backoff, refusals = BACKOFF_SECONDS_MIN, 0
                why = await connection.lost
                _log.info("peer %s at %s: connection lost: %s", self.name, self._address, why)
                self._on_connection(False, why)
                short = self._loop.time() - self._connected_at < BACKOFF_SECONDS_MIN
                self._short_lived = self._short_lived + 1 if short else 0
                if self._short_lived <= PROBES_MAX:
                    self._probe()  # not if the peer keeps welcoming us only to cut the connection
            except (Refused, OSError, WireError) as error:
                why = explained(error, self._address)
                attempt += 1
                refusals = refusals + 1 if isinstance(error, ConnectionRefusedError) else 0
                self._failed(error, why, refusals)
                if isinstance(error, TimeoutError):
                    backoff = BACKOFF_SECONDS_MIN  # the attempt itself was a long pause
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
        """Connect to the peer. Raises `Refused` if it refuses us, or if the guard refuses its answer."""
        guard = self._introductions.guard
        try:
            connection = await dial(
                address,
                self._ssl_client,
                self._introductions.hello(self._peer, self._own_urls()),
                self._silence_max,
                on_writable=self._flush,
                on_round_trip=self._on_round_trip,
            )
        except Refused as refused:
            answer = guard.review(self._peer, refused.refusal)
            raise Refused(answer if isinstance(answer, HelloRejected) else refused.refusal) from None
        answer = guard.review(self._peer, connection.welcomed.result())
        if isinstance(answer, HelloRejected):
            connection.abort()
            raise Refused(answer)
        return connection

    def _failed(self, error: Exception, why: str, refusals: int) -> None:
        """Handle a failed attempt to connect. `refusals` counts the addresses in a row that were refused."""
        if not isinstance(error, Refused) and self._address == self._addresses[-1]:
            self._introductions.guard.unreachable(self._peer)  # not before all addresses were tried
        if why != self._last_error and isinstance(error, Refused):
            _log.warning("peer %s at %s refuses us: %s", self.name, self._address, why)
            if error.refusal.code == RejectionCode.REMOVED:
                self._on_removed()
        elif why != self._last_error:
            _log.info("peer %s at %s cannot be reached: %s", self.name, self._address, why)
        if not self._probes:
            return
        if refusals >= len(self._addresses):
            self._probes = 0
            self._present = False
            _log.info("peer %s: its process is gone", self.name)
            self._on_lost()
        elif refusals:
            pass  # dial the next address at once
        elif isinstance(error, (Refused, TimeoutError)):
            self._probes = 0  # either a process answered, or nothing answers at all
        else:
            self._probes -= 1  # the connection was accepted and then cut: probe again

    async def _back_off(self, seconds: float) -> None:
        """Wait for 50 to 100 % of the time, so that members do not dial in step; less if woken."""
        try:
            async with asyncio.timeout(seconds * (0.5 + self._random.random() / 2)):
                await self._wake.wait()
        except TimeoutError:
            pass

    def _connected(self, connection: OutboundConnection) -> None:
        self._connection = connection
        self._connected_at = self._loop.time()
        self._present = True
        self._probes = 0
        self._trying = False
        self._last_error = ""
        _log.info("peer %s at %s: connected", self.name, self._address)
        self._on_connection(True, "")
        self._flush()
