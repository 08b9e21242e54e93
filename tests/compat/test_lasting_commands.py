"""Commands that run until they are stopped print the same as `etcdctl` and exit like it."""

import asyncio
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

import pytest

from oarlock.client import Client
from oarlock.rpc.grpc import RpcError
from oarlock.server.processes import ProcessCluster
from tests.compat.test_command_line import comparable

pytestmark = pytest.mark.processes


@pytest.fixture
def programs(etcdctl_binary: str) -> list[list[str]]:
    return [[etcdctl_binary], [sys.executable, "-m", "oarlock.cli"]]


@asynccontextmanager
async def running(program: Sequence[str], *arguments: str) -> AsyncIterator[Process]:
    process = await asyncio.create_subprocess_exec(*program, *arguments, stdin=PIPE, stdout=PIPE, stderr=PIPE)
    try:
        async with asyncio.timeout(120):
            yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def read(process: Process, lines: int) -> str:
    assert process.stdout is not None
    return comparable("".join([(await process.stdout.readline()).decode() for _ in range(lines)]))


def say(process: Process, text: str) -> None:
    assert process.stdin is not None
    process.stdin.write(text.encode())


@pytest.mark.parametrize("arguments", [["lock", "door"], ["elect", "chair", "me"]])
async def test_a_signal_releases_the_lock_or_leadership(
    client: Client, server: ProcessCluster, programs: list[list[str]], arguments: list[str]
) -> None:
    printed = []
    for program in programs:
        async with running(program, "--endpoints", server.endpoints[0], *arguments) as process:
            printed.append(await read(process, 2))
            process.send_signal(signal.SIGTERM)
            assert await process.wait() == 0
            assert (await client.get(f"{arguments[1]}/", prefix=True)).kvs == []
    assert printed[0] == printed[1]
    assert printed[0].startswith(f"{arguments[1]}/ID\n")


async def test_elect_listen_prints_each_leader(
    client: Client, server: ProcessCluster, programs: list[list[str]]
) -> None:
    for program in programs:
        async with running(program, "--endpoints", server.endpoints[0], "elect", "seat", "-l") as process:
            async with client.election("seat").campaign("first") as leadership:
                assert await read(process, 2) == "seat/ID\nfirst\n"
                await leadership.proclaim("still first")
                assert await read(process, 2) == "seat/ID\nstill first\n"
            process.send_signal(signal.SIGINT)
            assert await process.wait() == 0


async def test_standard_input_can_request_many_watches(
    client: Client, server: ProcessCluster, programs: list[list[str]]
) -> None:
    start = (await client.put("seen", "1")).header.revision
    for program in programs:
        async with running(program, "--endpoints", server.endpoints[0], "watch", "-i") as process:
            say(process, f"watch seen --rev {start}\n")
            assert await read(process, 3) == "PUT\nseen\n1\n"
            say(process, f"nonsense\nwatch --prefix see --rev {start}\n")
            assert await read(process, 3) == "PUT\nseen\n1\n"
            say(process, "progress\n")
            assert await read(process, 2) == f"progress notify: {start}\n" * 2
            assert process.stdin is not None
            process.stdin.close()
            assert await process.wait() == 3


async def test_a_lease_is_renewed_until_it_is_revoked(
    client: Client, server: ProcessCluster, programs: list[list[str]]
) -> None:
    for program in programs:
        lease = (await client.lease_grant(6)).id
        arguments = ("--endpoints", server.endpoints[0], "lease", "keep-alive", f"{lease:x}")
        async with running(program, *arguments) as process:
            async with client.lease_keep_alive(lease):  # a program may take long to start
                assert (await read(process, 1)).startswith("lease ID keepalived with TTL(")
            await client.lease_revoke(lease)
            assert await process.wait() == 0
            assert (await read(process, 9)).endswith("lease ID expired or revoked.\n")


async def test_the_command_of_a_lock_ends_when_the_lock_is_lost(
    client: Client, server: ProcessCluster
) -> None:
    """etcdctl does not stop the command."""
    program = (sys.executable, "-m", "oarlock.cli", "--endpoints", server.endpoints[0])
    async with running(
        program, "lock", "--ttl", "30", "gone", "--", "sh", "-c", "echo; exec sleep 60"
    ) as process:
        await read(process, 1)
        for lease in await client.leases():
            with suppress(RpcError):  # the command exited before the signal
                await client.lease_revoke(lease)
        assert await process.wait() == 1
        assert process.stderr is not None
        assert b"expired or revoked" in await process.stderr.read()


async def test_a_prefix_is_mirrored(
    client: Client, server: ProcessCluster, programs: list[list[str]]
) -> None:
    endpoint = server.endpoints[0]
    arguments = ("make-mirror", "--prefix", "from/", "--dest-prefix", "to/", endpoint)
    for program in programs:
        await client.put("from/a", "there before")
        async with (
            client.watch("to/", prefix=True) as copies,
            running(program, "--endpoints", endpoint, *arguments),
        ):
            assert (await anext(copies)).kv.value == b"there before"
            await client.put("from/b", "new")
            assert (await anext(copies)).kv.key == b"to/b"
            await client.delete("from/", prefix=True)
            assert {(await anext(copies)).type for _ in range(2)} == {"DELETE"}
