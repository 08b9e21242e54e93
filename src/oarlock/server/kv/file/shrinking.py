"""Shrinks a store's file: on a client's request, and at startup if most of the file is free.

LMDB never shrinks its file, so the records are copied into a new one.
"""

import logging
import os
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path

import lmdb

from oarlock.errors import StorageError
from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.kv.file import free_pages, lmdb_env
from oarlock.server.kv.file.lmdb_env import DATA_FILE
from oarlock.server.kv.file.snapshot import StagedStore
from oarlock.server.kv.records import Tables

SHRINK_BYTES = 64 << 20
"""A file is shrunk at startup only if it has at least this much free space."""
SIZE_FACTOR = 1.25
"""Ratio of the new file's size to the size of the pages in use.

The copy is packed more densely than the original. If the copy still does not fit, the old file is kept.
"""
_STEP_BYTES = 1 << 20
_STEP_RECORDS = 2_000

_log = logging.getLogger("oarlock.kv")


def shrink(path: Path, staging: Path, map_bytes: int, check: Callable[[lmdb.Environment], object]) -> None:
    """Rewrite the store's file in directory `path`, if that would free enough space.

    Takes a few seconds per million keys.

    After a crash, either the old or the new file is in place.

    Args:
        staging: a directory for the new file, which must not exist.
        map_bytes: minimum size of the new file.
        check: raises `DataDirError` if the store may have tables that this version does not know.
    """
    file = path / DATA_FILE
    if not file.exists() or file.stat().st_size < SHRINK_BYTES:
        return
    try:
        with lmdb_env.open_at(path, map_bytes) as env:
            check(env)
            page_size, pages = env.stat()["psize"], env.info()["last_pgno"] + 1
            free = free_pages.count(file, page_size)
            if free * 2 < pages or free * page_size < SHRINK_BYTES:
                return
            size = max(map_bytes, int((pages - free) * page_size * SIZE_FACTOR))
            with closing(StoreRewriter(env, staging, size)) as copy:
                while copy.step():
                    pass
                os.replace(staging / DATA_FILE, file)
        _log.info("%s: returned %d MiB of free space to the disk", path, free * page_size >> 20)
    except (lmdb.Error, OSError, StorageError) as error:
        _log.warning("%s: could not shrink the key-value store: %s", path, error)


class StoreRewriter:
    """Copies a store's records into a new file, in steps. The store must not change during the copy.

    Raises:
        StorageError, OSError, lmdb.Error: from the constructor or `step`. Call `close` after `step` fails.
    """

    def __init__(self, source: lmdb.Environment, directory: Path, map_bytes: int) -> None:
        lmdb_env.clear(directory)
        directory.mkdir(mode=0o700)
        try:
            target = lmdb_env.open_at(directory, map_bytes)
        except BaseException:
            lmdb_env.clear(directory)
            raise
        self.prepared = StagedStore(directory, target, 0)
        self._steps = _copy(source, target, directory / DATA_FILE)

    def step(self) -> bool:
        """Copy some records, for a few milliseconds. Returns whether there may be more."""
        return next(self._steps, False)

    def close(self) -> None:
        """Stop reading the store, and delete the copy unless it has been moved. Idempotent."""
        self._steps.close()
        self.prepared.drop()


def _copy(source: lmdb.Environment, target: lmdb.Environment, file: Path) -> Generator[bool]:
    """Copy all records in order, which fills the pages completely."""
    # LMDB's own compacting copy may crash in 0.9.36 on keys with a long history.
    old, new = Tables.of(source), Tables.of(target)
    with source.begin() as reading, file.open("rb", buffering=0) as opened:
        for name in Tables.__struct_fields__:
            records = iter(reading.cursor(getattr(old, name)))
            while some := list(_some(records)):
                end = target.info()["last_pgno"] * target.stat()["psize"]
                lmdb_env.prefetch(opened.fileno(), end, end + 4 * _STEP_BYTES)
                # Before version 3, lmdb only appends duplicates to the transaction's default table.
                with target.begin(getattr(new, name), write=True) as writing, writing.cursor() as copy:
                    if copy.putmulti(some, append=True)[1] < len(some):  # skips unsorted records
                        raise StoreDamaged(f"the key-value store is damaged: table {name} is out of order")
                yield True


def _some(records: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    left = _STEP_BYTES
    for record in islice(records, _STEP_RECORDS):
        yield record
        left -= len(record[1])
        if left <= 0:
            return
