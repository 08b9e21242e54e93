"""A simulated network between hosts: delay, loss, duplication, reordering, partitions, slow links.

The network carries immutable values between ports on hosts. While a link is cut, it drops both new packets
and in-flight packets that become due.

`Network.send` sends one packet. `Network.call` sends a request on its own connection and awaits the response.
If no response arrives, the caller has the same information as with a real socket:

- The connection was refused: no process is listening, so the request was definitely not executed.
- The connection was reset or timed out: the outcome is unknown.

**Process exit.** When a process exits, a real machine closes its connections, which its peers notice. A
simulated machine reports the exit to all hosts that listen on `ENDED_PORT`, and to clients with requests in
flight. The machine then refuses packets until a new process listens. A machine without power, or behind a cut
link, sends no notification of the exit.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

import msgspec

from oarlock.host.timeouts import wait_for
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.world import World
from oarlock.sim.plan import LinkQuality

Reply = Callable[[Any], None]
Handler = Callable[[str, Any, Reply], None]
"""A packet handler, which receives the sender's host, the payload, and a callback for sending a reply."""

ENDED_PORT = "ended"
"""The port for process exit notifications, which carry the number of the process that exited."""
_REFUSED = "refused"
_BROKEN = "broken"
_RETRANSMISSION_SECONDS = 0.2
"""The TCP retransmission delay: Linux's minimum RTO."""


class ConnectionRefused(ConnectionError):
    """A request on the simulated network was refused, because no process listens on the port."""


class ConnectionReset(TimeoutError):
    """A simulated connection was closed without a response, so the outcome is unknown."""


class Host:
    """A machine on the simulated network. A host runs at most one process, and can lose power.

    Attributes:
        listened: number of processes that have listened on this host so far.
        unread: for each sending host, the bytes that are buffered while this host's process is paused.
        calls: the requests in flight by number, each with the receiving process and a callback that resets
            the connection.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.powered = True
        self.process: ProcessLoop | None = None
        self.ports: dict[str, Handler] = {}
        self.listened = 0
        self.unread: dict[str, int] = {}
        self.calls: dict[int, tuple[ProcessLoop, Callable[[], None]]] = {}

    def listen(self, ports: dict[str, Handler]) -> int:
        """Bind a new process to these ports, and return the process's number."""
        self.ports.update(ports)
        self.unread.clear()
        self.listened += 1
        return self.listened

    @property
    def alive(self) -> bool:
        return self.powered and self.process is not None and not self.process.dead


