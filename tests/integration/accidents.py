"""What the tests of operators' accidents do with a cluster: of servers, or of programs with a `Replica`."""

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from oarlock import restore
from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.server.processes import MemberProcess, ProcessCluster, http_get
from tests.integration import replica_program
from tests.integration.conftest import UNSYNCED, run_program
from tests.integration.traffic import status_of
from tests.polling import PATIENCE, comes_true

REQUEST_SECONDS = 2.0
FAILURES = (OarlockError, OSError)
"""What a request raises if its member is down, or does not serve."""


class Cluster(ProcessCluster):
    """A cluster whose state is a set of keys. The single requests raise one of `FAILURES`."""

    NO_BACKUP = ""
    """How a member without data refuses a backup."""

    async def put(self, member: MemberProcess, key: str) -> None:
        raise NotImplementedError

    async def read(self, member: MemberProcess, *, linearizable: bool = True) -> set[str]:
        raise NotImplementedError

    async def add(self, member: MemberProcess, new: MemberProcess) -> None:
        raise NotImplementedError

    async def hand_over(self, leader: MemberProcess, to: MemberProcess) -> None:
        raise NotImplementedError

    async def back_up(self, member: MemberProcess, backup: Path) -> None:
        raise NotImplementedError

    async def restore(self, member: MemberProcess, backup: Path) -> None:
        """Create a member's data directory from a backup."""
        raise NotImplementedError

    async def write(self, member: MemberProcess, prefix: str, count: int = 5) -> set[str]:
        """Write keys until all are acknowledged, and return them."""
        keys = [f"{prefix}{number}" for number in range(count)]
        for key in keys:
            await persist(partial(self.put, member, key))
        return set(keys)

    async def serves(self, keys: Collection[str], members: Iterable[MemberProcess] = ()) -> None:
        """Wait until these members, or all, are voters and answer with exactly these keys.

        If it is all members, also wait for their startup steps.
        """

        async def claims(member: MemberProcess) -> None:
            assert await self.read(member) == keys, member.log_tail()
            status = await status_of(member)
            assert not status["learner"], member.log_tail()
            assert len(status["configuration"]["members"]) == len(status["configuration"]["voters"])

        for member in members or self.members:
            await persist(partial(claims, member), member)
        if not members:
            await self.wait_ready()

    async def lead(self, member: MemberProcess) -> None:
        """Make a member the leader."""

        async def leads() -> None:
            roles = {(await status_of(each))["role"]: each for each in self.members if each.running}
            assert "leader" in roles
            if roles["leader"] is not member:
                await self.hand_over(roles["leader"], member)
            assert (await status_of(member))["role"] == "leader"

        await persist(leads)

    async def pass_term(self, term: int) -> None:
        """Let the members lead in turn, until their term is higher than this one."""
        while await term_of(self.members[0]) <= term:
            for member in self.members[:2]:
                await self.lead(member)


class Servers(Cluster):
    NO_BACKUP = "back up another member"

    def __init__(self, directory: Path, size: int = 3, flags: tuple[str, ...] = ()) -> None:
        super().__init__(directory, size, flags=(*UNSYNCED, *flags))

    async def put(self, member: MemberProcess, key: str) -> None:
        async with _client(member) as client:
            await client.put(key, "")

    async def read(self, member: MemberProcess, *, linearizable: bool = True) -> set[str]:
        async with _client(member) as client:
            found = await client.get("", prefix=True, serializable=not linearizable)
        return {pair.key.decode() for pair in found.kvs}

    async def add(self, member: MemberProcess, new: MemberProcess) -> None:
        async with _client(member) as client:
            if not any(new.peer_url in each.peer_urls for each in (await client.members()).members):
                await client.member_add([new.peer_url])

    async def hand_over(self, leader: MemberProcess, to: MemberProcess) -> None:
        async with _client(leader) as client:
            await client.move_leader(int((await status_of(to))["id"], 16))

    async def back_up(self, member: MemberProcess, backup: Path) -> None:
        done = await oarlock("snapshot", "save", backup, "--endpoints", member.endpoint, check=False)
        if done.returncode:
            raise OarlockError(done.stderr)

    async def restore(self, member: MemberProcess, backup: Path) -> None:
        names = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
        await oarlock("snapshot", "restore", backup, *(f"{name}={_flag(member, name)}" for name in names))


def _flag(member: MemberProcess, name: str) -> str:
    return member.command[member.command.index(name) + 1]


def set_flags(member: MemberProcess, **flags: str | None) -> None:
    """Change a member's flags for its next start. None removes a flag."""
    for name, value in flags.items():
        flag = f"--{name.replace('_', '-')}"
        if flag in member.command:
            at = member.command.index(flag)
            del member.command[at : at + 2]
        member.command += [] if value is None else [flag, value]


