"""`Portability`: finds the statements whose values may depend on the version of SQLite.

It reads only the words of a statement, so that a member can judge a whole batch before it runs any of it. In
doubt, a statement is not portable: it counts as using a table or a view as soon as it has that name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from itertools import pairwise

from oarlock.sqlite.schema import find_tokens, name_in
from oarlock.sqlite.written_tables import CACHED_STATEMENTS

DEFINITIONS = "select tbl_name, sql from sqlite_schema where sql not null"

_FUNCTIONS = frozenset({
    *("round", "sum", "total", "avg", "ln", "log", "log2", "log10"),  # Their arithmetic has changed.
    *("format", "printf", "quote", "group_concat"),  # These turn floats into text, whose digits have changed.
    *("json_array", "json_object", "json_quote", "json_group_array", "json_group_object"),
    *("json_insert", "json_replace", "json_set"),
    *("concat", "concat_ws", "string_agg", "unhex", "octet_length", "timediff"),  # Version 3.40 lacks these.
    *("if", "unistr", "unistr_quote", "json_pretty", "json_error_position"),
})  # fmt: skip
_DATE_FUNCTIONS = {"date", "time", "datetime", "julianday", "unixepoch", "strftime"}
_NEW_MODIFIERS = {"'subsec'", "'subsecond'", "'ceiling'", "'floor'"}
"""Version 3.40 returns NULL for these, and for a format that `_OLD_FORMAT` does not match."""
_OLD_FORMAT = re.compile(r"'(?:[^%]|%[dfHjJmMsSwWY%])*'")
_BEFORE_TABLES = {"into", "table", "view", "references", "exists", "."}
"""After these words, a name with a parenthesis is that of a table, as in INSERT INTO log (text)."""
_CASCADING_VERBS = {"update", "delete", "replace", "drop"}


class Portability:
    """Judges statements for one schema.

    A definition that is not portable stands out by itself. So the verdicts on a batch also hold if that
    changes the schema.
    """

    def __init__(self, definitions: Iterable[tuple[str, str]]) -> None:
        self._uses: dict[str, str] = {}
        """A function that may run, by the name of each table or view whose statements can call one."""
        self._cascades: dict[str, str] = {}
        """The same for the tables whose updates and deletions reach such a table through foreign keys."""
        parsed = [(table.lower(), _words_of(sql)) for table, sql in definitions]
        while True:
            known = len(self._uses) + len(self._cascades)
            for table, words in parsed:
                self._learn(table, words)
            if len(self._uses) + len(self._cascades) == known:
                break

    def _learn(self, table: str, words: tuple[str, ...]) -> None:
        runs_statements = words[1] in ("trigger", "view")
        if function := self._function_in(words) if runs_statements else _called_in(words):
            self._uses.setdefault(table, function)
        function = self._uses.get(table) or self._cascades.get(table, "")
        if function and not runs_statements and not {"cascade", "set"}.isdisjoint(words):
            for word, parent in pairwise(words):
                if word == "references":
                    self._cascades.setdefault(name_in(parent), function)

    def function_in(self, sql: str) -> str:
        """Return a function of a statement whose results are known to differ between versions, or ""."""
        return self._function_in(_words_of(sql))

    def _function_in(self, words: tuple[str, ...]) -> str:
        if (function := _called_in(words)) or not self._uses:
            return function
        tables = self._uses if _CASCADING_VERBS.isdisjoint(words) else self._cascades | self._uses
        return next((tables[name] for name in map(name_in, words) if name in tables), "")


@lru_cache(2)
def portability_of(definitions: tuple[tuple[str, str], ...]) -> Portability:
    """Return the judge for the rows of `DEFINITIONS`."""
    return Portability(definitions)


@lru_cache(CACHED_STATEMENTS)
def _words_of(sql: str) -> tuple[str, ...]:
    # Texts keep their case, because %f and %F are different formats.
    return tuple(each[0] if each[0][0] == "'" else each[0].lower() for each in find_tokens(sql))


def _called_in(words: tuple[str, ...]) -> str:
    is_index = words[:1] == ("create",) and "index" in words[1:3]
    has_new_modifier = not _NEW_MODIFIERS.isdisjoint(map(str.lower, words))
    for before, word, after, argument in zip(words, words[1:], words[2:], words[3:], strict=False):
        is_table = before in _BEFORE_TABLES or (is_index and before == "on")
        if after != "(" or is_table:
            continue
        name = name_in(word)
        if (
            name in _FUNCTIONS
            or name.partition("_")[0] == "jsonb"
            or (name in _DATE_FUNCTIONS and has_new_modifier)
            or (name == "strftime" and not _OLD_FORMAT.fullmatch(argument))
        ):
            return name
    return ""
