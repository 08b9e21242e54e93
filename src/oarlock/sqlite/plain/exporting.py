"""Turns the snapshot of a `SqliteMachine` into a plain SQLite file, without its class."""

import os
import sqlite3
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from oarlock.errors import DECODE_ERRORS, StorageError, UsageError
from oarlock.host.durability import sync, sync_name
from oarlock.host.files import open_binary, replace
from oarlock.host.temporary import scratch_directory
from oarlock.sqlite.backend import split_snapshot
from oarlock.sqlite.connection import connect
from oarlock.sqlite.plain.source import SUFFIXES
from oarlock.sqlite.plain.version_view import write_version_view


def check_unused(path: Path) -> None:
    """Refuse to replace a database, and to write beside a journal that SQLite would apply to the new one."""
    for suffix in SUFFIXES:
        if os.path.lexists(f"{path}{suffix}"):
            raise StorageError(f"{path}{suffix}: the file exists already: remove it, or choose another name")


def export(snapshot: Iterable[bytes], path: Path) -> None:
    """Write and fsync a file that only its owner can read. Blocks. Raises `StorageError` or `UsageError`."""
    try:
        head, chunks = split_snapshot(iter(snapshot))
    except DECODE_ERRORS as error:
        raise UsageError(f"cannot write this state as a SQLite file: {error}") from None
    try:
        with scratch_directory(path.parent, f".{path.name}.") as directory:
            (temporary := directory / "copy.db").touch(mode=0o600)
            with open_binary(temporary, "wb") as file:
                unfinished = head.fragment_bytes
                for chunk in chunks:
                    file.write(chunk[unfinished:])
                    unfinished = max(unfinished - len(chunk), 0)
                file.flush()
                with closing(connect(temporary)) as database:
                    write_version_view(database, head.version, head.schema)
                sync(file.fileno())
            check_unused(path)
            replace(temporary, path)
        sync_name(path)
    except (OSError, sqlite3.Error) as error:
        raise StorageError(f"{path}: cannot write the database: {error}") from None
