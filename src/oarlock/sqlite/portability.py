"""`Portability`: finds the statements whose values may depend on the version of SQLite.

It reads only the words of a statement, so that a member can judge a whole batch before it runs any of it. In
doubt, a statement is not portable: it counts as using a table or a view as soon as it has that name.

Words do not show a modifier that is bound, computed or stored. The leader sees it when the date function
runs, and adds the text of `marker_for` to the entry. No statement refers to that text.
"""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import pairwise

from oarlock.sqlite.equal_functions import ARGUMENT_COUNTS, DATES, FUNCTIONS, is_equal_date
from oarlock.sqlite.schema import find_tokens, name_in
from oarlock.sqlite.written_tables import CACHED_STATEMENTS

DEFINITIONS = "select tbl_name, sql from sqlite_schema where sql not null"

_BEFORE_EXPRESSIONS = {
    *"(,=<>+-*/%|&~",
    *("select", "distinct", "all", "from", "join", "on", "where", "having", "limit", "returning"),
    *("and", "or", "not", "is", "in", "between", "escape", "case", "when", "then", "else"),
}
"""Elsewhere, a name with a parenthesis is a table or a type, as in INSERT INTO log (text) or VARCHAR(20)."""
_KEYWORDS_OR_COLUMNS = {"by", "offset", "like", "glob", "match", "regexp"}
"""These precede an expression, too, unless they are the name of a column that is being defined."""
_BEFORE_COLUMNS = {"(", ",", "add", "column"}
_KEYWORDS = {
    *_BEFORE_EXPRESSIONS,
    *_KEYWORDS_OR_COLUMNS,
    *("values", "exists", "cast", "raise", "check", "unique", "conflict", "using", "as", "default"),
    "materialized",
}
"""These can have a parenthesis where a function could be."""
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
        self._searched = {table for table, words in parsed if words[1] == "virtual"}
        """The tables of FTS5, which a statement can call like functions."""
        while True:
            known = len(self._uses) + len(self._cascades)
            for table, words in parsed:
                self._learn(table, words)
            if len(self._uses) + len(self._cascades) == known:
                break

    def _learn(self, table: str, words: tuple[str, ...]) -> None:
        runs_statements = words[1] in ("trigger", "view")
        if function := self._function_in(words) if runs_statements else self._called_in(words):
            self._uses.setdefault(table, function)
        function = self._uses.get(table) or self._cascades.get(table, "")
        if function and not runs_statements and not {"cascade", "set"}.isdisjoint(words):
            for word, parent in pairwise(words):
                if word == "references":
                    self._cascades.setdefault(name_in(parent), function)

    def function_in(self, sql: str) -> str:
        """Return a function of a statement whose results may differ between versions, or ""."""
        return self._function_in(_words_of(sql))

    def _function_in(self, words: tuple[str, ...]) -> str:
        if (function := self._called_in(words)) or not self._uses:
            return function
        tables = self._uses if _CASCADING_VERBS.isdisjoint(words) else self._cascades | self._uses
        return next((tables[name] for name in map(name_in, words) if name in tables), "")

    def _called_in(self, words: tuple[str, ...]) -> str:
        for name, start in _calls_in(words):
            if name not in self._searched and not _is_equal(name, words, start):
                return name
        return ""


@lru_cache(2)
def portability_of(definitions: tuple[tuple[str, str], ...]) -> Portability:
    """Return the judge for the rows of `DEFINITIONS`."""
    return Portability(definitions)


@lru_cache(CACHED_STATEMENTS)
def _words_of(sql: str) -> tuple[str, ...]:
    # Texts keep their case, because %f and %F are different formats.
    return tuple(each[0] if each[0][0] == "'" else each[0].lower() for each in find_tokens(sql))


def marker_for(function: str) -> str:
    """Return a text that is not portable, for the log of a date function that has had an unknown argument."""
    # compat-peer: 0.11, which only notices the few modifiers that it knows to be new
    return f"select {function}(null, 'subsec') -- never runs"


def _calls_in(words: tuple[str, ...]) -> Iterator[tuple[str, int]]:
    """Yield the name of whatever looks like a function, with the place of its first argument."""
    is_index = words[:1] == ("create",) and "index" in words[1:3]
    for place in range(1, len(words) - 1):
        earlier, before, word = words[max(place - 2, 0)], words[place - 1], words[place]
        if words[place + 1] != "(" or word in _KEYWORDS or (is_index and before == "on"):
            continue
        if before in _BEFORE_EXPRESSIONS or (
            before in _KEYWORDS_OR_COLUMNS and earlier not in _BEFORE_COLUMNS
        ):
            yield name_in(word), place + 2


def _is_equal(name: str, words: tuple[str, ...], start: int) -> bool:
    if name in FUNCTIONS and name not in DATES:
        return True
    arguments, end = _arguments_from(words, start)
    match words[end : end + 3]:
        case ["as", "(", *_] | ["as", "materialized", "("] | ["as", "not", "materialized"]:
            return True  # These are the columns of a common table expression.
    if name not in DATES:
        return len(arguments) == ARGUMENT_COUNTS.get(name)
    texts = [_text_in(each) if len(each) == 1 else None for each in arguments]
    if name == "strftime":
        texts[0] = _text_in(arguments[0])
        if texts[0] is None:  # compat-peer: 0.11, which would halt before each write with such a format
            return False
    return is_equal_date(name, texts)


def _arguments_from(words: tuple[str, ...], start: int) -> tuple[list[list[str]], int]:
    """Return the words of each argument, and the place after the closing parenthesis."""
    arguments: list[list[str]] = [[]]
    depth = 0
    for place in range(start, len(words)):
        depth += (words[place] == "(") - (words[place] == ")")
        if depth < 0:
            return arguments, place + 1
        if depth == 0 and words[place] == ",":
            arguments.append([])
        else:
            arguments[-1].append(words[place])
    return arguments, len(words)


def _text_in(argument: list[str]) -> str | None:
    """Return the literal with which an argument begins, if any."""
    return argument[0][1:-1] if argument and argument[0][0] == "'" else None
