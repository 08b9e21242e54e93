"""Starts PostgreSQL with two standbys, one of which has to fsync each commit."""

import asyncio
import os
import secrets
import shutil
import signal
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import asyncpg

from harness.members import stop
from oarlock.errors import OarlockError
from oarlock.server.processes import HOST, TIMEOUT

CONFIGURATION = """
    synchronous_standby_names = 'ANY 1 (*)'
    unix_socket_directories = ''
    wal_sender_timeout = 0
    wal_receiver_timeout = 0
    log_min_messages = panic
"""
HAS_STANDBYS = "select count(*) = 2 from pg_stat_replication where sync_state = 'quorum'"


def find_postgres() -> Path | None:
    """Return the directory of the server's programs, which Debian does not put on the PATH."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return Path(initdb).resolve().parent if initdb else None


async def wait_until(condition: Callable[[], Awaitable[Any]]) -> None:
    async with asyncio.timeout(TIMEOUT):
        while not await condition():  # noqa: ASYNC110
            await asyncio.sleep(0.05)


async def start_servers(
    programs: Path, stack: AsyncExitStack, directory: Path, ports: list[int]
) -> list[str]:
    """Return the URLs of a new primary and its standbys."""
    password = secrets.token_hex()
    (directory / "password").write_text(password)
    options = {"cwd": directory, "stdout": subprocess.DEVNULL, "env": {"PGPASSWORD": password}}
    if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
        options["user"] = "nobody"
        shutil.chown(directory, "nobody")

    async def start(program: str, flags: str) -> asyncio.subprocess.Process:
        return await asyncio.create_subprocess_exec(programs / program, *flags.split(), **options)

    async def succeeds(program: str, flags: str) -> bool:
        return await (await start(program, flags)).wait() == 0

    for port in ports:
        if port == ports[0]:
            created = await succeeds("initdb", f"-D {port} -U shop -A scram-sha-256 --pwfile password")
        else:
            created = await succeeds("pg_basebackup", f"-D {port} -U shop -h {HOST} -p {ports[0]} -c fast -R")
        if not created:
            raise OarlockError("cannot create a PostgreSQL server; see its output above")
        with (directory / f"{port}/postgresql.conf").open("a") as file:
            file.write(CONFIGURATION)
        server = await start("postgres", f"-D {port} -h {HOST} -p {port}")
        stack.push_async_callback(stop, server, signal.SIGQUIT)
        await wait_until(partial(succeeds, "pg_isready", f"-h {HOST} -p {port}"))
    urls = [f"postgresql://shop:{password}@{HOST}:{port}/postgres" for port in ports]
    async with asyncpg.create_pool(urls[0], min_size=1) as primary:
        await wait_until(partial(primary.fetchval, HAS_STANDBYS))
    return urls
