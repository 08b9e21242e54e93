"""Members on loopback that come and go."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import oarlock
from oarlock.server.processes import PortReservation
from tests.polling import PATIENCE, until


class Counter(oarlock.StateMachine):
    value: int

    def __init__(self) -> None:
        self.value = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value

    @oarlock.query
    def read(self) -> int:
        return self.value


class Fleet:
    """The running members by name. Those that are not in `initial` add themselves through the first one.

    Args:
        directory: holds the data directories; None for members without a disk.

    Attributes:
        listed: if set, all members have `bootstrap_expect`, and these members in `join`.
        places: for each member that has moved, the name whose address it has.
        options: more arguments for each `Replica`.
    """

    def __init__(self, directory: Path | None, ports: PortReservation) -> None:
        self.directory = directory
        self.machine = Counter
        self.scheme = "http"
        self.initial = "a"
        self.listed = ""
        self.options: dict[str, Any] = {}
        self.places: dict[str, str] = {}
        self.members: dict[str, oarlock.Replica[Counter]] = {}
        self._ports: defaultdict[str, int] = defaultdict(ports.take)

    def __getitem__(self, name: str) -> oarlock.Replica[Counter]:
        return self.members[name]

    def url(self, name: str) -> str:
        return f"{self.scheme}://127.0.0.1:{self._ports[self.places.get(name, name)]}"

    def make(self, name: str, /, **options: Any) -> oarlock.Replica[Counter]:
        settings: dict[str, Any] = {"name": name, "data_dir": self.directory and self.directory / name}
        if self.listed:
            settings |= {
                "join": [*map(self.url, self.listed)],
                "peer_url": self.url(name),
                "bootstrap_expect": 3,
            }
        elif name in self.initial:
            settings["initial_cluster"] = {each: self.url(each) for each in self.initial}
        else:
            settings |= {"join": self.url(self.initial[0]), "peer_url": self.url(name), "add_self": True}
        settings |= {"request_timeout": PATIENCE} | self.options
        return oarlock.Replica(self.machine(), **settings | options)

    async def start(self, names: str, **options: Any) -> None:
        """Start members at the same time, and wait until each has caught up."""

        async def start(name: str) -> None:
            self.members[name] = member = self.make(name, **options)
            await member.start()
            await member.wait_for_leader()

        async with asyncio.timeout(2 * PATIENCE):
            await asyncio.gather(*map(start, names))

    async def stop(self, names: str) -> None:
        await asyncio.gather(*(self.members.pop(name).close() for name in names))

    def voters(self, asked: str) -> str:
        return "".join(sorted(member.name for member in self[asked].members if member.voter))

    def id_of(self, name: str) -> str:
        return self[name].status().id

    async def until_voters(self, names: str) -> None:
        await until(lambda: all(self.voters(each) == names for each in self.members))

    async def until_healthy(self) -> None:
        await until(lambda: all(member.health() for member in self.members.values()))

    async def until_recorded(self) -> None:
        """Wait until all members have committed the present addresses."""
        urls = {name: (self.url(name),) for name in self.members}
        await until(
            lambda: all({it.name: it.peer_urls for it in self[name].members} == urls for name in urls)
        )

    async def leader(self) -> str:
        await until(lambda: any(member.is_leader for member in self.members.values()))
        return next(name for name, member in self.members.items() if member.is_leader)


@contextlib.asynccontextmanager
async def fleet_in(directory: Path | None) -> AsyncIterator[Fleet]:
    with contextlib.closing(PortReservation()) as ports:
        fleet = Fleet(directory, ports)
        try:
            yield fleet
        finally:
            await fleet.stop("".join(fleet.members))
