"""Simulates remote clients that use locks, queues and watches, with the production client and service."""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import count, cycle
from pathlib import Path
from typing import Any, cast

from oarlock.library.named.state.structures import Structures
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.client import Cluster as NamedClient
from oarlock.library.remote.client import RemoteAccess, RemoteClient
from oarlock.library.remote.endpoints import Endpoints
from oarlock.library.remote.interface import Interface
from oarlock.library.security import ServeSettings
from oarlock.library.serving.listener import RemoteService
from oarlock.machine import Machine, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.cleanup import STEP
from oarlock.runtime.runtime import Runtime
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.checks.machines import unequal
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.network import ENDED_PORT
from oarlock.sim.plan import DivergenceKind
from oarlock.sim.workloads.library_member import running_host
from oarlock.sim.workloads.recipes.consumers import Consumers, Ledger
from oarlock.sim.workloads.recipes.diverging_member import DivergingMember
from oarlock.sim.workloads.recipes.history import Operation, problems
from oarlock.sim.workloads.recipes.operations import Operations
from oarlock.sim.workloads.recipes.streams import Stream
from oarlock.sim.workloads.recipes.targets import Workshop
from oarlock.sim.workloads.recipes.transfers import Transfers
from oarlock.sim.workloads.workload import CLIENTS, Client, MemberResponse, padded_close
from oarlock.tls import Certificates
from oarlock.transport import Address

_CONSUMER_SECONDS = 0.03
_COMPARE_EVERY = 16
"""Number of entries between comparisons of the members' states. Frequent comparisons are too slow."""
_STALE_READ_SECONDS = 0.1
_TRANSFER_SECONDS = 0.05
_STALLS = 0.03
"""The share of operations during which a client is cut off, often for longer than its leases last."""


class _SimulatedAccess(RemoteAccess):
    """Runs on the simulated loop, and has deterministic owner names."""

    new_owner: Callable[[], str]

    def loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def _close_with_owner(self, link: object) -> None:
        pass  # the garbage collector's timing would differ between runs


