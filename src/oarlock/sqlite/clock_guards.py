"""Keeps the current time out of indexes, CHECKs and generated columns, where it would corrupt the database.

SQLite's own date functions refuse that, but those of `oarlock.sqlite.volatile` cannot see who calls them. The
word 'now' may even be a stored value. So a table whose definitions call a date function gets temporary
triggers. If a statement has read the clock, they examine the arguments of those calls for each written row.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from oarlock.sqlite.schema import find_tokens, quoted
from oarlock.sqlite.volatile import DATE_FUNCTIONS, NOT_IN_DEFINITIONS

Run = Callable[[str], list[Any]]

HAS_READ_CLOCK, DEPENDENCY_OF = "oarlock_has_read_clock", "oarlock_dependency_of"
"""The SQL functions that the triggers need."""
_DEFINITIONS = """
    select type, tbl_name, sql from main.sqlite_schema
    where type in ('table', 'index') and sql not like 'create virtual %' order by name"""
_CACHED_DEFINITIONS = 4096


def remove_guards(run: Run) -> None:
    for (name,) in run("select name from temp.sqlite_schema where type = 'trigger'"):
        run(f"drop trigger temp.{quoted(name)}")


def renew_guards(run: Run) -> None:
    """Create the triggers for the present schema. A rollback undoes them together with that schema."""
    remove_guards(run)
    conditions: dict[str, list[str]] = {}
    for kind, table, sql in run(_DEFINITIONS):
        for condition in _conditions_in(kind, sql):
            conditions.setdefault(table, []).append(condition)
    for table, each in conditions.items():
        columns = [quoted(name) for _, name, *_ in run(f"pragma main.table_xinfo({quoted(table)})")]
        row = ", ".join(f"new.{name} as {name}" for name in columns)
        for event in ("insert", "update"):
            run(f"""
                create temp trigger {quoted(f"oarlock {event} {table}")} after {event} on main.{quoted(table)}
                when {HAS_READ_CLOCK}() begin
                    select raise(abort, '{NOT_IN_DEFINITIONS}') from (select {row}) as {quoted(table)}
                    where {" or ".join(each)};
                end""")


@lru_cache(_CACHED_DEFINITIONS)
def _conditions_in(kind: str, sql: str) -> list[str]:
    """Return a test for each call of a date function in a definition, except for those in defaults."""
    conditions: list[str] = []
    opened: list[tuple[str, re.Match[str]]] = []
    previous = ""
    for token in find_tokens(sql):
        if token[0] == "(":
            opened.append((previous, token))
        elif token[0] == ")" and opened:
            word, start = opened.pop()
            name = word.strip('"`[]')
            # Elsewhere, such a word is a table, or a type like DATETIME(6).
            if kind == "table":
                is_call = len(opened) > 1 and opened[1][0] in ("check", "as")
            else:
                is_call = any(each[0] == "(" for each in find_tokens(sql[: start.start()]))
            if is_call and name in DATE_FUNCTIONS:
                arguments = _without_database(sql[start.end() : token.start()])
                comma = "," if find_tokens(arguments) else ""
                conditions.append(f"{DEPENDENCY_OF}('{name}'{comma} {arguments}) != ''")
        previous = token[0].lower()
    return conditions


def _without_database(expression: str) -> str:
    """Turn `main.table.column` into `table.column`, by which a trigger can mean its new row."""
    tokens = find_tokens(expression)
    for place in reversed(range(len(tokens) - 3)):
        name, dot, table, second_dot = tokens[place : place + 4]
        if (name[0].strip('"`[]').lower(), dot[0], second_dot[0]) == ("main", ".", "."):
            expression = expression[: name.start()] + expression[table.start() :]
    return expression
