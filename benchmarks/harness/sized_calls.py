"""Each kind of call, with arguments or results of any size, and the members that answer it.

This also runs on the previous release, so it only uses the public API of that release.
"""

import asyncio
import random
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import oarlock
import oarlock.client
import oarlock.sync

KIB, MIB = 1 << 10, 1 << 20
SMALLEST = 64
COMMAND_MAX, ETCD_REQUEST_MAX, TRANSACTION_READ_MAX, RESULT_MAX = 2 * MIB, 3 * MIB // 2, 16 * MIB, 64 * MIB
"""The limits in the manual. Calls with a higher limit, or with none, are measured up to `RESULT_MAX`."""
_HEADROOM = 8 * KIB
"""What the largest size leaves for the rest of its message."""
_TIMEOUT = 120.0
_HOST = "127.0.0.1"


class Kind(NamedTuple):
    """A kind of call.

    Attributes:
        members: The process IDs of the members; none if the member runs in this process.
        prepare: Returns a function that makes one call of a given size, and checks its result.
    """

    name: str
    limit: int
    members: list[int]
    prepare: Callable[[int], Callable[[], object]]

    @property
    def sizes(self) -> list[int]:
        return sizes_up_to(self.limit)


def sizes_up_to(limit: int) -> list[int]:
    doubled = (SMALLEST << shift for shift in range(limit.bit_length()))
    return [*(size for size in doubled if size < limit), limit - _HEADROOM]


def _expect(found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"a call returned {found!r:.100}, not {expected!r:.100}")


# ---- A class of one's own


@dataclass(frozen=True)
class Row:
    number: int
    text: str


@lru_cache(maxsize=2)
def _blob(size: int) -> bytes:
    return b"x" * size


