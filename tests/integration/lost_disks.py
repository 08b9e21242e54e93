"""Three members with separate file systems lose all disks, and come back from S3, SFTP or a shared directory.

unshare -r --net --mount --pid --mount-proc --kill-child python -m tests.integration.lost_disks DIRECTORY KIND

A server is reached through a proxy, which lets one connection fall silent in a backup, and one in a restore.
"""

import asyncio
import ctypes
import logging
import multiprocessing
import os
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import fsspec

import oarlock
from oarlock.host.native_threads import has_application_threads
from oarlock.library.backup import store
from oarlock.library.backup.catalog import Catalog
from tests.integration.s3_backups import PORTS, SECRET, Shop, isolate, order, status, wait_for

PROXY_PORT, SERVER_PORT = 9000, 9001
STALL_AFTER_BYTES = 2_000_000
"""A third of a backup."""
CLONE_NEWNS = 0x20000


def run_proxy() -> None:
    """Forward connections. A file `stall-up` or `stall-down` silences the next large transfer that way."""

    tasks = []  # asyncio would drop the task of a silent connection.

    def is_due(direction: str, count: int) -> bool:
        with suppress(FileNotFoundError):
            if count > STALL_AFTER_BYTES:
                os.unlink(f"stall-{direction}")
                return True
        return False

    async def forward(reader, writer, direction, silent) -> None:
        count = 0
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                count += len(data)
                if is_due(direction, count):
                    silent.set()
                if not silent.is_set():
                    writer.write(data)
                    await writer.drain()
        if not silent.is_set():
            writer.close()

    async def connect(reader, writer) -> None:
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", SERVER_PORT)
        silent = asyncio.Event()
        tasks.append(asyncio.current_task())
        await asyncio.gather(
            forward(reader, server_writer, "up", silent), forward(server_reader, writer, "down", silent)
        )

    async def serve() -> None:
        await (await asyncio.start_server(connect, "127.0.0.1", PROXY_PORT)).serve_forever()

    asyncio.run(serve())


def start_server(kind: str) -> str:
    """Serve the directory `store`, and return the location of `store/bucket/shop`."""
    Path("store/bucket").mkdir(parents=True)
    if kind == "directory":
        return str(Path("store/bucket/shop").absolute())
    login = [f"--auth-key=dummy,{SECRET}"] if kind == "s3" else ["--user=dummy", f"--pass={SECRET}"]
    options = [f"--addr=127.0.0.1:{SERVER_PORT}", f"--config={os.devnull}", "--cache-dir=cache", "--quiet"]
    subprocess.Popen(["rclone", "serve", kind, "store", *login, *options])
    wait_for(lambda: socket.create_connection(("127.0.0.1", SERVER_PORT)).close() is None)
    fork(run_proxy)
    fsspec.config.conf["sftp"] = {"look_for_keys": False, "allow_agent": False}
    return "s3://bucket/shop" if kind == "s3" else f"sftp://dummy:{SECRET}@127.0.0.1:{PROXY_PORT}/bucket/shop"


def run_member(name: str, location: str) -> None:
    """Run a member on a file system that only this process sees, and that ends with it."""

    async def serve() -> None:
        async with oarlock.Replica(
            Shop(),
            name=name,
            data_dir="disk/data",
            initial_cluster={each: f"http://127.0.0.1:{port}" for each, port in PORTS.items()},
            serve=f"http://127.0.0.1:{PORTS[name] + 100}",
            monitor=PORTS[name] + 200,
            backups=oarlock.Backups(location, every=1, keep=2, restore=True),
        ) as replica:
            while not (await asyncio.wait([replica.failed], timeout=0.2))[0]:
                count = sum(each.name == "oarlock-store" for each in threading.enumerate())
                await asyncio.to_thread(
                    Path(f"{name}.threads").write_text, f"{count} {has_application_threads()}"
                )

    assert ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0
    subprocess.run(["mount", "-t", "tmpfs", "disk", "disk"], check=True)
    store.STALL_SECONDS = 8.0
    logging.basicConfig(filename="log", format=f"%(asctime)s {name}: %(message)s")
    asyncio.run(serve())


def fork(function, *arguments) -> multiprocessing.Process:
    process = multiprocessing.get_context("fork").Process(target=function, args=arguments, daemon=True)
    process.start()
    return process


def lose(members: list[multiprocessing.Process]) -> None:
    for each in members:
        each.kill()
        each.join()


def is_backed_up(orders: int) -> bool:
    directory = Path("store/bucket/shop")
    if (newest := Catalog(os.listdir(directory)).newest()) is None:
        return False
    oarlock.replay(shop := Shop(), directory / newest.name)
    return shop.count() == orders


def backups_of(name: str):
    machine = status(name).machine
    return machine and machine.backups


def is_healthy(name: str) -> bool:
    return bool((found := backups_of(name)) and found.newest and not (found.overdue or found.problem))


def is_logged(text: str) -> bool:
    return text in Path("log").read_text()


def main(kind: str) -> None:
    Path("disk").mkdir()
    location, has_server = start_server(kind), kind != "directory"
    if not has_server:
        members = [fork(run_member, name, "disk/backups") for name in PORTS]
        order()
        wait_for(lambda: all((it := backups_of(name)) and "do not share" in it.problem for name in PORTS))
        lose(members)
        Path("log").unlink()

    members = [fork(run_member, name, location) for name in PORTS]
    Path("stall-up").touch()
    assert [order(), order()] == [1, 2]
    wait_for(lambda: is_backed_up(2))
    if has_server:
        wait_for(lambda: is_logged("cannot write a backup: the store does not respond"))
    wait_for(lambda: all(map(is_healthy, PORTS)))
    # The stalled threads have ended. Only paramiko's are taken for the application's.
    wait_for(lambda: all(Path(f"{name}.threads").read_text() == f"1 {kind == 'sftp'}" for name in PORTS))
    lose(members)

    assert not os.listdir("disk")
    Path("stall-down").touch()
    members = [fork(run_member, name, location) for name in PORTS]
    if has_server:
        wait_for(lambda: is_logged("the restore is retried"))
    assert order() == 3
    wait_for(lambda: is_backed_up(3) and all(map(is_healthy, PORTS)))
    assert not is_logged("do not share")
    assert not is_logged(SECRET)
    lose(members)
    print("all members came back", flush=True)


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    isolate()
    main(sys.argv[2])
