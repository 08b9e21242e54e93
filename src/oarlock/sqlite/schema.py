"""Reads the `schema` of a class and the tables of a database, and refuses an edited schema."""

import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise, zip_longest
from typing import Any, NamedTuple

from oarlock.errors import IncompatibleCode

_TOKEN = re.compile(
    r"""--[^\n]* | /\*.*?(?:\*/|\Z) | (?:'[^']*')+ | (?:"[^"]*")+ | `[^`]*` | \[[^]]*] | \w+ | [^\s\ufeff]""",
    re.VERBOSE | re.DOTALL,
)
OWN_NUMBERS = ("user_version", "application_id")
"""The pragmas for the numbers that an application keeps in its database. They are a part of the state."""
_SHOWN_TOKENS = 6
_INTERNAL_TABLES = {"sqlite_sequence", "sqlite_stat1", "sqlite_stat4"}
_INDEX_SUFFIXES = ("_data", "_idx")
"""These shadow tables of FTS5 have its index, which is no more a part of the rows than any other index."""


def statements_in(schema: str) -> Iterator[str]:
    """Yield a schema's statements, except for the tables that `.schema` lists but SQLite creates itself."""
    statements = [*split_script(schema)]
    internal = _INTERNAL_TABLES.union(*map(shadow_tables, statements))
    for each in statements:
        match _definition(each):
            case ["create", "table", name, *_] if name in internal:
                continue
        yield each


def has_transaction(schema: str) -> bool:
    """Return whether a schema begins or commits a transaction, as the output of `.dump` does."""
    first_tokens = (token[0] for each in split_script(schema) for token in find_tokens(each)[:1])
    return any(each.lower() in ("begin", "commit") for each in first_tokens)


def shadow_tables(sql: str) -> set[str]:
    """Return the tables in which FTS5 stores the virtual table that a statement creates, if any."""
    match _definition(sql):
        case ["create", "virtual", "table", name, "using", "fts5", *options]:
            content = () if ("content", "=") in pairwise(options) else ("_content",)
            return {name + suffix for suffix in (*_INDEX_SUFFIXES, "_docsize", "_config", *content)}
    return set()


def _definition(sql: str) -> list[str]:
    return [name_in(each[0]) for each in find_tokens(sql) if each[0].lower() not in ("if", "not", "exists")]


def name_in(token: str) -> str:
    """Return a name without its quotes, in lower case."""
    if token[0] in "\"'`[":
        token = token[1:-1].replace(2 * token[-1], token[-1])
    return token.lower()


def split_script(schema: str) -> Iterator[str]:
    """Split a script at those semicolons that end a statement."""
    start = 0
    for token in _TOKEN.finditer(schema):
        if token[0] == ";" and sqlite3.complete_statement(schema[start : token.end()]):
            yield schema[start : token.end()]
            start = token.end()
    yield schema[start:]


def find_tokens(sql: str) -> list[re.Match[str]]:
    """Return SQL without its layout, comments and semicolons."""
    return [each for each in _TOKEN.finditer(sql) if not each[0].startswith(("--", "/*", ";"))]


def check_unedited(label: str, schema: str, original: str) -> None:
    """Raise `IncompatibleCode` unless a class has the schema with which its data was created."""
    ours, theirs = ([each[0] for each in find_tokens(sql)] for sql in (schema, original))
    for place, (new, old) in enumerate(zip_longest(ours, theirs)):
        if new != old:
            around = slice(max(place - _SHOWN_TOKENS, 0), place + _SHOWN_TOKENS)
            raise IncompatibleCode(
                f"{label}.schema was edited: it has {' '.join(ours[around])!r:.200}, but the data was "
                f"created with {' '.join(theirs[around])!r:.200}. Restore the schema, which is in "
                "sqlite/schema.sql of a member's data directory, and change the tables in a method with "
                "@oarlock.upgrade"
            )


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


class Table(NamedTuple):
    """A table of a database."""

    name: str
    columns: list[str]
    """The names of the columns that are not generated."""
    rowid: str | None
    """A name of the rowid that no column hides; None if there is none."""


def tables_of(run: Callable[[str], Iterable[Any]]) -> list[Table]:
    """Return the tables of a database by name, with the counters of AUTOINCREMENT and the content of FTS5."""
    tables = []
    for _, name, kind, _, is_without_rowid, *_ in sorted(run("pragma main.table_list")):
        is_content = kind == "shadow" and not name.endswith(_INDEX_SUFFIXES)
        if is_content or (kind == "table" and name != "sqlite_schema"):
            hidden = {each[1]: each[6] for each in run(f"pragma main.table_xinfo({quoted(name)})")}
            aliases = {"rowid", "_rowid_", "oid"}.difference(map(str.lower, hidden))
            rowid = None if is_without_rowid else min(aliases, default=None)
            tables.append(Table(name, [each for each in hidden if not hidden[each]], rowid))
    return tables
