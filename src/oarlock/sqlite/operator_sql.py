"""Runs the statements of `oarlock replica sql`, under the rules of a query or of a command."""

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from oarlock.errors import UsageError
from oarlock.sqlite.connection import Connection, code_of
from oarlock.sqlite.schema import find_tokens, name_in, split_script
from oarlock.sqlite.statements import examine
from oarlock.sqlite.writer import Writer

VALUE_BYTES_MAX = 32 << 20
"""A value is in the member's memory as a whole, and `group_concat` of a large table is easily typed."""
_STEPS = 1_000_000
"""After how many of SQLite's instructions a write looks at the clock."""
_READS = {"select", "values", "with", "explain", "pragma"}
_WRITES = {"insert", "update", "delete", "replace", "with"}
_TRANSACTIONS = {"begin", "commit", "end", "rollback", "savepoint", "release"}
_NATIVE_CODE = {"load_extension", "fts3_tokenizer"}
"""Whether these functions can run native code depends on how SQLite was built."""


def read(
    reader: Connection,
    script: str,
    on_result: Callable[[Sequence[str], Iterable[Any]], None],
    not_utf8: Callable[[bytes], object],
) -> None:
    """Pass the column names and the rows of each statement to a callback. Raises `UsageError`.

    Args:
        not_utf8: Returns what stands for a text that cannot be decoded.
    """

    def text(data: bytes) -> object:
        try:
            return data.decode()
        except UnicodeDecodeError:
            return not_utf8(data)

    statements = _checked(script, writes=False)
    reader.raw.text_factory, limit = text, reader.raw.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)
    try:
        for place, sql in statements:
            with _reporting(place):
                if (cursor := reader.execute(sql, ())).description:
                    on_result([name for name, *_ in cursor.description], cursor)
    finally:
        reader.raw.text_factory = str
        reader.raw.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, limit)


def write(writer: Writer, script: str, should_stop: Callable[[], bool]) -> tuple[int, int]:
    """Implement `StatementLog.run_script`."""
    statements, direct, before = _checked(script, writes=True), 0, writer.raw.total_changes
    writer.raw.set_progress_handler(should_stop, _STEPS)  # The draft removes it after the command.
    for place, sql in statements:
        with _reporting(place):
            if should_stop():
                raise _too_slow()
            direct += writer.execute(sql, ()).rowcount
    return direct, writer.raw.total_changes - before - direct


def _checked(script: str, *, writes: bool) -> list[tuple[str, str]]:
    """Return each statement after the words with which its errors begin."""
    statements = [each for each in split_script(script) if find_tokens(each)]
    if not statements:
        raise UsageError("there is no statement: give one as an argument, or on standard input")
    found = [
        (f"statement {number}: " * (len(statements) > 1), sql) for number, sql in enumerate(statements, 1)
    ]
    for place, sql in found:
        if objection := _objection_to(sql, writes):
            raise UsageError(place + objection)
    return found


def _objection_to(sql: str, writes: bool) -> str:
    statement = examine(sql)
    if functions := _NATIVE_CODE.intersection(name_in(each[0]) for each in find_tokens(sql)):
        return f"{min(functions)} is not allowed, because it could run any code in the member"
    if statement.changes_schema or (statement.verb == "pragma" and statement.may_write):
        return "a change of the schema belongs in an upgrade of the class: see @oarlock.upgrade"
    if statement.verb in _TRANSACTIONS:
        return f"all statements already are one transaction: leave {statement.verb.upper()} out"
    is_write = statement.verb in _WRITES and statement.may_write
    if writes:
        return "" if is_write else "--write only runs INSERT, UPDATE and DELETE: read without it"
    if is_write:
        return "this statement writes: add --write to see how many rows it would change"
    if statement.verb in _READS:
        return ""
    return (
        f"a read begins with SELECT, WITH, VALUES, EXPLAIN or PRAGMA, not with {statement.verb!r:.40}. For "
        "the tables, run `select sql from sqlite_schema`"
    )


@contextmanager
def _reporting(place: str) -> Iterator[None]:
    try:
        yield
    except (sqlite3.Error, UsageError, UnicodeDecodeError) as error:
        if code_of(error) == sqlite3.SQLITE_INTERRUPT:
            raise _too_slow() from None
        advice = ""
        if code_of(error) == sqlite3.SQLITE_TOOBIG:
            advice = f": for a value above {VALUE_BYTES_MAX >> 20} MiB, use `oarlock replica backup --sqlite`"
        raise UsageError(f"{place}{error}{advice}") from None


def _too_slow() -> UsageError:
    return UsageError("the statements took too long: change fewer rows at a time, or raise --timeout")
