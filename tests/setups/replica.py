"""`SetupReplica`: a `Replica` that adds the settings of a `Setup` to those of a test.

The *member under test* is the last one in `initial_cluster`. Only it is shared or stands by, and all others
have the build in force. A sole member cannot stand by, so it gets two *companions*, which start and stop
with it.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from oarlock.library.replica import Replica
from oarlock.machine import Machine, StateMachine
from oarlock.server.processes import HOST, PortReservation
from tests.polling import comes_true, have_started
from tests.setups.setup import PLAIN, Setup

IN_FORCE, CANARY = "in force", "canary"
_COMMON = ("secret", "tls", "election_timeout", "heartbeat_interval", "request_timeout", "snapshots")
"""The settings that companions take from the member under test."""


class SetupReplica[M: StateMachine | Machine](Replica[M]):
    setup: Setup
    directory: Path
    """Holds the data of a shared member that would otherwise have no disk."""
    addresses: defaultdict[str, str]
    """The address of each companion, which it keeps across restarts."""
    under_test: list[SetupReplica[Any]]

    def __init__(self, machine: Any = None, **options: Any) -> None:
        self.companions: list[Replica[Any]] = []
        if self.setup.build:
            options["build"] = IN_FORCE
        peers = options.get("initial_cluster") or {}
        if isinstance(peers, str):
            peers = dict(each.split("=") for each in peers.split(","))
        if [*peers][-1:] == [options["name"]]:
            self.under_test.append(self)
            if self.setup.standby:
                options["build"] = CANARY
                if len(peers) == 1:
                    options["initial_cluster"] = peers | self._add_companions(machine, peers, options)
            if self.setup.shared:
                options |= {"shared": True, "data_dir": options["data_dir"] or self.directory / "shared"}
        super().__init__(machine, **options)

    def _add_companions(self, machine: Any, peers: dict[str, str], options: dict[str, Any]) -> dict[str, str]:
        """Create the companions, and return their peer URLs."""
        scheme = peers[options["name"]].partition(":")[0]
        urls = {name: f"{scheme}://{self.addresses[name]}" for name in "xy"}
        kind = getattr(machine, "__orig_class__", type(machine))
        common = {name: options[name] for name in _COMMON if name in options}
        for name in urls:
            data_dir = options["data_dir"] and f"{options['data_dir']}-{name}"
            self.companions.append(
                Replica(
                    kind(),
                    name=name,
                    data_dir=data_dir,
                    initial_cluster=peers | urls,
                    build=IN_FORCE,
                    **common,
                )
            )
        return urls

    async def start(self) -> None:
        await asyncio.gather(super().start(), *(each.start() for each in self.companions))
        if self.companions:
            await until_settled(self.companions)

    async def close(self) -> None:
        await super().close()
        await asyncio.gather(*(each.close() for each in self.companions))


@contextmanager
def applied(setup: Setup, directory: Path) -> Iterator[list[SetupReplica[Any]]]:
    """Replace `oarlock.Replica`, also behind the blocking one. Yield a list of the members under test."""
    with closing(PortReservation()) as ports:
        addresses = defaultdict(lambda: f"{HOST}:{ports.take()}")
        attributes = {"setup": setup, "directory": directory, "addresses": addresses, "under_test": []}
        kind = type("Replica", (SetupReplica,), attributes)
        with patch("oarlock.Replica", kind), patch("oarlock.sync.replica.AsyncReplica", kind):
            yield kind.under_test


def in_setup(program: str, setup: Setup) -> str:
    """Return a program that runs in a setup, for a process of its own."""
    if setup == PLAIN:
        return program
    return (
        f"import sys; sys.path.append({str(Path(__file__).parents[2])!r})\n"
        "from tests.setups.replica import Path, Setup, applied\n"
        f"(_applied := applied({setup!r}, Path.cwd())).__enter__()\n"
        "import atexit; atexit.register(_applied.__exit__, None, None, None)\n"
    ) + program


async def until_settled(members: Iterable[Any]) -> None:
    """Do the same as `until_started`, and wait until a canary neither executes nor leads."""
    running = list(members)

    async def claims() -> None:
        statuses = [member.status() for member in running]
        for member, status in zip(running, statuses, strict=True):
            build = status.machine and status.machine.build
            if build and build.own in (IN_FORCE, CANARY):
                assert build.in_force == build.members.get(member.leader) == IN_FORCE, build
        have_started(statuses)

    await comes_true(claims)
