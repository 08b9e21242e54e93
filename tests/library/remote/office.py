"""A state machine with every battery that has a recipe, and in-process members that serve it."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec

import oarlock
from oarlock.batteries import Counter, Dict, Locks, Parts, PriorityQueue, Queue
from oarlock.library.long_polls import digest
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import WAITING
from oarlock.machine.values.calls import decode_call
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, until
from tests.setups.replica import until_settled


class Overdrawn(Exception):
    pass


class Office(Parts):
    def __init__(self) -> None:
        self.settings = Dict[str, int]()
        self.hits = Counter[str]()
        self.jobs = Queue[str]()
        self.urgent = PriorityQueue[str]()
        self.locks = Locks()

    @oarlock.command
    def spend(self, key: str, amount: int) -> int:
        if self.hits[key] < amount:
            raise Overdrawn(key)
        return self.hits.add(key, -amount)

    @oarlock.query
    def total(self) -> int:
        return sum(self.settings.copy().values()) + sum(self.hits.copy().values())


def _holders_in(waits: Any) -> int:
    """Count the holders of locks. After half a second, each waits for the revocation of its lock."""
    turns = [each for each in waits._groups.values() if decode_call(each.query.call).name == f"{LOCKS}turn"]
    queued = digest(msgspec.msgpack.encode(WAITING))
    return sum(known != queued for each in turns for known in each.waiters.values())


class Members:
    """Members in this process, each of which accepts remote clients."""

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory = directory
        self.ports = ports
        self.peers: dict[str, str] = {}
        self.urls: dict[str, str] = {}
        self.running: dict[str, oarlock.Replica[Any]] = {}
        self._clients: list[oarlock.RemoteClient[Any]] = []

    async def start(self, names: str = "a", kind: Any = Office, scheme: str = "http", **options: Any) -> Any:
        """Start members, the first time all of them, and return the last one."""
        if not self.peers:
            self.peers = {name: f"http://{HOST}:{self.ports.take()}" for name in names}
            self.urls = {name: f"{scheme}://{HOST}:{self.ports.take()}" for name in names}
        for name in names:
            settings = {"serve": self.urls[name], "request_timeout": PATIENCE, **options}
            self.running[name] = oarlock.Replica(
                kind(), name=name, data_dir=self.directory / name, initial_cluster=self.peers, **settings
            )
        await asyncio.gather(*(self.running[name].start() for name in names))
        last = self.running[names[-1]]
        await last.wait_for_leader()
        cluster_id = last.status().cluster_id  # a recovered member has left the cluster of the others
        await until_settled(
            [each for each in self.running.values() if each.status().cluster_id == cluster_id]
        )
        return last

    async def stop(self, name: str) -> None:
        await self.running.pop(name).close()

    def connect(self, names: str = "a", kind: Any = Office, **options: Any) -> oarlock.RemoteClient[Any]:
        urls = [self.urls[name] for name in names]
        self._clients.append(oarlock.connect(kind, urls, **{"request_timeout": PATIENCE, **options}))
        return self._clients[-1]

    def _waits(self) -> list[Any]:
        serving = [
            each for one in self.running.values() for each in getattr(one, "companions", None) or [one]
        ]
        return [each._access.frontend.waits for each in serving]

    def waiters(self) -> int:
        return sum(len(waits) - _holders_in(waits) for waits in self._waits())

    def record_evaluations(self, patch: Any) -> list[Any]:
        """Return a list, to which the members add each group of waiters whose query a command reruns."""
        groups: list[Any] = []
        for waits in self._waits():
            for rounds in (waits._turns, waits._watches):
                patch.setattr(
                    rounds, "_evaluate", lambda group, run=waits._evaluate: (groups.append(group), run(group))
                )
        return groups

    async def until_waiting(self, count: int) -> None:
        await until(lambda: self.waiters() == count)

    async def close(self) -> None:
        for each in (*self._clients, *self.running.values()):
            await each.close()
