"""`ModelCheck`: reports a model that differs from its table.

An upgrade that calls `create_all` gives a new cluster today's models, whereas an old cluster keeps its
tables. A difference is only a warning: all members would find it at once, and the program may work well.
"""

import logging
from contextlib import suppress
from typing import Any, cast
from weakref import WeakSet, ref

from sqlalchemy import Dialect, Table
from sqlalchemy.schema import CreateIndex, CreateTable
from sqlalchemy.sql.compiler import DDLCompiler
from sqlalchemy.sql.visitors import iterate

from oarlock.machine.versions import current_version
from oarlock.sqlite.machine import Database
from oarlock.sqlite.store import Store
from oarlock.sqlite.table_facts import facts_of

_log = logging.getLogger("oarlock.library")

_DEFINITIONS = """
    select sql from sqlite_schema
    where tbl_name = ? collate nocase and type in ('table', 'index') and sql not like 'create virtual %'
    order by type desc"""


class ModelCheck:
    """Compares each table once, when a statement first uses its `MetaData` after the last upgrade."""

    def __init__(self, store: Store, version: int, warnings: dict[str, str]) -> None:
        # The models' caches keep the dialect and this check, even after the state machine is dropped.
        self._weak_store = ref(store)
        self._version, self._warnings = version, warnings
        self._statements: WeakSet[Any] = WeakSet()
        self._tables: WeakSet[Table] = WeakSet()

    @property
    def _store(self) -> Store:
        return cast(Store, self._weak_store())  # The connection of the running statement keeps it alive.

    def before_statement(self, context: Any) -> None:
        compiled = context.compiled
        if compiled is None or compiled in self._statements:
            return
        if isinstance(compiled, DDLCompiler) or not self._is_upgraded():
            return
        used = (getattr(each, "table", each) for each in iterate(compiled.statement))
        for metadata in {each.metadata for each in used if isinstance(each, Table)}:
            for table in [each for each in metadata.tables.values() if each not in self._tables]:
                # A model that does not compile cannot have created its table, and may still work well.
                with suppress(Exception):
                    self._compare(table, context.dialect)
                self._tables.add(table)
        self._statements.add(compiled)

    def _is_upgraded(self) -> bool:
        version, copy = current_version.get(), self._store.existing
        is_migrating = copy is not None and copy.is_writing and copy.writer.is_migrating
        return not is_migrating and (version is None or version.number == self._version)

    def _compare(self, table: Table, dialect: Dialect) -> None:
        if (topic := f"model of {table.name}") in self._warnings:
            return
        if not (stored := self._definitions(table.name)):
            return  # It may belong to another database. If not, using it fails.
        parts: list[Any] = [CreateTable(table), *map(CreateIndex, table.indexes)]
        declared = facts_of(table.name, [str(each.compile(dialect=dialect)) for each in parts])
        present = facts_of(table.name, stored)
        extra = present - declared
        if self._definitions("alembic_version"):  # A migration needs a default to fill a new column.
            extra = {each for each in extra if each.split()[1] != "default"}
        sides = {"model": declared - present, "table": extra}
        if found := [f"only the {side} has {', '.join(sorted(own))}" for side, own in sides.items() if own]:
            self._warnings[topic] = text = (
                f"the table {table.name} of {self._store.label} differs from its model: {'; '.join(found)}. "
                f"Change the table in an upgrade to version {self._version + 1}, or correct the model"
            )
            _log.warning("%s", text)

    def _definitions(self, table: str) -> list[str]:
        return [sql for (sql,) in Database(self._store).execute(_DEFINITIONS, (table,))]
