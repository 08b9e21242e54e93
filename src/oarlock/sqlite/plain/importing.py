"""Turns a plain SQLite file into the first snapshot of a cluster.

Each member does this by itself, so the state comes only from the file. The schema and the upgrades of the
class may give each member something else, and only run to show which tables it expects.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import cast

from oarlock.errors import StorageError, UsageError
from oarlock.host.files import open_binary, remove
from oarlock.host.temporary import scratch_directory
from oarlock.machine import CaptureFailed, Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.declare import upgrades_of
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.execution.on_leader.executor import as_logged
from oarlock.machine.levels import Since
from oarlock.machine.versions import encode_switch
from oarlock.sqlite.backend import SqliteBackend
from oarlock.sqlite.connection import connect
from oarlock.sqlite.machine import SqliteMachine
from oarlock.sqlite.plain.behavior import warn_of_changes
from oarlock.sqlite.plain.fitting import find_version, outline_of
from oarlock.sqlite.plain.source import check_rows, copy_database, private_copy
from oarlock.sqlite.plain.version_view import read_version_view
from oarlock.sqlite.working_copy import PREFIX


@contextmanager
def imported(path: Path, machine: object, parent: Path) -> Iterator[tuple[str, Iterator[bytes]]]:
    """Yield what identifies the content of a file, and its snapshot. Raises `StorageError` or `UsageError`.

    Args:
        parent: The directory for temporary copies.
    """
    if not isinstance(machine, SqliteMachine):
        raise UsageError(
            f"{path} is a plain SQLite file, which needs an instance of its SqliteMachine: pass one, as in "
            "machine=Blog(), or --machine blog:Blog"
        )
    with (
        scratch_directory(parent, PREFIX) as directory,
        closing(MachineAdapter(_unused_twin(machine))) as adapter,
    ):
        backend, rows = cast(SqliteBackend, adapter.backend), directory / "rows.db"
        backend.open(str(directory), is_new=True)
        try:
            with private_copy(path, directory) as source:
                _take_version_of(path, source, adapter)
                check_rows(path, source)
                digest = copy_database(source, rows)
                view = read_version_view(source, backend.store.schema)
                warn_of_changes(path, source, is_export=view is not None and view.is_intact)
            with open_binary(rows, "rb") as file:
                backend.store.replace(backend.store.load(iter(lambda: file.read(1 << 20), b"")))
            remove(rows)
            with closing(adapter.capture()) as capture:
                yield f"{adapter.version} {digest}", capture.chunks()
        except (OSError, UnicodeError, sqlite3.Error, CaptureFailed) as error:
            raise StorageError(f"{path}: cannot restore the database: {error}") from None


def _unused_twin(machine: SqliteMachine) -> SqliteMachine:
    """Return an instance with the same settings, so that the caller can go on using its own."""
    twin = SqliteMachine.__new__(type(machine))
    for name, value in attributes(machine).items():
        if not name.startswith(("_SqliteMachine__", "__")):
            object.__setattr__(twin, name, value)
    return twin


def _take_version_of(path: Path, source: sqlite3.Connection, adapter: MachineAdapter) -> None:
    """Run the upgrades as a new cluster would, and go back to the version that fits the file."""
    backend = cast(SqliteBackend, adapter.backend)
    store, log = backend.store, backend.statement_log
    with_order = bool(store.schema)  # Handwritten SQL may depend on it, whereas models name their columns.
    outlines, upgrades = {}, {}
    _apply(adapter, encode_enable(Since.STATEMENTS))
    for version in sorted({to - 1 for to, _ in upgrades_of(type(adapter.machine))} | {adapter.code_version}):
        _apply(adapter, encode_switch(version))
        with closing(connect(store.copy.path)) as declared:
            outlines[version] = outline_of(declared, with_order=with_order)
        upgrades[version] = log.upgrades.copy()
    outline, view = outline_of(source, with_order=with_order), read_version_view(source, store.schema)
    if not outline and view is None:
        raise UsageError(f"{path} has no tables: if it is a copy, also copy {path.name}-wal")
    version = find_version(path, store.label, outline, view, outlines)
    adapter.cluster_version.number, log.upgrades = version, upgrades[version]


def _apply(adapter: MachineAdapter, command: bytes) -> None:
    for data in as_logged(adapter, command, 0):
        index = adapter.applied_index + 1
        [result] = apply_inline(adapter, [Command(index, 1, data, True, 0)], index)
        if isinstance(result, Exception):
            raise UsageError(f"{adapter.commands.label} cannot create its tables: {result}") from result