class RecipesWorkload:
    """Simulated remote clients that use locks, queues and watches, and the checks of their history.

    Implements `oarlock.sim.workloads.workload.Workload`.

    Args:
        named: Use the named structures of a ready member, instead of a class with batteries.

    Attributes:
        processes: The latest process of each host.
        repairs: The divergences that were repaired.
    """

    def __init__(self, *, named: bool = False) -> None:
        self._machine: Callable[[], StateMachine] = Structures if named else Workshop
        self._handle: type[RemoteClient[Any]] = NamedClient if named else RemoteClient
        self._steps = cycle((0, 1, STEP))
        self._ledger = Ledger()
        self.history: dict[str, Operation] = {}
        self.processes: dict[str, DivergingMember] = {}
        self.repairs: list[DivergenceKind] = []
        self._diverged: set[str] = set()
        """The hosts whose state has ever been wrong."""
        self._problem: str | None = None
        self._placed: dict[str, bool] = {}
        self._streams: list[Stream] = []
        """The server-side ends of the client connections."""
        self._stalled_until: dict[int, float] = {}

    # ---- Members

    def make_machine(self, directory: Path) -> Machine:
        adapter = MachineAdapter(self._machine())
        # Members then differ in whether they hide or remove the few keys that expire together here.
        adapter.extensions.cleanup.step = next(self._steps)
        name = running_host()
        settings = ServeSettings(
            serve=_address(name),
            advertised=(str(_address(name)),),
            serve_tls=Certificates(),
            token_file="",
            admin_token_file="",
        )
        self.processes[name] = DivergingMember(adapter, partial(self._installed, name), settings)
        return self.processes[name]

    def _installed(self, name: str, is_repair: bool) -> None:
        process = self.processes[name]
        if not is_repair:
            return
        if process.divergence is not None:
            self.repairs.append(process.divergence)
        elif not process.may_be_repaired:
            self._problem = f"{name} was repaired, although its state was right"
        process.may_be_repaired = False

    def diverge(self, member: SimMember, kind: DivergenceKind) -> None:
        """Damage the state of a running member."""
        process = self.processes[member.name]
        member.log("fault", f"diverges at index {process.applied_index}: {kind}")
        process.diverge(kind)
        self._diverged.add(member.name)

    filler = staticmethod(padded_close)

    def member_started(self, member: SimMember) -> None:
        watched: Any = member.machine
        if member.runtime is None:
            return
        watched._every = _COMPARE_EVERY
        member.spawn(self.processes[member.name].run(member, member.runtime))

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        answer(MemberResponse(error="clients of this workload connect with streams"))

    # ---- Clients

    async def client(self, client: Client) -> None:
        handle, operations = self.connect(client)
        await asyncio.gather(
            self._work(client, operations),
            self._read_stale(client, operations),
            self._consume(client, handle),
            self._transfer(client, self.transfers(client, handle)),
        )
        await handle.close()

    def transfers(self, client: Client, handle: RemoteClient[Any]) -> Transfers | None:
        """Return a client's transactions, if it has named structures."""
        if not isinstance(handle, NamedClient):
            return None
        return Transfers(handle, f"c{client.number}", client.random, self._placed)

    async def _transfer(self, client: Client, transfers: Transfers | None) -> None:
        while transfers is not None and not client.stopping:
            await asyncio.sleep(client.random.expovariate(1 / _TRANSFER_SECONDS))
            await transfers.perform()

    async def _read_stale(self, client: Client, operations: Operations) -> None:
        """Keep reading, also while the client is cut off and its other calls hang."""
        while not client.stopping:
            await asyncio.sleep(client.random.expovariate(1 / _STALE_READ_SECONDS))
            await operations.perform("stale")

    def consumers(self, client: Client, handle: RemoteClient[Any], ttl: float) -> Consumers | None:
        """Return the operations of a client's consumer, if it has named structures."""
        if not isinstance(handle, NamedClient):
            return None
        return Consumers(handle, f"c{client.number}", client.random, self._ledger, ttl)

    async def _consume(self, client: Client, handle: RemoteClient[Any]) -> None:
        if (consumers := self.consumers(client, handle, 0.8)) is not None:
            while not client.stopping:
                await asyncio.sleep(client.random.expovariate(1 / _CONSUMER_SECONDS))
                await consumers.perform()
            await consumers.close()

    async def _work(self, client: Client, operations: Operations) -> None:
        while not client.stopping:
            await client.think()
            if client.random.random() < _STALLS and client.now < client.parameters.safety_seconds:
                stall = partial(self._stall, client, client.random.uniform(0.2, 3.0))
                client.cluster.world.after(client.random.uniform(0.0, 0.05), stall)
            call = client.recorder.call(client.number, None, "recipe", (), client.now)
            if await operations.perform():
                client.recorder.returned(call, None, client.now)

    def _finished_jobs(self) -> int:
        items = {each.item for each in self.history.values() if each.finished}
        return len(items) + len(self._ledger.ended)

    async def final(self, client: Client) -> None:
        client.begin_draining(self._finished_jobs)
        handle, operations = self.connect(client)
        if (consumers := self.consumers(client, handle, 0.8)) is not None:
            await consumers.finish()
        transfers = self.transfers(client, handle)
        await asyncio.gather(operations.finish(), *([] if transfers is None else [transfers.finish()]))
        await handle.close()

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        problem = self._problem or next(problems(list(self.history.values())), None)
        return HistoryVerdict(problem or unequal(cluster.running()) or self._false_alarm(cluster))

    def _false_alarm(self, cluster: Cluster) -> str | None:
        """Describe a reported difference that no divergence explains, or return None."""
        right = cluster.members.keys() - self._diverged
        for member in cluster.running():
            difference = None if member.runtime is None else member.runtime.difference
            if difference is None:
                continue
            if not self._diverged or sum(not right.isdisjoint(group) for group in difference.members) > 1:
                return f"{member.name} raises a false alarm: {difference.text}"
        return None

    def _stall(self, client: Client, seconds: float) -> None:
        client.log("fault", f"is cut off for {seconds:.2f} s")
        self._stalled_until[client.number] = client.now + seconds

    def connect(self, client: Client) -> tuple[RemoteClient[Any], Operations]:
        client.cluster.network.host(CLIENTS).ports[ENDED_PORT] = self._on_exit
        urls = [str(_address(name)) for name in client.cluster.members]
        endpoints = Endpoints(urls, Certificates(), "", partial(self._dial, client), client.random)
        machine, name, timeout = self._machine(), f"c{client.number}", client.parameters.request_timeout
        access, numbers = _SimulatedAccess(Interface(machine), endpoints, timeout), count()
        access.new_owner = lambda: f"{name}/{next(numbers)}"
        handle = self._handle(access, machine, timeout)

        def record(operation: Operation) -> None:
            self.history[operation.id] = operation
            holds_long = operation.held_until > (operation.returned or 0.0) + ttl / 6
            if holds_long and client.now < client.parameters.safety_seconds and client.random.random() < 0.4:
                self._stall(client, client.random.uniform(0.3, 2.0) * ttl)
            client.log("call" if operation.returned is None else "reply", repr(operation))

        ttl = client.random.choice((0.5, 1.0))
        return handle, Operations(handle, name, client.random, lambda: client.now, record, ttl=ttl, hold=0.03)

    async def _dial(self, client: Client, address: Address, channel: Channel) -> None:
        network, member = client.cluster.network, client.cluster.members[address.host]

        def stalled() -> bool:
            return client.now < self._stalled_until.get(client.number, 0.0)

        await asyncio.sleep(2 * network.quality.latency)
        while stalled() or not (member.host.powered and network.connected(CLIENTS, member.name)):  # noqa: ASYNC110
            await asyncio.sleep(1.0)
        process, library = member.host.process, self.processes.get(member.name)
        if process is None or library is None or library.runtime is None:
            raise ConnectionRefusedError
        if library.runtime is not member.runtime or library.misleads:
            raise ConnectionRefusedError
        accepted = _Accepted(library)
        near = Stream(network, client.random, CLIENTS, channel, stalled)
        far = Stream(network, client.random, member.name, accepted, stalled)
        near.peer, far.peer = far, near
        self._streams = [*(each for each in self._streams if not each.is_closing()), far]
        process.enter(accepted.connection_made, far)
        channel.connection_made(near)

    def _on_exit(self, *_: object) -> None:
        for stream in self._streams:
            stream.reset()


class _Accepted(asyncio.Protocol):
    """Creates the service's protocol in the member's process, which may be paused when a client connects."""

    def __init__(self, member: DivergingMember) -> None:
        self._member = member

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._protocol = cast(RemoteService, self._member.components.service).protocol()
        self._protocol.connection_made(transport)
        if self._member.misleads:  # It has diverged while it was paused.
            transport.close()

    def data_received(self, data: bytes) -> None:
        self._protocol.data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._protocol.connection_lost(exc)


def _address(name: str) -> Address:
    return Address(name, 7101, True)