@lru_cache(maxsize=2)
def _rows(size: int) -> list[Row]:
    """Return records that take at most 1 KiB each in a message."""
    return [Row(number, "x" * (min(size, KIB) - 32)) for number in range(max(size // KIB, 1))]


class Sized(oarlock.StateMachine):
    """Stores next to nothing, so that a call costs only what it takes to carry its argument and result."""

    written: int

    def __init__(self) -> None:
        self.written = 0

    @oarlock.command
    def write_bytes(self, data: bytes) -> int:
        self.written += 1
        return len(data)

    @oarlock.command
    def write_rows(self, rows: list[Row]) -> int:
        self.written += 1
        return len(rows)

    @oarlock.command
    def pop_bytes(self, size: int) -> bytes:
        return _blob(size)

    @oarlock.query
    def find_bytes(self, data: bytes) -> int:
        return len(data)

    @oarlock.query
    def read_bytes(self, size: int) -> bytes:
        return _blob(size)

    @oarlock.query
    def read_rows(self, size: int) -> list[Row]:
        return _rows(size)


def _own_kinds(label: str, handle: Any, finish: Callable[[Any], Any], members: list[int]) -> Iterator[Kind]:
    def sending(call: Any, method: Any, make: Any, size: int) -> Callable[[], None]:
        value = make(size)
        return lambda: _expect(finish(call(method, value)), len(value))

    def receiving(call: Any, method: Any, make: Any, size: int) -> Callable[[], None]:
        length = len(make(size))
        return lambda: _expect(len(finish(call(method, size))), length)

    for name, limit, *arguments in (
        ("command, bytes in", COMMAND_MAX, sending, handle.submit, Sized.write_bytes, _blob),
        ("command, records in", COMMAND_MAX, sending, handle.submit, Sized.write_rows, _rows),
        ("command, bytes out", RESULT_MAX, receiving, handle.submit, Sized.pop_bytes, _blob),
        ("query, bytes in", 16 * MIB, sending, handle.query, Sized.find_bytes, _blob),
        ("query, bytes out", RESULT_MAX, receiving, handle.query, Sized.read_bytes, _blob),
        ("query, records out", RESULT_MAX, receiving, handle.query, Sized.read_rows, _rows),
    ):
        if "records" in name and "blocking" in label:
            continue  # Records are expensive, and both styles encode them with the same code.
        yield Kind(f"{label} {name}", limit, members, partial(*arguments))


def embedded(directory: Path) -> Iterator[Kind]:
    for style, module in (("asyncio", oarlock), ("blocking", oarlock.sync)):
        replica = module.Replica(
            Sized(),
            name="a",
            data_dir=directory / style,
            initial_cluster=f"a=http://{_HOST}:{_free_port()}",
            request_timeout=_TIMEOUT,
        )
        with _entered(replica) as (handle, finish):
            yield from _own_kinds(f"embedded {style}", handle, finish, [])


def remote(directory: Path) -> Iterator[Kind]:
    with _ready_members(directory, "a", f"{__name__}:Sized") as (file, members):
        for style, module in (("asyncio", oarlock), ("blocking", oarlock.sync)):
            with _entered(module.connect(Sized, file, request_timeout=_TIMEOUT)) as (handle, finish):
                yield from _own_kinds(f"remote {style}", handle, finish, members)


# ---- Named structures


def _pieces(limit: int) -> dict[str, int]:
    """Return the keys and sizes of values, in order, such that the first few add up to each measured size."""
    pieces, total = {}, 0
    for size in sizes_up_to(limit):
        while total < size:
            pieces[f"piece/{len(pieces):03}"] = length = min(size - total, MIB)
            total += length
    return pieces


def _keys_for(size: int, pieces: dict[str, int]) -> list[str]:
    """Return the first keys of `pieces` whose values have at most `size` bytes together."""
    keys = []
    for key, length in pieces.items():
        if (size := size - length) < 0:
            break
        keys.append(key)
    return keys


class _Named:
    """The calls on named structures. Each method is the `prepare` of a kind."""

    def __init__(self, cluster: oarlock.sync.Cluster, consumer: oarlock.sync.Consumer[str]) -> None:
        self._cluster, self._consumer = cluster, consumer
        self._texts, self._queue = cluster.dict("texts", str), cluster.queue("jobs", str)
        self._pieces = _pieces(RESULT_MAX)
        for key, length in self._pieces.items():
            self._texts.set(key, "x" * length)

    def set(self, size: int) -> Callable[[], object]:
        return partial(self._texts.set, "key", "x" * size)

    def get(self, size: int) -> Callable[[], object]:
        self._texts.set("key", "x" * size)
        return lambda: _expect(len(self._texts.get("key", "")), size)

    def get_many(self, size: int) -> Callable[[], object]:
        keys = _keys_for(size, self._pieces)
        return lambda: _expect(len(self._texts.get_many(keys)), len(keys))

    def copy(self, size: int) -> Callable[[], object]:
        pages, texts = self._cluster.dict(f"pages/{size}", str), {str(r.number): r.text for r in _rows(size)}
        pages.update(texts)
        return lambda: _expect(len(pages.copy()), len(texts))

    def queue(self, size: int) -> Callable[[], object]:
        def put_and_take(item: str) -> None:
            self._queue.put(item)
            with self._queue.take() as job:
                _expect(len(job.item), size)

        return partial(put_and_take, "x" * size)

    def channel(self, size: int) -> Callable[[], object]:
        def broadcast_and_take(message: str) -> None:
            self._cluster.channel("news", str).broadcast(message)
            _expect([len(each.item) for each in self._consumer.take(_TIMEOUT)], [size])

        return partial(broadcast_and_take, "x" * size)

    def writing_transaction(self, size: int) -> Callable[[], object]:
        def write(half: str) -> None:
            with self._cluster.transaction() as tx:
                tx.on(self._texts).set("left", half)
                tx.on(self._texts).set("right", half)

        return partial(write, "x" * (size // 2))

    def reading_transaction(self, size: int) -> Callable[[], object]:
        def read(keys: list[str]) -> None:
            with self._cluster.transaction() as tx:
                steps = [tx.on(self._texts).get(key) for key in keys]
            _expect([len(step.result or "") for step in steps], [self._pieces[key] for key in keys])

        return partial(read, _keys_for(size, self._pieces))


def named(directory: Path) -> Iterator[Kind]:
    """These run on three members, so that their cost includes the replication."""
    with (
        _ready_members(directory, "abc") as (file, members),
        oarlock.sync.connect(file, request_timeout=_TIMEOUT) as cluster,
        cluster.consumer(cluster.channel("news", str), ttl=10 * _TIMEOUT) as consumer,
    ):
        calls = _Named(cluster, consumer)
        yield Kind("dictionary set", COMMAND_MAX, members, calls.set)
        yield Kind("dictionary get", COMMAND_MAX, members, calls.get)
        yield Kind("dictionary get_many", RESULT_MAX, members, calls.get_many)
        yield Kind("dictionary copy", COMMAND_MAX, members, calls.copy)
        yield Kind("queue put and take", COMMAND_MAX, members, calls.queue)
        yield Kind("channel broadcast and take", COMMAND_MAX, members, calls.channel)
        yield Kind("transaction that writes", COMMAND_MAX, members, calls.writing_transaction)
        yield Kind("transaction that reads", TRANSACTION_READ_MAX, members, calls.reading_transaction)


# ---- The etcd server


def etcd(directory: Path) -> Iterator[Kind]:
    url, peer = (f"http://{_HOST}:{port}" for port in (_free_port(), _free_port()))
    flags = [
        *("--name=a", f"--data-dir={directory / 'data'}", f"--initial-cluster=a={peer}", "--log-level=error"),
        *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
    ]
    with _running("serve", *flags) as member, oarlock.sync.Client([url], timeout=_TIMEOUT) as client:
        pieces = _pieces(RESULT_MAX)
        for key, length in pieces.items():
            client.put(key, _blob(length))

        def read(size: int) -> Callable[[], None]:
            count = len(_keys_for(size, pieces))
            return lambda: _expect(len(client.get("piece/", prefix=True, limit=count).kvs), count)

        yield Kind(
            "etcd put", ETCD_REQUEST_MAX, [member], lambda size: partial(client.put, "key", _blob(size))
        )
        yield Kind("etcd range", RESULT_MAX, [member], read)


GROUPS = {"embedded": embedded, "remote": remote, "named": named, "etcd": etcd}
"""Each starts its members in a directory, and yields kinds. A kind works until the next one is requested."""


# ---- Processes


@contextmanager
def _entered(manager: Any) -> Iterator[tuple[Any, Callable[[Any], Any]]]:
    """Enter a context manager of either style. Yield its value, and a function that completes a call."""
    if hasattr(manager, "__enter__"):
        with manager as value:
            yield value, lambda result: result
        return
    with closing(asyncio.new_event_loop()) as loop:
        value = loop.run_until_complete(manager.__aenter__())
        try:
            yield value, loop.run_until_complete
        finally:
            loop.run_until_complete(manager.__aexit__(None, None, None))


@contextmanager
def _ready_members(directory: Path, names: str, *machine: str) -> Iterator[tuple[str, list[int]]]:
    """Run ready members. Yield the client's file, and their process IDs."""
    hosts = [f"{name}={_HOST}:{_free_port()}" for name in names]
    init = [sys.executable, "-m", "oarlock", "replica", "init", str(directory), *hosts]
    subprocess.run(init, check=True, stdout=subprocess.DEVNULL)
    with ExitStack() as stack:
        serve = ("replica", "serve", *machine, "--log-level=error")
        members = [stack.enter_context(_running(*serve, f"--config={directory / n}.toml")) for n in names]
        yield str(directory / "client.toml"), members


@contextmanager
def _running(*arguments: str) -> Iterator[int]:
    with subprocess.Popen([sys.executable, "-m", "oarlock", *arguments], stdout=sys.stderr) as process:
        try:
            yield process.pid
        finally:
            process.kill()


_candidates = iter(random.sample([port for port in range(10_000, 20_000) if port // 100 % 3 == 0], 500))
"""These are below the ephemeral ports, and no two of them share the ports of a ready member."""


def _free_port() -> int:
    """Return a port that is free, as are the two others that a ready member derives from it."""
    for port in _candidates:
        try:
            for each in (port - 100, port, port + 100):
                socket.create_server((_HOST, each)).close()
        except OSError:
            continue
        return port
    raise OSError("found no free port")
