"""Simulates the effect of a power cut on a key-value store.

The store is never fsynced while in use, so the kernel decides which pages reach the disk. After a power cut,
the store may open normally but lack changes that it claims to have applied. A member must discard its store
after a power cut, or it would silently serve stale values. `tear` damages the store through LMDB's own API,
so the file stays valid.
"""

import random
from itertools import islice
from pathlib import Path

import lmdb

from oarlock.server.kv.file import lmdb_env
from oarlock.server.kv.records import Tables, record_key

RECENT = 50
"""How many of the latest changes a store may lose."""


def tear(directory: Path, rng: random.Random) -> int:
    """Delete a random subset of the latest changes from the store in a directory.

    Returns:
        The number of lost changes: at least one, if there were any.
    """
    size = (directory / lmdb_env.DATA_FILE).stat().st_size
    env = lmdb_env.open_at(directory, size + (1 << 20))
    try:
        return _undo(env, Tables.of(env), rng)
    finally:
        env.close()


def _undo(env: lmdb.Environment, tables: Tables, rng: random.Random) -> int:
    share = rng.choice((0.1, 0.5, 1.0))
    with env.begin(write=True) as txn:
        with txn.cursor(tables.revisions) as cursor:
            recent = list(islice(cursor.iterprev(keys=True, values=False), RECENT))
        if not recent:
            return 0
        lost = {key for key in recent if rng.random() < share} or {rng.choice(recent)}
        for key, entry in list(txn.cursor(tables.index)):
            if record_key(entry) in lost:
                txn.delete(key, entry, db=tables.index)
        for revision in sorted(lost):
            txn.delete(revision, db=tables.revisions)
    return len(lost)
