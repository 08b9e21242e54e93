"""Turns a t-string into a statement with a `?` for each interpolation, and the values to bind."""

from collections.abc import Iterator
from functools import lru_cache
from itertools import accumulate
from string.templatelib import Interpolation, Template
from typing import Any

from oarlock.errors import UsageError
from oarlock.sqlite.schema import find_tokens
from oarlock.sqlite.statements import examine
from oarlock.sqlite.written_tables import CACHED_STATEMENTS

_BEGIN_OTHER_LISTS = ("select", "limit", "returning")
_FOLLOW_A_TERM = {
    *("", ",", ")", "asc", "desc", "collate", "nulls"),
    *("having", "window", "order", "limit", "union", "except", "intersect"),
}
"""The tokens that end the expression of a term in ORDER BY or GROUP BY."""


def bind(template: Template) -> tuple[str, tuple[Any, ...]]:
    """Return the text and the parameters of a statement. Raises `UsageError`."""
    for each in template.interpolations:
        _check(each)
    return _text_of(template.strings), template.values


def _check(interpolation: Interpolation[Any]) -> None:
    if interpolation.conversion or interpolation.format_spec:
        raise UsageError(
            f"{{{interpolation.expression}}} is bound as a value, so it cannot have a conversion or a format "
            "specification: convert the value inside the braces, as in {str(value)}"
        )
    if type(interpolation.value) is Template:
        raise UsageError(
            f"{{{interpolation.expression}}} is bound as a value, so it cannot be a t-string: join t-strings "
            "with +"
        )


@lru_cache(CACHED_STATEMENTS)
def _text_of(strings: tuple[str, ...]) -> str:
    sql = "?".join(strings)
    tokens = find_tokens(sql)
    ends = {*accumulate(len(each) + 1 for each in strings[:-1])}
    marks = {each.end() for each in tokens if each[0] == "?"}
    if ends - marks:
        raise UsageError(
            f"an interpolation inside quotes or a comment cannot be bound, in {sql!r:.200}: write "
            "name = {name} without quotes, and like {'%' + part + '%'} for a pattern"
        )
    # This also finds a digit after an interpolation, which would be read as the number of a parameter.
    if marks - ends or examine(sql).keys:
        raise UsageError(
            f"a t-string cannot have placeholders such as ?, ?1 or :name, in {sql!r:.200}: interpolate each "
            "value as a whole"
        )
    if "?" in _single_terms([each[0].lower() for each in tokens]):
        raise UsageError(
            f"an interpolation is a value and cannot name a column, so it would neither sort nor group, in "
            f"{sql!r:.200}: choose among t-strings that name the column, and join them with +"
        )
    return sql


def _single_terms(words: list[str]) -> Iterator[str]:
    """Yield each token that is a whole term after BY. SQLite accepts a parameter there, and ignores it."""
    is_after_by = [False]  # It has an item for each level of parentheses.
    for before, word, after in zip(["", *words], words, [*words[1:], ""], strict=False):
        if word == "(":
            is_after_by.append(False)
        elif word == ")" and len(is_after_by) > 1:
            is_after_by.pop()
        elif word == "by" or word in _BEGIN_OTHER_LISTS:
            is_after_by[-1] = word == "by"
        elif is_after_by[-1] and before in ("by", ",") and after in _FOLLOW_A_TERM:
            yield word
