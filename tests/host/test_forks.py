"""Forked children keep nothing of a member in their parent: real processes, real signals."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import oarlock
from oarlock.host.forks import keep_from_children
from oarlock.server.processes import PortReservation
from tests.polling import PATIENCE, eventually

PROGRAM = """
import asyncio, gc, os, sys, time
import oarlock
from tests.host.test_forks import Notes

async def main(data_dir, cluster):
    replica = oarlock.Replica(Notes(), name="a", data_dir=data_dir, initial_cluster=cluster)
    async with replica:
        await replica.wait_for_leader(60)
        if os.fork() == 0:
            del replica
            gc.collect()
            print("child", os.getpid(), flush=True)
            time.sleep(600)
            os._exit(0)
        await replica.submit(Notes.write, "the parent goes on")
        print("parent", os.getpid(), flush=True)
        await asyncio.sleep(600)

if sys.argv[1] == "uvloop":
    import uvloop
    uvloop.install()
asyncio.run(main(*sys.argv[2:]))
"""


class Notes(oarlock.StateMachine):
    def __init__(self) -> None:
        self.lines: list[str] = []

    @oarlock.command
    def write(self, line: str) -> None:
        self.lines.append(line)

    @oarlock.query
    def read(self) -> list[str]:
        return self.lines


@pytest.fixture
def peers() -> Iterator[dict[str, str]]:
    with contextlib.closing(PortReservation()) as ports:
        yield {name: f"http://127.0.0.1:{ports.take()}" for name in "ab"}


@pytest.mark.processes
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
async def test_a_killed_member_restarts_at_once_while_a_forked_child_is_alive(
    tmp_path: Path, peers: dict[str, str], loop: str
) -> None:
    cluster = ",".join(f"{name}={url}" for name, url in peers.items())
    async with oarlock.Replica(Notes(), name="b", data_dir=None, initial_cluster=peers) as other:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", PROGRAM, loop, str(tmp_path / "a"), cluster), stdout=subprocess.PIPE
        )
        assert process.stdout is not None
        lines = [(await process.stdout.readline()).split() for _ in range(2)]
        pids = {who.decode(): int(pid) for who, pid in lines}
        try:
            os.kill(pids["parent"], signal.SIGKILL)

            async def noticed() -> bool:
                return not other.status().peers[0].connection.connected

            await eventually(noticed)
            async with oarlock.Replica(
                Notes(), name="a", data_dir=tmp_path / "a", initial_cluster=peers
            ) as again:
                assert await again.within(PATIENCE).query(Notes.read) == ["the parent goes on"]
            os.kill(pids["child"], 0)  # raises if the child is gone
        finally:
            os.kill(pids["child"], signal.SIGKILL)
            await process.communicate()  # reads all output, which closes the pipe


@pytest.mark.processes
def test_a_child_keeps_a_file_that_reuses_the_number_of_a_members_file(tmp_path: Path) -> None:
    """The child closes the member's file, writes to the files that it still has, and exits."""
    names = ("members", "closed", "users")
    paths = [tmp_path / name for name in names]
    members, closed = (os.open(path, os.O_RDWR | os.O_CREAT) for path in paths[:2])
    keep_from_children(members)
    keep_from_children(closed)
    os.close(closed)
    users = os.open(paths[2], os.O_RDWR | os.O_CREAT)
    assert users == closed
    child = os.fork()
    if child == 0:
        os.write(members, b"child")
        os.write(users, b"child")
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    os.write(members, b"parent")
    os.close(members)
    os.close(users)
    assert [path.read_bytes() for path in paths] == [b"parent", b"", b"child"]


WITHOUT_INODES = """
import asyncio, os, socket, stat, sys
from oarlock.host.forks import keep_connection_from_children

async def main():
    with socket.create_server(("127.0.0.1", 0)) as server:
        (_, kept), (_, closed) = [await asyncio.open_connection(*server.getsockname()) for _ in range(2)]
        ours, reused = (each.get_extra_info("socket").fileno() for each in (kept, closed))
        keep_connection_from_children(kept.transport)
        keep_connection_from_children(closed.transport)
        closed.close()
        await closed.wait_closed()
        os.dup2(server.fileno(), reused)
        if not os.fork():
            print([stat.S_ISSOCK(os.fstat(each).st_mode) for each in (ours, reused)], flush=True)
            os._exit(0)
        os.wait()

__import__(sys.argv[1]).run(main())
"""


@pytest.mark.processes
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_on_macos_a_child_keeps_a_socket_that_has_the_number_of_a_closed_connection(loop: str) -> None:
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1] / "systems/macos")}
    command = [sys.executable, "-c", WITHOUT_INODES, loop]
    assert subprocess.check_output(command, env=environment, timeout=PATIENCE) == b"[False, True]\n"
