"""Members on loopback that come and go."""

import asyncio
from pathlib import Path
from typing import Any

import oarlock
from oarlock.server.processes import PortReservation
from tests.harness.members import Members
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


class Fleet(Members):
    """Members that are not in `initial` add themselves through the first one.

    Attributes:
        listed: if set, all members have `bootstrap_expect`, and these members in `join`.
        places: for each member that has moved, the name whose address it has.
    """

    def __init__(self, directory: Path | None, ports: PortReservation) -> None:
        super().__init__(directory, ports, Counter)
        self.scheme = "http"
        self.initial = "a"
        self.listed = ""
        self.places: dict[str, str] = {}

    def url(self, name: str) -> str:
        return super().url(self.places.get(name, name)).replace("http", self.scheme)

    def origin(self, name: str) -> dict[str, Any]:
        if self.listed:
            return {"join": [*map(self.url, self.listed)], "peer_url": self.url(name), "bootstrap_expect": 3}
        if name in self.initial:
            return {"initial_cluster": {each: self.url(each) for each in self.initial}}
        return {"join": self.url(self.initial[0]), "peer_url": self.url(name), "add_self": True}

    async def start(self, names: str, **options: Any) -> None:
        """Start members at the same time, and only wait until each has caught up."""
        async with asyncio.timeout(2 * PATIENCE):
            launched = await self.launch(names, **options)
            await asyncio.gather(*(each.wait_for_leader() for each in launched))

    def voters(self, asked: str) -> str:
        return "".join(sorted(member.name for member in self[asked].members if member.voter))

    def id_of(self, name: str) -> str:
        return self[name].status().id

    async def until_voters(self, names: str) -> None:
        await until(lambda: all(self.voters(each) == names for each in self.running))

    async def until_recorded(self) -> None:
        """Wait until all members have committed the present addresses."""
        urls = {name: (self.url(name),) for name in self.running}
        await until(
            lambda: all({it.name: it.peer_urls for it in self[name].members} == urls for name in urls)
        )


fleet_in = Fleet.at