def listing(*members: MemberProcess) -> str:
    """Return the value of `--initial-cluster` for these members."""
    return ",".join(f"{member.name}={member.peer_url}" for member in members)


def _client(member: MemberProcess) -> Client:
    return Client(member.endpoint, timeout=REQUEST_SECONDS, retry=False)


class Replicas(Cluster):
    NO_BACKUP = "RequestTimeout"

    def __init__(self, directory: Path, size: int = 3, flags: tuple[str, ...] = ()) -> None:
        super().__init__(directory, size, program=(sys.executable, replica_program.__file__), flags=flags)

    async def put(self, member: MemberProcess, key: str) -> None:
        await _request(member, "put", key)

    async def read(self, member: MemberProcess, *, linearizable: bool = True) -> set[str]:
        return set(await _request(member, "read" if linearizable else "peek"))

    async def add(self, member: MemberProcess, new: MemberProcess) -> None:
        if all(each["name"] != new.name for each in (await status_of(member))["configuration"]["members"]):
            await _request(member, "add", new.name, new.peer_url)

    async def remove(self, member: MemberProcess, name: str) -> None:
        if any(each["name"] == name for each in (await status_of(member))["configuration"]["members"]):
            await _request(member, "remove", name)

    async def hand_over(self, leader: MemberProcess, to: MemberProcess) -> None:
        await _request(leader, "transfer", to.name)

    async def back_up(self, member: MemberProcess, backup: Path) -> None:
        await _request(member, "backup", str(backup), seconds=PATIENCE)

    async def restore(self, member: MemberProcess, backup: Path) -> None:
        peers = _flag(member, "--initial-cluster")
        await asyncio.to_thread(restore, backup, data_of(member), name=member.name, initial_cluster=peers)


async def _request(member: MemberProcess, *words: str, seconds: float = REQUEST_SECONDS) -> Any:
    async with asyncio.timeout(seconds):
        reader, writer = await asyncio.open_connection(replica_program.REQUEST_HOST, member.client_port)
        try:
            writer.write(f"{json.dumps(words)}\n".encode())
            answer = await reader.read()
        finally:
            writer.transport.abort()
    result, error = json.loads(answer) if answer else (None, "no answer")
    if error:
        raise OarlockError(f"{member.name} has failed to {words[0]}: {error}")
    return result


async def persist(claims: Callable[[], Awaitable[Any]], member: MemberProcess | None = None) -> Any:
    """Repeat requests until they succeed. If they never do, show the member's output."""
    try:
        return await comes_true(claims, *FAILURES)
    except FAILURES as error:
        raise AssertionError(f"{error!r}\n{member.log_tail() if member else ''}") from error


async def term_of(member: MemberProcess) -> int:
    return (await status_of(member))["term"]


async def shows(member: MemberProcess, condition: Callable[[Any], object]) -> Any:
    """Return a member's status, once it meets a condition."""

    async def claims() -> Any:
        status = await status_of(member)
        assert condition(status), f"{status}\n{member.log_tail()}"
        return status

    return await comes_true(claims)


async def metric(member: MemberProcess, name: str) -> float:
    _, page = await http_get(member.client_port, "/metrics")
    (value,) = [line.split()[1] for line in page.decode().splitlines() if line.startswith(f"{name} ")]
    return float(value)


async def oarlock(*words: object, check: bool = True) -> subprocess.CompletedProcess[str]:
    """Run a command of `oarlock`."""
    command = (sys.executable, "-m", "oarlock.cli", *map(str, words))
    return await asyncio.to_thread(run_program, *command, check=check)


async def doctor(*members: MemberProcess) -> str:
    endpoints = ",".join(member.endpoint for member in members)
    return (await oarlock("doctor", "--endpoints", endpoints, "--timeout", "30s", check=False)).stdout


def data_of(member: MemberProcess) -> Path:
    return member.directory / member.name


def take_data(member: MemberProcess, label: str) -> Path:
    """Kill a member, and move its data directory away."""
    member.kill()
    return data_of(member).rename(member.directory / f"{member.name}.{label}")


def copy_data(member: MemberProcess, label: str) -> Path:
    """Kill a member, and copy its data directory, as a snapshot of its disk does."""
    member.kill()
    copy = member.directory / f"{member.name}.{label}"
    subprocess.run(
        ["cp", "-a", "--sparse=always", data_of(member), copy], check=True
    )  # logs are preallocated
    return copy


def put_back(member: MemberProcess, data: Path) -> None:
    """Kill a member, and replace its data directory."""
    member.kill()
    shutil.rmtree(data_of(member), ignore_errors=True)
    data.rename(data_of(member))
