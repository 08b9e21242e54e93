"""Three members on SQLite back up to rclone's S3 server, through kills, an outage and the loss of all disks.

In the end, they also ship their log there.

unshare -r --net --mount --pid --mount-proc --kill-child python -m tests.integration.s3_backups DIRECTORY
"""

import asyncio
import logging
import multiprocessing
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec
import s3fs

import oarlock
from oarlock.cli import run
from oarlock.library.backup import schedule as backup_schedule
from oarlock.library.backup.catalog import Catalog
from oarlock.library.backup.places import StoreFailure
from oarlock.library.backup.store import BackupStore, open_backup
from oarlock.library.backup_file import write_backup
from oarlock.library.past.replay import newest_snapshot
from oarlock.library.replica import Replica
from oarlock.monitoring.status_pages import open_page
from oarlock.raft.types import Configuration, Snapshot
from oarlock.storage.snapshot_file import Label
from tests.polling import PATIENCE, insist

LOCATION, FILES, SECRET = "s3://bucket/shop", Path("s3/bucket/shop"), "dummy-secret"
PORTS = {"a": 7001, "b": 7002, "c": 7003}


class Shop(oarlock.SqliteMachine):
    # The picture makes each upload one of two parts.
    schema = """
        create table orders (id integer primary key);
        create table pictures (data);
        insert into pictures values (zeroblob(6000000));
    """

    @oarlock.command
    def order(self) -> int:
        self.db.execute("insert into orders default values")
        return self.count()

    @oarlock.query
    def count(self) -> int:
        return self.db.execute("select count(*) from orders").fetchone()[0]