class Network:
    """A simulated network, which delays, loses and duplicates packets between hosts.

    Args:
        quality: the delay, losses and bandwidth of all links.
        random: draws the delays and losses.
    """

    def __init__(self, world: World, quality: LinkQuality, random: random.Random) -> None:
        self.world = world
        self.quality = quality
        self.hosts: dict[str, Host] = {}
        self._random = random
        self._cut: Counter[tuple[str, str]] = Counter()
        """For each directed link that is cut, the number of active faults that cut it."""
        self._slow: dict[tuple[str, str], float] = {}
        """The extra latency of slow directed links, in seconds."""
        self._narrow = 0.0
        """A bandwidth that replaces the usual one, in bytes per second; 0 if there is none."""
        self._starved: Collection[str] = ()
        """The ports whose packets are all lost, because other traffic fills the narrow links."""
        self._last: dict[tuple[str, str, str], float] = {}
        """Arrival time of the latest packet to each port of a link, for in-order delivery."""
        self._free: dict[tuple[str, str, str], float] = {}
        """The time at which each send queue will be empty.

        A link has one queue per port, so that a bulk transfer does not block other ports.
        """
        self._number = 0
        self._on_link: Callable[[str, str, str], None] | None = None

    def host(self, name: str) -> Host:
        """Return the host of this name, and create it if necessary."""
        if name not in self.hosts:
            self.hosts[name] = Host(name)
        return self.hosts[name]

    # ---- Faults

    def cut(self, source: str, target: str) -> None:
        """Drop all packets in one direction, until a matching number of `repair` calls."""
        self._cut[source, target] += 1
        self._notify_link(source, target)

    def repair(self, source: str, target: str) -> None:
        self._cut -= Counter([(source, target)])  # drops the link when its count reaches 0
        self._notify_link(source, target)

    def slow(self, source: str, target: str, seconds: float) -> None:
        """Set the extra latency of one direction, in seconds."""
        self._slow[source, target] = seconds
        self._notify_link(source, target)

    def narrow(self, bytes_per_second: float, starved: Collection[str] = ()) -> None:
        """Set the bandwidth of all links, and the ports that get none of it. 0 restores the usual one."""
        self._narrow, self._starved = bytes_per_second, starved

    def backlog(self, source: str, target: str, port: str) -> float:
        """Return how many seconds a packet would wait behind the earlier ones to a port."""
        return max(self._free.get((source, target, port), 0.0) - self.world.now, 0.0)

    def observe_links(self, observer: Callable[[str, str, str], None]) -> None:
        """Tell one observer whenever one direction of a link becomes ``cut``, ``slow`` or ``fine``."""
        self._on_link = observer

    def _notify_link(self, source: str, target: str) -> None:
        if self._on_link is None:
            return
        link = source, target
        self._on_link(*link, "cut" if link in self._cut else "slow" if self._slow.get(link) else "fine")

    def connected(self, source: str, target: str) -> bool:
        """Return whether packets pass in one direction."""
        return (source, target) not in self._cut

    def heal(self, bytes_per_second: float = 0.0) -> None:
        """End all cuts, delays and losses of links, and give them this bandwidth; 0 means unlimited.

        Links with a limited bandwidth also stop reordering. A leader takes an overtaken message for lost, and
        resends all later ones, so a follower behind a busy link would lag for as long as the load lasts.
        """
        changed = [*self._cut, *self._slow]
        self._cut.clear()
        self._slow.clear()
        for link in changed:
            self._notify_link(*link)
        in_order = self.quality.in_order or bytes_per_second > 0
        self.quality = msgspec.structs.replace(
            self.quality, loss=0.0, duplication=0.0, in_order=in_order, bytes_per_second=bytes_per_second
        )
        self.narrow(0.0)

    def ended(self, name: str) -> None:
        """Notify the connected hosts that a host's process has exited."""
        host = self.hosts[name]
        for other in self.hosts.values():
            if other is not host and ENDED_PORT in other.ports:
                arrive = partial(self._arrive, name, other.name, ENDED_PORT, host.listened, 0, lambda _: None)
                self._carry(name, other.name, ENDED_PORT, arrive)
        for number, (process, broken) in list(host.calls.items()):
            if process.dead:
                del host.calls[number]
                broken()

    # ---- Traffic

    def send(
        self,
        source: str,
        target: str,
        port: str,
        value: Any,
        *,
        size: int = 0,
        may_double: bool = False,
        resent: bool = False,
        refused: Callable[[int], None] | None = None,
        pieces: tuple[float, Any] | None = None,
    ) -> None:
        """Send one packet of `size` bytes, without expecting a reply.

        With `resent`, a lost packet is retransmitted as in TCP, unless the link is cut. If no process is
        listening, the callback `refused` is called in the sender's process. The argument of `refused` is the
        serial number of the last process that listened on the target host.

        `pieces` has an interval in seconds and a value. While the packet is crossing a slow link, the port
        receives that value at this interval.
        """
        process = self.hosts[source].process

        def answered(result: Any) -> None:
            if refused is not None and process is not None:
                told = partial(process.enter, refused, self.hosts[target].listened)
                self._carry(target, source, port, told)

        copies = 2 if may_double and self._random.random() < self.quality.duplication else 1
        for _ in range(copies):
            arrive = partial(self._arrive, source, target, port, value, size, answered)
            waits = self.backlog(source, target, port)
            self._carry(source, target, port, arrive, size=size, ordered=True, resent=resent)
            if pieces is not None:
                self._send_pieces(source, target, port, waits, *pieces)

    def _send_pieces(
        self, source: str, target: str, port: str, waits: float, interval: float, value: Any
    ) -> None:
        """Report the progress of the last packet in a send queue, which starts after `waits` seconds."""

        def arrive() -> None:
            if self.connected(source, target):
                self._arrive(source, target, port, value, 0, lambda _: None)

        latency = self.quality.latency + self._slow.get((source, target), 0.0)
        for number in range(1, int((self.backlog(source, target, port) - waits) / interval) + 1):
            self.world.after(latency + waits + number * interval, arrive)

    async def call(
        self, source: str, target: str, port: str, value: Any, timeout: float, *, resent: bool = False
    ) -> Any:
        """Send a request and return its response. The caller runs on the host `source`.

        Args:
            timeout: seconds.
            resent: whether lost packets are retransmitted as in TCP, unless the link is cut.

        Raises:
            ConnectionRefused: no process is listening; the request was definitely not executed.
            TimeoutError: no response arrived in time; the outcome is unknown.
            ConnectionReset: the process exited before responding; the outcome is unknown.
        """
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        process, host = self.hosts[source].process, self.hosts[target]
        self._number += 1
        number = self._number

        def settle(result: Any) -> None:
            if not answer.done():
                answer.set_result(result)

        def answered(result: Any) -> None:
            host.calls.pop(number, None)
            if process is not None:
                size = len(result) if isinstance(result, bytes) else 0
                deliver = partial(process.enter, settle, result)
                self._carry(target, source, port, deliver, size=size, resent=resent)

        def arrive() -> None:
            if host.alive and port in host.ports and host.process is not None:
                host.calls[number] = host.process, partial(answered, _BROKEN)
            self._arrive(source, target, port, value, 0, answered)

        self._carry(source, target, port, arrive, resent=resent)
        try:
            result = await wait_for(answer, timeout)
        finally:
            host.calls.pop(number, None)
        if result is _REFUSED:
            raise ConnectionRefused(f"{target} refuses the connection")
        if result is _BROKEN:
            raise ConnectionReset(f"{target} closed the connection")
        return result

    def _arrive(self, source: str, target: str, port: str, value: Any, size: int, answer: Reply) -> None:
        host = self.hosts[target]
        if not host.powered:
            return
        process, handler = host.process, host.ports.get(port)
        if process is None or process.dead or handler is None:
            answer(_REFUSED)
        elif not (size and process.paused):
            process.enter(handler, source, value, answer)
        elif host.unread.get(source, 0) + size <= self.quality.queue_bytes:
            host.unread[source] = host.unread.get(source, 0) + size
            process.enter(self._read, host, source, size, handler, value, answer)
        else:
            self._dropped(source, target, "the receiver does not read, and the buffers are full")

    def _read(self, host: Host, source: str, size: int, handler: Handler, value: Any, answer: Reply) -> None:
        """Deliver the packets that arrived while the process was paused."""
        host.unread[source] -= size
        handler(source, value, answer)

    def _carry(
        self,
        source: str,
        target: str,
        port: str,
        deliver: Callable[[], None],
        *,
        size: int = 0,
        ordered: bool = False,
        resent: bool = False,
    ) -> None:
        """Call `deliver` when the packet arrives, unless it is lost."""
        link, quality, world = (source, target), self.quality, self.world
        if link in self._cut:
            return self._dropped(source, target, "the link is cut")
        if port in self._starved:
            return self._dropped(source, target, "the link is full")
        due = world.now + quality.latency + self._slow.get(link, 0.0)
        if quality.loss and self._random.random() < quality.loss:
            if not resent:
                return self._dropped(source, target, "lost")
            due += _RETRANSMISSION_SECONDS
        if quality.jitter:
            due += self._random.expovariate(1 / quality.jitter)
        if bytes_per_second := self._narrow or quality.bytes_per_second:
            waits = self.backlog(source, target, port)
            # Like a real queue, that of a narrow link has room for one large command.
            if waits and waits * bytes_per_second + (0 if self._narrow else size) > quality.queue_bytes:
                return self._dropped(source, target, "the queue is full")
            waits += size / bytes_per_second
            self._free[*link, port] = world.now + waits
            due += waits
        if ordered and quality.in_order:
            due = self._last[*link, port] = max(due, self._last.get((*link, port), 0.0))

        def arrive() -> None:
            if link not in self._cut:
                deliver()
            else:
                self._dropped(source, target, "the link was cut in the meantime")

        world.at(due, arrive)

    def _dropped(self, source: str, target: str, why: str) -> None:
        if self.world.log.chatty:
            self.world.note(source, "drop", f"a packet to {target}: {why}")
