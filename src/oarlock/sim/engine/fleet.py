"""A simulated *fleet*: equal containers under one DNS name, whose members have `bootstrap_expect`."""

import itertools
import socket
from collections.abc import Sequence
from contextlib import AsyncExitStack

from msgspec.structs import replace

from oarlock.host.lookups import AddressInfo
from oarlock.monitoring.health import catch_up, problem_of
from oarlock.node.ports import Environment, NodeSettings, OnRoundTrip, ReopenRequired
from oarlock.raft import Member, NodeId
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import MemberAttributes
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.context import SimContext
from oarlock.sim.engine.disk import Disk
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.moving_transport import MovingTransport
from oarlock.sim.engine.transport import SimTransport, asking, url_of
from oarlock.storage.memory_files import MemoryFiles
from oarlock.transport.joining import TIMEOUT_SECONDS

NAME = "shop"
_SPARE_ADDRESSES = 12
"""There are few addresses, so that members get each other's."""


class Container(SimMember):
    """A named member with its volume, which may get another address whenever it is down.

    Attributes:
        has_bug: whether its program closes the member as soon as that has started.
    """

    transport_type = MovingTransport

    def __init__(self, fleet: Fleet, context: SimContext, number: int) -> None:
        world = context.world
        disk = Disk(context.parameters.disk, world.stream(f"n{number}/disk"), lambda: world.now)
        super().__init__(context, disk, number, None, lambda: [url_of(NAME)], lambda member_id: False)
        self.expected = (ReopenRequired,)
        self.has_bug = False
        self._fleet = fleet

    @property
    def has_disk(self) -> bool:
        return self._fleet.has_disks

    @property
    def client_url(self) -> str:
        return f"http://{self.name}:80"

    def mount(self, volume: MemoryFiles, member_id: NodeId) -> None:
        """Give the container the volume of an earlier ID. The process must have exited."""
        self.replace_data(volume)
        self._stored_id = member_id

    def problem(self) -> str:
        """Return the reason that `Replica.health` would give."""
        status = self.status()
        return "it does not answer" if status is None else problem_of(status) or status.unready

    async def serve(self, runtime: Runtime, parts: AsyncExitStack) -> None:
        parts.callback(runtime.spawn(catch_up(runtime, self.parameters.election_timeout)).cancel)
        if self.has_bug:
            self.world.soon(self.stop)

    def _node_settings(self) -> NodeSettings:
        settings = super()._node_settings()
        return replace(
            settings,
            peers=(Member(0, self.name, settings.peer_urls),),
            own=MemberAttributes(client_urls=(self.client_url,)),
            add_self=True,
            bootstrap_expect=self.parameters.bootstrap_expect,
        )

    def _environment(self, loop: ProcessLoop) -> Environment:
        ask = asking(self.network, self.host.name, TIMEOUT_SECONDS)
        return replace(super()._environment(loop), ask=ask, look_up=self._fleet.look_up, surveys=True)

    async def _make_transport(self, cluster_id: int, member_id: NodeId, _: OnRoundTrip) -> SimTransport:
        self.host.listened = next(self._fleet.process_numbers)
        if cluster_id:
            self._fleet.cluster_ids.add(cluster_id)
        return await super()._make_transport(cluster_id, member_id, _)


class Fleet(Cluster):
    """The containers that exist now, their addresses, and the DNS name that lists them.

    Attributes:
        cluster_ids: the IDs of the clusters whose bootstrap has begun.
        process_numbers: orders the processes of a member across its hosts.
    """

    def __init__(self, context: SimContext) -> None:
        parameters = context.parameters
        self.has_disks = not parameters.without_disk
        self.containers: list[Container] = []
        self.cluster_ids: set[int] = set()
        self.process_numbers = itertools.count()
        self._numbers = itertools.count(1)
        self._random = context.world.stream("fleet")
        self._size = max(parameters.members, parameters.bootstrap_expect)
        self._hosts = [context.network.host(f"host{each}") for each in range(self._size + _SPARE_ADDRESSES)]
        self._records: list[tuple[float, list[str]]] = []
        """Since when DNS has listed which addresses."""
        super().__init__(context)

    def _add_initial_members(self) -> None:
        for _ in range(self._size):
            self.create()

    def create(self) -> Container:
        """Create a container with a new name and an empty volume. The caller starts it."""
        container = Container(self, self._context, next(self._numbers))
        self.members[container.name] = container
        self.containers.append(container)
        self.place([container])
        return container

    def delete(self, container: Container, *, power: bool = False) -> None:
        """Kill a container, and discard its volume. With `power`, its address falls silent."""
        container.kill(power=power)
        container.log("disk", "is deleted")
        container.removed = True
        container.host = self.network.host(container.name)
        del self.members[container.name]
        self.containers.remove(container)
        self.place([])

    def place(self, containers: Sequence[Container]) -> None:
        """Give random addresses to containers that are down, and update DNS."""
        taken = [each.host for each in self.containers if each not in containers]
        free = [host for host in self._hosts if host not in taken]
        for container, host in zip(containers, self._random.sample(free, len(containers)), strict=True):
            container.log("admin", f"gets the address {host.name}")
            container.host = host
        self._records.append((self.world.now, [each.host.name for each in self.containers]))

    async def look_up(self, name: str, port: int) -> list[AddressInfo]:
        """Answer like a DNS cache of a random age."""
        hosts = [name]
        if name == NAME:
            as_of = max(self.world.now - self._random.uniform(0.0, self.parameters.dns_lag), 0.0)
            hosts = next(listed for since, listed in reversed(self._records) if since <= as_of)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port)) for host in hosts]

    def health_problem(self) -> str:
        """Return why some container is not healthy, or ""."""
        return next((f"{each.name}: {why}" for each in self.containers if (why := each.problem())), "")

    def membership_problem(self) -> str:
        """Return "" if exactly the containers form the cluster, at their addresses, with enough voters."""
        wanted = {each.name: (url_of(each.host.name), each.client_url) for each in self.containers}
        voters = min(len(wanted), self.parameters.max_voters)
        for container in self.containers:
            if container.runtime is None:
                return f"{container.name} does not participate"
            configuration = container.runtime.committed_configuration
            found = {each.name: each.peer_urls + each.client_urls for each in configuration.members}
            if found != wanted or len(configuration.voters) != voters:
                return f"{container.name} has {configuration}"
        return ""
