"""Examines the application's statements and parameters before `sqlite3` gets them."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from oarlock.errors import UsageError
from oarlock.sqlite.schema import OWN_NUMBERS, find_tokens, name_in
from oarlock.sqlite.written_tables import CACHED_STATEMENTS

_NEVER_WRITE = {
    *("", "select", "values", "explain"),
    *("begin", "commit", "end", "rollback", "savepoint", "release", "attach", "detach", "vacuum", "analyze"),
}
"""The first words of the statements that change no rows by themselves, or are refused."""
_ALWAYS_BOUND = frozenset({bytes, float, type(None)})
_NAMED_PARAMETER = re.compile(r"[:@]|(?<![\w$])\$")
_KEY = re.compile(r"(?:[:@#]|(?<![\w$])\$)((?:[\w$]|[^\0-\x7f]|::)+(?:\([^\s)]*\))?)|\?(\d+)")
"""A parameter that `sqlite3` looks up in a dictionary, under its name without the first character."""
_SETS_JOURNAL_MODE = re.compile(r"pragma (main \. )?journal_mode (= \S+|\( \S+ \))")
_TEXT_WITH_BOOLEAN_DEFAULT = re.compile(
    r"alter .* add (?:column )?+\S+ \w*(?:text|char|clob).* default [( ]*(?:true|false)\b"
)
"""SQLite 3.40 reads such a default as a number, and stores it as text, which corrupts an index on it."""


@dataclass(frozen=True, slots=True)
class Statement:
    """What the words of a statement say about it."""

    sql: str
    """The text to run. It has OR ABORT for OR ROLLBACK, which would also undo the batch's other commands.

    A pragma that sets the journal mode only reads it, because programs check the row that it returns."""
    rolls_back: bool
    """Whether it had OR ROLLBACK."""
    changes_schema: bool
    needs_own_transactions: bool
    """Whether it may define what a savepoint cannot contain: a deferred foreign key, or a ROLLBACK."""
    has_returning: bool
    has_named_parameters: bool
    keys: tuple[str, ...]
    """Under which keys a dictionary has its parameters."""
    verb: str
    """The first word, in lower case."""
    may_write: bool
    evaluates_definitions: bool
    """Whether it computes an index, or a new column's constraints, for the existing rows."""


@lru_cache(CACHED_STATEMENTS)
def examine(sql: str) -> Statement:
    tokens = find_tokens(sql := str.__str__(sql))
    keys = [key[1] or key[2] for each in tokens if (key := _KEY.match(sql, each.start()))]
    words = [each[0].lower() for each in tokens] or [""]
    changes_schema, rolls_back = words[0] in ("create", "alter", "drop"), False
    for place, word in enumerate(() if changes_schema else words):
        if word in ("insert", "update") and words[place + 1 : place + 3] == ["or", "rollback"]:
            start, end = tokens[place + 2].span()
            sql, rolls_back = f"{sql[:start]}abort{sql[end:]}", True
            break
    if _SETS_JOURNAL_MODE.fullmatch(" ".join(words)):
        sql = "pragma main.journal_mode"
    if _TEXT_WITH_BOOLEAN_DEFAULT.match(" ".join(words)):
        raise UsageError("a new text column cannot default to TRUE or FALSE: make it an integer column")
    has_names = any(_NAMED_PARAMETER.match(sql, each.start()) for each in tokens)
    needs_own = changes_schema and ("deferred" in words or "rollback" in words)
    return Statement(
        sql,
        rolls_back,
        changes_schema,
        needs_own,
        "returning" in words,
        has_names,
        tuple(dict.fromkeys(keys)),
        words[0],
        may_write=_may_write(words),
        evaluates_definitions=words[0] in ("alter", "reindex") or (changes_schema and "index" in words[1:3]),
    )


def _may_write(words: list[str]) -> bool:
    if words[0] == "with":
        return not {"into", "update", "delete"}.isdisjoint(words)
    if words[0] == "pragma":  # Any word after the name belongs to a new value.
        return any(name_in(each) in OWN_NUMBERS for each in words[:-1])
    return words[0] not in _NEVER_WRITE


def dropped_by(sql: str) -> tuple[str, str]:
    """Return the kind and the name of what a DROP statement removes, in lower case."""
    words = [each[0].lower() for each in find_tokens(sql)]
    return "".join(words[1:2]), name_in(words[-1])


def plain_parameters(parameters: Any, keys: Sequence[str] | None) -> Sequence[Any] | dict[str, Any]:
    """Return parameters that `sqlite3` certainly binds, and as they are.

    If it cannot bind a value, it may raise the error of an earlier statement, depending on its cache. And its
    adapters depend on what the process has imported.

    Args:
        keys: What to look up in a dictionary; None to take all of it.
    """
    if type(parameters) is tuple:  # The usual parameters need no conversion.
        for value in parameters:
            kind = type(value)
            is_checked = (kind is int and -(2**63) <= value < 2**63) or (kind is str and value.isascii())
            if not (is_checked or kind in _ALWAYS_BOUND):
                break
        else:
            return parameters
    if isinstance(parameters, (tuple, list, Sequence)):
        return [*map(_plain, parameters)]
    if isinstance(parameters, Mapping) and keys is not None:
        return {key: _plain(value) for key, value in looked_up(parameters, keys).items()}
    if isinstance(parameters, Mapping):  # compat-data: 0.7
        plain = {name: _plain(each) for name, each in parameters.items()}
        return {str.__str__(name): each for name, each in plain.items() if isinstance(name, str)}
    raise UsageError(f"give the parameters as a tuple or a dict, not as {type(parameters).__name__}")


def looked_up(parameters: Mapping[str, Any], keys: Sequence[str]) -> dict[str, Any]:
    """Return the values that a statement uses. If one is missing, `sqlite3` reports that."""
    found = {}
    for key in keys:
        try:
            found[key] = parameters[key]
        except LookupError:
            continue
    return found


def _plain(value: object) -> object:
    if isinstance(value, int):
        if not -(2**63) <= value < 2**63:
            raise OverflowError("an integer in SQLite has only 64 bits: store a larger one as text")
        return int.__int__(value)
    if isinstance(value, str):
        if not value.isascii():
            value.encode()  # This raises for a lone surrogate.
        return str.__str__(value)
    if value is None:
        return None
    if isinstance(value, float):
        return float(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise UsageError(
        f"a parameter cannot be of type {type(value).__name__}: convert it to int, float, str or bytes, for "
        "example with `str` or `isoformat`"
    )
