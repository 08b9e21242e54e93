"""A store gets one call at a time. A call that stalls fails, takes no further step, and is tried anew."""

import asyncio
import errno
import re
import threading

import pytest

from oarlock.library.backup import places, store_thread
from oarlock.library.backup import store as stores
from oarlock.library.backup.catalog import Catalog
from oarlock.library.backup.places import StoreFailure
from oarlock.library.backup.restore import restore_member
from oarlock.library.backup.store import BackupStore, open_backup
from oarlock.library.backup_file import write_backup
from oarlock.library.identity import BootstrapArguments
from oarlock.raft.types import Configuration, Snapshot
from oarlock.storage.snapshot_file import Label
from tests.polling import PATIENCE, comes_true, until

NEW = Catalog(()).next_of(1, 1, 1, "20260101T000000Z")
SIZE = 3 << 20


@pytest.fixture
def store(tmp_path):
    store = BackupStore(str(tmp_path / "store"))
    yield store
    store.close()


@pytest.fixture
def source(tmp_path):
    write_backup(tmp_path / "source", Snapshot(1, 1, Configuration()), [bytes(SIZE)])
    return open_backup(tmp_path / "source")


class Gate:
    """Holds the calls of a method of directories."""

    def __init__(self, monkeypatch, method):
        self.opened, self.threads, original = threading.Event(), [], getattr(places._Directory, method)

        def held(*arguments):
            self.threads.append(threading.current_thread())
            self.opened.wait(PATIENCE)
            return original(*arguments)

        monkeypatch.setattr(places._Directory, method, held)

    async def drain(self):
        self.opened.set()
        await until(lambda: not any(each.is_alive() for each in self.threads))


async def test_a_call_waits_for_the_one_before(store, monkeypatch):
    gate, order = Gate(monkeypatch, "names"), []
    first = asyncio.create_task(store.call(lambda: order.append(store.catalog().names)))
    await until(lambda: gate.threads)
    second = asyncio.create_task(store.call(order.append, "second"))
    await asyncio.wait([second], timeout=0.05)
    gate.opened.set()
    await asyncio.gather(first, second)
    assert order == [(), "second"]


@pytest.mark.real_time  # The store's thread has a timeout on the real clock.
async def test_each_stall_doubles_the_limit_and_hanging_threads_do_not_pile_up(store, monkeypatch):
    monkeypatch.setattr(stores, "STALL_SECONDS", 0.01)
    monkeypatch.setattr(store_thread, "THREADS_MAX", 3)
    gate = Gate(monkeypatch, "names")
    limits = []
    while True:
        with pytest.raises(
            StoreFailure, match="cannot list the backups: the store does not respond"
        ) as raised:
            await store.call(store.catalog)
        if "3 earlier calls still wait" in str(raised.value):
            break
        limits.append(store._thread.limit)
    assert limits[:3] == [0.01, 0.02, 0.04]
    assert len(gate.threads) <= 3
    await gate.drain()
    store._limits["catalog"] = PATIENCE
    assert (await comes_true(lambda: store.call(store.catalog), StoreFailure)).names == ()
    assert store._limits["catalog"] < PATIENCE


async def test_an_abandoned_call_takes_no_further_step(store, source, monkeypatch, tmp_path):
    gate = Gate(monkeypatch, "create")
    adding = asyncio.create_task(store.call(store.add, NEW, source, Label(0), 1))
    await until(lambda: gate.threads)
    adding.cancel()
    await asyncio.wait([adding])
    await gate.drain()
    assert [each.stat().st_size for each in (tmp_path / "store").iterdir()] == [0]
    assert await store.call(store.add, NEW, source, Label(0), 1)
    assert store.catalog().names == (NEW.name,)


async def test_a_key_that_can_neither_read_nor_delete_leaves_one_copy(store, source, monkeypatch):
    def deny(*arguments):
        raise PermissionError("Access Denied")

    monkeypatch.setattr(places._Directory, "remove", deny)
    with monkeypatch.context() as patch:
        patch.setattr(places._Directory, "read", deny)
        for _ in range(3):
            with pytest.raises(StoreFailure, match=r"cannot read unfinished.*Access Denied"):
                await store.call(store.add, NEW, source, Label(0), 1)
    assert len(store.catalog().names) == 1
    assert await store.call(store.add, NEW, source, Label(0), 1)


def test_a_restore_downloads_its_backup_once(store, source, monkeypatch, tmp_path):
    store.add(NEW, source, Label(0), 1)
    sizes, read = [], places._Directory.read
    monkeypatch.setattr(places._Directory, "read", lambda *it: sizes.append(it[-1]) or read(*it))
    origin = BootstrapArguments.of("a", "shop", "a=http://127.0.0.1:1", None, None)
    restore_member(store.open(NEW.name), tmp_path / "data", origin)
    assert SIZE < sum(sizes) < 1.1 * SIZE


@pytest.mark.parametrize(
    "secret", ["wJal/rXUt/nFEMI", "wJal+rXUt%2FnFEMI", "wJal?rXUt#nFEMI", "wJal:rXUt@nFEMI"]
)
@pytest.mark.slow
def test_no_piece_of_a_secret_is_shown(secret, monkeypatch):
    for name, value in {
        "AWS_ENDPOINT_URL": "http://127.0.0.1:1",
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": "dummy",
        "AWS_EC2_METADATA_DISABLED": "true",
    }.items():
        monkeypatch.setenv(name, value)
    url = f"s3://AKIA:{secret}@bucket/shop"
    with pytest.raises(StoreFailure, match="takes no keys from a URL") as refused:
        BackupStore(url).catalog()
    with pytest.raises(StoreFailure, match="invalid name") as raised, places.reporting(url, "list"):
        raise ValueError(
            f"invalid name {url.split('/')[2]!r}, or port {re.split('[/?:]', secret)[0].lower()!r}"
        )
    for piece in ("wjal", "rxut", "nfemi"):
        assert piece not in f"{refused.value} {raised.value}".lower()


async def test_a_panic_of_a_driver_is_a_failure_of_the_store(store, monkeypatch):
    def panic(place):
        raise BaseException("panic")

    monkeypatch.setattr(places._Directory, "names", panic)
    with pytest.raises(StoreFailure, match="cannot list the backups: BaseException: panic"):
        await store.call(store.catalog)


def test_a_read_only_directory_names_the_setting_of_systemd():
    with pytest.raises(StoreFailure, match="ReadWritePaths"), places.reporting("/share", "write"):
        raise OSError(errno.EROFS, "Read-only file system")
