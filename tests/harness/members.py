"""`Members`: a cluster of `oarlock.Replica`s in the test's process, on loopback."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, Self

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, until, until_started
from tests.setups.replica import until_settled


class Members:
    """Creates, starts and closes members and their remote clients. Most names are one letter.

    Args:
        directory: holds the data directories; None for members without a disk.
        machine: the class of the members, unless a call names another `kind`.
        names: the initial cluster. By default, it consists of the members that start first.
        serves: whether the members of the initial cluster accept remote clients.
        options: more arguments for each `Replica`. Those of a call take precedence.

    Attributes:
        peers: the peer URLs of the initial cluster.
        urls: the URLs at which members accept remote clients.
        running: the members that have been started, and not been stopped with `stop`.
    """

    def __init__(
        self,
        directory: Path | None,
        ports: PortReservation,
        machine: Any = None,
        names: Iterable[str] = "",
        *,
        serves: bool = False,
        **options: Any,
    ) -> None:
        self.directory, self.ports, self.machine, self.options = directory, ports, machine, options
        self.peers: dict[str, str] = {}
        self.urls: dict[str, str] = {}
        self.running: dict[str, oarlock.Replica[Any]] = {}
        self._serves = serves
        self._peer_ports: defaultdict[str, int] = defaultdict(ports.take)
        self._started: list[oarlock.Replica[Any]] = []
        self._clients: list[oarlock.RemoteClient[Any]] = []
        self.found(names)

    @classmethod
    @asynccontextmanager
    async def at(cls, directory: Path | None, *arguments: Any, **options: Any) -> AsyncIterator[Self]:
        """Reserve the ports, and close everything at the end of the block."""
        with closing(PortReservation()) as ports:
            members = cls(directory, ports, *arguments, **options)
            try:
                yield members
            finally:
                await members.close()

    def __getitem__(self, name: str) -> oarlock.Replica[Any]:
        return self.running[name]

    def url(self, name: str) -> str:
        """Return a reserved address, which is the same for each call with this name."""
        return f"http://{HOST}:{self._peer_ports[name]}"

    def found(self, names: Iterable[str], scheme: str = "http") -> None:
        """Choose the initial cluster. `scheme` is that of the remote clients."""
        self.peers = {name: self.url(name) for name in names}
        if self._serves:
            self.urls |= {name: f"{scheme}://{HOST}:{self.ports.take()}" for name in self.peers}

    def origin(self, name: str) -> dict[str, Any]:
        """Return the arguments with which a member finds its cluster."""
        return {"initial_cluster": self.peers}

    def make(self, name: str, /, kind: Any = None, **options: Any) -> oarlock.Replica[Any]:
        """Return a member that the caller starts and closes."""
        usual = {"name": name, "data_dir": self.directory and self.directory / name}
        usual |= {"serve": self.urls.get(name), "request_timeout": PATIENCE}
        return oarlock.Replica((kind or self.machine)(), **usual | self.origin(name) | self.options | options)

    async def launch(self, names: Iterable[str], kind: Any = None, **options: Any) -> list[Any]:
        """Start members at the same time, and wait for nothing else."""
        if not self.peers:
            self.found(names)
        launched = {name: self.make(name, kind, **options) for name in names}
        self.running |= launched
        self._started += launched.values()
        await asyncio.gather(*(each.start() for each in launched.values()))
        return [*launched.values()]

    async def launch_one(self, kind: Any, name: str = "a", members: str = "a", **options: Any) -> Any:
        """Do the same for one member, whose initial cluster is `members`."""
        peers = {each: self.url(each) for each in members}
        [member] = await self.launch([name], kind, initial_cluster=peers, **options)
        return member

    async def start(
        self, names: Iterable[str] = "a", kind: Any = None, scheme: str = "http", **options: Any
    ) -> Any:
        """Start members, wait until their cluster has finished starting, and return the last of them."""
        if not self.peers:
            self.found(names, scheme)
        launched = await self.launch(names, kind, **options)
        await launched[-1].wait_for_leader()
        cluster_id = launched[-1].status().cluster_id  # A recovered member has left that of the others.
        await until_settled(
            each
            for each in self.running.values()
            if not (status := each.status()).failed and (each in launched or status.cluster_id == cluster_id)
        )
        return launched[-1]

    async def start_three(self, kind: Any = None, **options: Any) -> list[Any]:
        """Start a, b and c one after the other, and return them once they have finished starting."""
        members = [await self.launch_one(kind, name, "abc", **options) for name in "abc"]
        await until_started(members)
        return members

    def connect(self, names: Iterable[str] = "a", kind: Any = None, **options: Any) -> Any:
        """Return a remote client that knows these members."""
        urls, options = [self.urls[name] for name in names], {"request_timeout": PATIENCE} | options
        self._clients.append(oarlock.connect(kind or self.machine, urls, **options))
        return self._clients[-1]

    async def until_healthy(self) -> None:
        await until(lambda: all(member.health() for member in self.running.values()))

    async def leader(self) -> oarlock.Replica[Any]:
        """Return the leader, once all members that know one agree on it."""
        members = self.running.values()
        await until(
            lambda: (
                len({member.leader for member in members} - {None}) == 1
                and any(member.is_leader for member in members)
            )
        )
        return next(member for member in members if member.is_leader)

    async def follower(self) -> oarlock.Replica[Any]:
        leader = await self.leader()
        return next(member for member in self.running.values() if member is not leader)

    async def stop(self, names: Iterable[str]) -> None:
        """Close members at the same time."""
        stopping = [self.running.pop(name) for name in names]
        self._started = [each for each in self._started if each not in stopping]
        await asyncio.gather(*(each.close() for each in stopping))

    async def close(self) -> None:
        """Close the clients, and then all members at the same time. Members can be started again."""
        while self._clients:
            await self._clients.pop(0).close()
        members = dict.fromkeys([*self._started, *self.running.values()])
        self._started.clear()
        self.running.clear()
        await asyncio.gather(*(each.close() for each in members))