def isolate() -> None:
    """Point the S3 client at loopback, with dummy keys. Refuses to run outside a new network namespace."""
    assert len(Path("/proc/self/net/route").read_text().splitlines()) <= 1, "this host has a network"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for name in [each for each in os.environ if each.startswith("AWS_") or each.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ.update(
        AWS_ENDPOINT_URL="http://127.0.0.1:9000",
        AWS_ACCESS_KEY_ID="dummy",
        AWS_SECRET_ACCESS_KEY=SECRET,
        AWS_EC2_METADATA_DISABLED="true",
        AWS_CONFIG_FILE=os.devnull,
        AWS_SHARED_CREDENTIALS_FILE=os.devnull,
        AWS_MAX_ATTEMPTS="1",
    )


def wait_for(condition: Callable[[], object]) -> None:
    def claims() -> None:
        with suppress(OSError, oarlock.OarlockError):
            if condition():
                return
        raise AssertionError(condition)

    insist(claims)


def start_store() -> subprocess.Popen[bytes]:
    FILES.parent.mkdir(parents=True, exist_ok=True)
    options = ["--addr=127.0.0.1:9000", f"--auth-key=dummy,{SECRET}", f"--config={os.devnull}", "--quiet"]
    server = subprocess.Popen(["rclone", "serve", "s3", "s3", *options])
    wait_for(lambda: socket.create_connection(("127.0.0.1", 9000)).close() is None)
    return server


def run_member(name: str, options: dict[str, float]) -> None:
    """Run a member. If the file `hold` exists, it freezes after the next part that it uploads."""
    upload = s3fs.S3File._upload_chunk

    def upload_and_hold(file: s3fs.S3File, final: bool = False) -> object:
        result = upload(file, final)
        with suppress(FileNotFoundError):
            if Path("hold").read_text() == str(final):
                Path("hold").rename(f"held-{name}")
                os.kill(os.getpid(), signal.SIGSTOP)
        return result

    async def serve() -> None:
        async with Replica(
            Shop(),
            name=name,
            data_dir=f"disks/{name}",
            initial_cluster={each: f"http://127.0.0.1:{port}" for each, port in PORTS.items()},
            serve=f"http://127.0.0.1:{PORTS[name] + 100}",
            monitor=PORTS[name] + 200,
            backups=oarlock.Backups(LOCATION, **{"every": 2, "keep": 2, "restore": True} | options),
        ) as replica:
            raise await replica.failed

    s3fs.S3File._upload_chunk = upload_and_hold
    backup_schedule.GRACE_SECONDS_MIN = 0
    logging.basicConfig(level=logging.INFO, format=f"%(asctime)s {name}: %(message)s")
    asyncio.run(serve())


def status(name: str) -> oarlock.Status:
    with open_page(f"http://127.0.0.1:{PORTS[name] + 200}/status", PATIENCE, None) as page:
        return msgspec.json.decode(page.read(), type=oarlock.Status)


def order() -> int:
    async def submit() -> int:
        urls = [f"http://127.0.0.1:{port + 100}" for port in PORTS.values()]
        async with oarlock.connect(Shop, urls, request_timeout=PATIENCE) as client:
            return await client.submit(Shop.order)

    return asyncio.run(submit())


def backups() -> list[Path]:
    return sorted(FILES.glob("*.backup"), key=lambda each: Catalog([each.name]).newest())


def wait_for_backup(orders: int) -> None:
    def has_them() -> bool:
        if not backups() or any(status(name).machine.backups.newest != backups()[-1].name for name in PORTS):
            return False
        oarlock.replay(shop := Shop(), backups()[-1])
        return shop.count() == orders

    wait_for(lambda: all(status(name).machine and status(name).machine.backups for name in PORTS))
    wait_for(has_them)


def count_in_location() -> int:
    """Return how many orders the server's files have. Members could not be forked after a use of s3fs."""
    shutil.rmtree("trial", ignore_errors=True)
    oarlock.restore(FILES, "trial", name="x", initial_cluster="x=http://127.0.0.1:1")
    oarlock.replay(shop := Shop(), newest_snapshot(Path("trial")))
    return shop.count()


class Members(dict[str, multiprocessing.Process]):
    def start(self, **options: float) -> None:
        for name in PORTS.keys() - self.keys():
            self[name] = multiprocessing.get_context("fork").Process(
                target=run_member, args=[name, options], daemon=True
            )
            self[name].start()

    def kill(self, *names: str) -> None:
        for name in set(names):
            self[name].kill()
            self.pop(name).join()

    def order_until_upload(self, *, is_last_part: bool) -> tuple[int, str]:
        """Return the number of orders, and the member that is frozen in the upload of their backup."""
        Path("hold").write_text(str(is_last_part))
        orders = order()
        wait_for(lambda: not Path("hold").exists())
        [held] = Path().glob("held-*")
        held.unlink()
        return orders, held.name[-1]


def ship_and_restore_the_log(members: Members) -> None:
    def pieces() -> set[Path]:
        return set(FILES.glob("*.pieces/*.piece"))

    members.kill(*PORTS)
    members.start(log_every=0.2, every=3600)
    for _ in range(2):  # The kill may have left a gap, and a backup may then have the first order.
        orders = order()
        wait_for(lambda: count_in_location() == orders)  # noqa: B023
    members.kill(*PORTS)
    shutil.rmtree("disks")
    oarlock.replay(newest := Shop(), backups()[-1])
    assert newest.count() < orders
    members.start(log_every=0.2)
    assert order() == orders + 1
    print("new members came back with the shipped log", flush=True)

    wait_for_backup(orders + 1)
    earlier = pieces()
    wait_for_backup(order())
    wait_for(lambda: pieces() - earlier)
    later = pieces() - earlier
    for _ in range(2):
        wait_for_backup(order())
    wait_for(lambda: later - pieces())
    print("pieces were pruned with their backup", flush=True)


def main(members: Members) -> None:
    store = start_store()
    members.start()
    wait_for_backup(order())

    for is_last_part in (False, True):
        orders, writer = members.order_until_upload(is_last_part=is_last_part)
        members.kill(writer, *[name for name in PORTS if name != writer and status(name).role == "leader"])
        members.start()
        wait_for_backup(orders)
    print("the backups went on after two kills of the leader and the uploading member", flush=True)

    store.kill()
    store.wait()
    orders = order()
    wait_for(lambda: (found := status("a").machine.backups).overdue and found.problem)
    store = start_store()
    wait_for_backup(orders)
    wait_for(lambda: not status("a").machine.backups.overdue)
    print("they were overdue while the store was away, and have caught up", flush=True)

    members.order_until_upload(is_last_part=True)
    members.kill(*PORTS)
    store.terminate()
    store.wait()
    shutil.rmtree("disks")
    before = backups()
    for each in before:
        open_backup(each).verify()
    oarlock.replay(newest := Shop(), before[-1])
    assert newest.count() >= orders
    assert not before[0].name.startswith("000001")
    members.start()
    wait_for(lambda: all("cannot list the backups" in status(name).waiting for name in PORTS))
    store = start_store()
    assert order() == newest.count() + 1
    wait_for_backup(newest.count() + 1)
    assert set(before) < set(backups())
    print(f"new members came back with {newest.count()} orders from {before[-1].name}", flush=True)

    ship_and_restore_the_log(members)

    url = f"{LOCATION}/{before[-1].name}"
    assert run(["inspect", url]) == 0
    assert (
        run(["replica", "restore", LOCATION, "all", "--name=x", "--initial-cluster=x=http://127.0.0.1:1"])
        == 0
    )
    assert run(["replica", "restore", url, "copy", "--name=x", "--initial-cluster=x=http://127.0.0.1:1"]) == 0
    # A small file is uploaded in one request, and the server then keeps a checksum of it.
    write_backup(Path("small"), Snapshot(1, 1, Configuration()), [b"state"])
    small = Catalog(()).next_of(1, 1, 1, "20260101T000000Z")
    assert BackupStore("s3://bucket/small").add(small, open_backup("small"), Label(0), member=1)
    with suppress(StoreFailure):
        raise AssertionError(f"a mistyped bucket looks empty: {BackupStore('s3://bukcet/shop').catalog()}")
    store.kill()


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    isolate()
    running = Members()
    try:
        main(running)
    finally:
        running.kill(*running)
