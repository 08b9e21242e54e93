"""`FailoverLink`: keeps a remote client connected to a member that can reach a quorum.

The client fails over to another member if the current one closes the connection, stops sending heartbeats,
does not respond, or reports that it cannot confirm a read. The client learns the other members' endpoints
from the heartbeats. A busy client moves to the leader, which saves the forwarding of its calls.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random, SystemRandom

from oarlock.errors import RequestError, Stopped, UsageError, WireError
from oarlock.host.addresses import Address, is_loopback, parse_peer_url
from oarlock.host.connecting import connect_to_first
from oarlock.host.lookups import LookupHangs, look_up
from oarlock.library.remote.failures import Failure, FindClass
from oarlock.library.remote.link import Channel, Link, Seen
from oarlock.library.remote.messages import (
    HEARTBEAT_SECONDS,
    OLDEST_VERSION,
    REQUEST_BYTES_MAX,
    VERSION,
    Connect,
    Heartbeat,
    frame,
)
from oarlock.library.security import check_endpoint, read_tokens
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.tls import Certificates, client_context, reason

_log = logging.getLogger("oarlock.library")

SILENCE_SECONDS = 2.5 * HEARTBEAT_SECONDS
"""A member that has sent nothing for this long is considered down."""
_HEAD_START_SECONDS = 0.25
"""How long a connection attempt may take before the next endpoint is tried concurrently."""
_CONNECT_SECONDS = 5.0
_PAUSE_SECONDS, _PAUSE_SECONDS_MAX = 0.02, 0.5
"""Delay between two rounds over all endpoints. The delay doubles with each round."""
_REJECTED_SECONDS = 1.0
_CALLS_PER_CONNECTION = 16
"""About how many forwarded calls cost as much as a connection. A client that makes so many between two
heartbeats moves to the leader. Other clients stay spread over the members."""
_UNREACHABLE_SECONDS = 3.0
"""How long a client that some members reject waits for the unreachable ones, before it reports this."""

Dial = Callable[[Address, Channel], Awaitable[object]]
"""Connects a channel to an address. The simulator substitutes its own implementation."""


class _Unavailable(ConnectionError):
    """A member responds, but cannot serve this client yet."""


class _OwnClusterUnavailable(_Unavailable):
    """A member that cannot serve yet has the cluster ID and history that this client has used so far."""


class Endpoints:
    """A client's endpoints and credentials. Unlike a connection, a forked child inherits them.

    Raises:
        UsageError: An endpoint, a certificate or the token file is unusable.
    """

    def __init__(
        self,
        urls: Sequence[str],
        certificates: Certificates,
        token_file: str,
        dial: Dial | None = None,
        random: Random | None = None,
    ) -> None:
        self.given = list(dict.fromkeys(parse_peer_url(url, "endpoint") for url in urls))
        if not self.given:
            raise UsageError("endpoints must not be empty: give the URL that a member has as serve=…")
        for address in self.given:
            if objection := check_endpoint(address, certificates):
                raise UsageError(f"endpoint {address}: {objection}")
        self.learned: list[Address] = []
        self.cluster_id = self.history_id = self.origin = 0
        self.dial = dial or self._dial
        self.random = random or SystemRandom()  # forked children would share the state of any other generator
        self._certificates = certificates
        self._context = client_context(certificates)
        self._token_file = token_file
        self._token = self._read_token()

    @property
    def all(self) -> list[Address]:
        return list(dict.fromkeys((*self.given, *self.learned)))

    def greeting(self) -> bytes:
        with suppress(UsageError):  # the file is being replaced
            self._token = self._read_token()
        return frame(0, Connect(OLDEST_VERSION, VERSION, self._token))

    def _read_token(self) -> str:
        return read_tokens(self._token_file)[0] if self._token_file else ""

    def learn(self, source: Address, urls: Sequence[str]) -> None:
        """Replace the learned endpoints. Ignore TLS downgrades, and loopback URLs from a remote host."""
        self.learned = []
        for url in urls[:MEMBERS_MAX]:
            with suppress(UsageError):
                address = parse_peer_url(url)
                reachable = is_loopback(source.host) or not is_loopback(address.host)
                if (
                    reachable
                    and address.tls >= source.tls
                    and not check_endpoint(address, self._certificates)
                ):
                    self.learned.append(address)

    async def _dial(self, address: Address, channel: Channel) -> None:
        raw = await connect_to_first(await look_up(address.host, address.port))
        options = address.tls_options(self._context)
        await asyncio.get_running_loop().create_connection(lambda: channel, sock=raw, **options)


class FailoverLink(Link):
    """A remote client's connection to one member at a time.

    Attributes:
        address: The address of the current member, or of the most recently used one.
        in_outage: Whether all members were tried in vain since the last connection.
    """

    request_bytes_max = REQUEST_BYTES_MAX
    caches_reads = True

    def __init__(self, endpoints: Endpoints, find_class: FindClass, seen: Seen) -> None:
        super().__init__(find_class, seen)
        self.address: Address | None = None
        self.in_outage = False
        self._endpoints = endpoints
        self._urls: tuple[str, ...] | None = None
        self._problems: dict[Address, str] = {}
        self._rejections: set[Address] = set()
        self._remaining: set[Address] = set()
        """Where this client's cluster has responded since the last connection, without serving."""
        self._unreachable: set[Address] = set()
        self._unreachable_since = self._lost_at = self.loop.time()
        self._leader: Address | None = None
        """The leader, if the current member is a follower."""
        self._forwarded = 0
        self._moving_to: Address | None = None
        self._standby: tuple[Address, Channel, Heartbeat] | None = None
        self._attempts: dict[Address, asyncio.Task[None]] = {}

    def obstacle(self) -> str:
        return "; ".join(f"{each}: {self._problems.get(each, 'no response')}" for each in self._endpoints.all)

    def _should_leave(self, error: Exception | None) -> bool:
        return error is None or isinstance(error, Stopped)

    def _after_call(self, channel: Channel) -> None:
        # Commands on two connections could overtake each other, so the move waits until none is pending.
        if (standby := self._standby) is not None and not channel.calls:
            self._standby = None
            if not standby[1].closed.done():
                channel.abort(_Unavailable("it is not the leader"))
                self._on_notice(*standby)
        elif (leader := self._leader) is not None:
            self._forwarded += 1
            if (
                self._forwarded == _CALLS_PER_CONNECTION
                and leader not in self._attempts
                and not self.is_closing
            ):
                self._moving_to = leader
                self._attempts[leader] = self.loop.create_task(self._use(leader))

    async def _stay_connected(self) -> None:
        random, pause = self._endpoints.random, _PAUSE_SECONDS
        try:
            while True:
                addresses = self._endpoints.all
                random.shuffle(addresses)
                addresses.sort(key=lambda each: each == self.address)  # the member that failed comes last
                for address in addresses:
                    if address not in self._attempts and not self.is_connected:
                        attempt = self._attempts[address] = self.loop.create_task(self._use(address))
                        await asyncio.wait([attempt], timeout=_HEAD_START_SECONDS)
                if self.is_connected:
                    began = self.loop.time()
                    await asyncio.wait([self._ready.result().closed])
                    self._unreachable_since = self._lost_at = self.loop.time()
                    self._rejections.clear()
                    if self.loop.time() - began > HEARTBEAT_SECONDS:
                        pause = _PAUSE_SECONDS
                        continue
                elif self._end_round(addresses):
                    self._reject(UsageError(f"the members reject this client: {self.obstacle()}"))
                    await asyncio.sleep(_REJECTED_SECONDS)
                    if not self.is_connected:
                        self._resume()
                await asyncio.sleep(pause * random.uniform(0.5, 1.0))
                pause = min(2 * pause, _PAUSE_SECONDS_MAX)
        finally:
            attempts = list(self._attempts.values())
            for attempt in attempts:
                attempt.cancel()
            if attempts:
                await asyncio.wait(attempts)

    def _end_round(self, addresses: Sequence[Address]) -> bool:
        """Record that no member was usable, and return whether the cluster rejects this client."""
        now = self.loop.time()
        if not self.in_outage and (not self._attempts or now > self._lost_at + HEARTBEAT_SECONDS):
            self.in_outage = True
        if not (self._rejections and (self._rejections | self._unreachable).issuperset(addresses)):
            self._unreachable_since = now
        return self._rejections.issuperset(addresses) or now > self._unreachable_since + _UNREACHABLE_SECONDS

    async def _use(self, address: Address) -> None:
        """Connect to a member, and watch its heartbeats until the connection ends."""
        channel, error = None, None
        try:
            channel = Channel(self._endpoints.greeting(), partial(self._on_notice, address))
            async with asyncio.timeout(_CONNECT_SECONDS):
                await self._endpoints.dial(address, channel)
            channel.received_at = self.loop.time()
            while not channel.closed.done():
                left = channel.received_at + SILENCE_SECONDS - self.loop.time()
                if left <= 0:
                    raise TimeoutError
                await asyncio.wait([channel.closed], timeout=left)
            error = channel.closed.result() or ConnectionError("it closed the connection")
        except (OSError, UsageError) as failure:
            error = failure
        finally:
            del self._attempts[address]
            in_use = self.address == address and self.was_connected and address not in self._problems
            if channel is not None:
                self._disconnected(channel)
        self._problems[address] = describe_problem(error)
        interrupted = isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError)
        if isinstance(error, UsageError | WireError | ssl.SSLError) and not interrupted and not in_use:
            self._rejections.add(address)
        else:
            self._rejections.discard(address)
        responds = isinstance(error, _Unavailable | RequestError)
        (self._unreachable.discard if responds else self._unreachable.add)(address)
        (self._remaining.add if type(error) is _OwnClusterUnavailable else self._remaining.discard)(address)
        if in_use:
            _log.info("failing over from the member at %s: %s", address, self._problems[address])

    def _on_notice(self, address: Address, channel: Channel, notice: object) -> None:
        endpoints = self._endpoints
        if isinstance(notice, Failure):
            channel.abort(notice.exception(self._find_class))
        elif not isinstance(notice, Heartbeat) or not OLDEST_VERSION <= notice.version <= VERSION:
            channel.abort(WireError("it does not speak the client protocol of this version"))
        elif (objection := self._objection(channel, notice)) is not None:
            if endpoints.cluster_id in (0, notice.cluster_id) and notice.problem and not endpoints.learned:
                endpoints.learn(address, notice.endpoints)
            channel.abort(objection)
        elif self.is_connected and self._ready.result() is not channel:
            if address == self._moving_to and not notice.leader:
                self._standby = address, channel, notice
            else:
                channel.abort(_Unavailable("another member responded first"))
        else:
            if notice.endpoints != self._urls:
                self._urls = notice.endpoints
                endpoints.learn(address, notice.endpoints)
            endpoints.cluster_id, endpoints.history_id = notice.cluster_id, notice.history_id
            endpoints.origin = notice.origin or notice.history_id
            self._leader = next((each for each in endpoints.learned if str(each) == notice.leader), None)
            self._forwarded = 0
            self._enter(notice.epoch)
            self.seen.index = max(self.seen.index, notice.index)
            if not self.is_connected:
                if self._standby is not None and self._standby[1] is not channel:
                    self._standby[1].abort(_Unavailable("another member responded first"))
                self.address, self.in_outage, self._standby, self._moving_to = address, False, None, None
                self._problems.pop(address, None)
                self._remaining.clear()
                self._accept(channel)

    def _objection(self, channel: Channel, heartbeat: Heartbeat) -> Exception | None:
        """Return why this client must not use the member that has sent a heartbeat, or None."""
        known, epoch = self._endpoints, self.seen.epoch
        if heartbeat.problem:  # until a member has caught up, its IDs and its epoch may be outdated
            is_own = (heartbeat.cluster_id, heartbeat.history_id) == (known.cluster_id, known.history_id)
            return (_OwnClusterUnavailable if is_own else _Unavailable)(heartbeat.problem)
        if epoch is None:
            return None
        if heartbeat.epoch > epoch and heartbeat.origin == known.origin != 0:
            # The member may be a copy, or recovered by mistake, beside a majority that will serve again.
            if former := [each for each in known.all if each in self._remaining]:
                return _Unavailable(
                    f"it was restored or recovered, but the former cluster still responds at {former[0]}: "
                    "stop the side that is not to be used"
                )
            return None if self.in_outage else _Unavailable("it was restored, so the others are tried first")
        if (heartbeat.cluster_id, heartbeat.epoch) == (known.cluster_id, epoch):
            if known.history_id in (0, heartbeat.history_id):
                return None
            if not heartbeat.history_id:
                return _Unavailable("it has no history ID yet, so it may belong to a new cluster")
        # Session IDs, indexes and fencing tokens mean something else there.
        return UsageError(
            "it belongs to another cluster, which is not a later restore of the one that this client has "
            "used: to use it although its fencing tokens may be lower, create a new client"
        )


def describe_problem(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return reason(error)
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, LookupHangs):
        return str(error)
    return "no response" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
