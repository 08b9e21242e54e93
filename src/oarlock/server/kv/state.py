"""The "state" record in the `meta` table: a store's applied index and revisions."""

import struct
from pathlib import Path
from typing import NamedTuple

import lmdb

from oarlock.errors import DataDirError

FORMAT = 1
"""Version of the layout in `oarlock.server.kv.records`. A store with another version is rejected."""
FIRST_REVISION = 1
"""The revision of an empty store, as in etcd: the first put creates revision 2."""

_KEY = b"state"
_layout = struct.Struct(">IQQq")
_EMPTY = _layout.pack(FORMAT, 0, FIRST_REVISION, -1)


class State(NamedTuple):
    """A store's applied index and revisions."""

    applied_index: int
    """The log index of the last command whose effects are in the store."""
    revision: int
    compacted: int
    """The revision of the latest compaction; -1 if there was none."""


def load(txn: lmdb.Transaction[bytes], meta: lmdb._Database) -> State:
    return State(*_layout.unpack(txn.get(_KEY, db=meta) or _EMPTY)[1:])


def save(txn: lmdb.Transaction[bytes], meta: lmdb._Database, state: State) -> None:
    txn.put(_KEY, _layout.pack(FORMAT, *state), db=meta)


def load_checked(path: Path, txn: lmdb.Transaction[bytes], meta: lmdb._Database) -> State:
    """The state of the store in `path`. Raises `DataDirError` if its format is unknown."""
    try:
        found, *state = _layout.unpack(txn.get(_KEY, db=meta) or _EMPTY)
    except struct.error:
        found = 0
    if found != FORMAT:
        raise DataDirError(f"{path}: a key-value store of format {found}; this version knows format {FORMAT}")
    return State(*state)


def applied_index_in(path: Path, env: lmdb.Environment) -> int:
    """The applied index of the store in `path`. Raises `DataDirError` if its format is unknown."""
    with env.begin() as txn:
        return load_checked(path, txn, env.open_db(b"meta", txn, create=False)).applied_index
