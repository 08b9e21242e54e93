"""The functions, date modifiers and formats that are known to be equal in every SQLite from 3.40 on.

Anything else counts as different, so a version that is newer than these lists needs no change here.
"""

import re
from collections.abc import Sequence

DATES = frozenset({"date", "time", "datetime", "julianday", "unixepoch", "strftime"})
FUNCTIONS = DATES | {
    *("coalesce", "ifnull", "nullif", "typeof", "likelihood", "likely", "unlikely", "zeroblob", "hex"),
    *("char", "unicode", "length", "instr", "substr", "substring", "replace", "lower", "upper"),
    *("trim", "ltrim", "rtrim", "like", "glob", "changes", "last_insert_rowid", "count", "min", "max"),
    *("abs", "sign", "ceil", "ceiling", "floor", "trunc", "mod", "sqrt", "pow", "power", "exp", "pi"),
    *("sin", "cos", "tan", "asin", "acos", "atan", "atan2", "degrees", "radians"),
    *("sinh", "cosh", "tanh", "asinh", "acosh", "atanh"),
    *("row_number", "rank", "dense_rank", "percent_rank", "cume_dist", "ntile"),
    *("lag", "lead", "first_value", "last_value", "nth_value"),
    *("json", "json_extract", "json_type", "json_array_length", "json_patch", "json_remove"),
    *("json_each", "json_tree", "match", "bm25", "highlight", "snippet"),
    # The log has what these have returned on the leader.
    *("random", "randomblob", "sqlite_version", "sqlite_source_id", "fts5_source_id"),
    *("sqlite_compileoption_get", "sqlite_compileoption_used"),
}
"""Some old functions are missing on purpose. The arithmetic of `round`, `sum`, `total`, `avg` and the
logarithms has changed. So have the digits of floats, which `printf`, `quote`, `group_concat` and the
functions that build JSON turn into text."""
ARGUMENT_COUNTS = {"iif": 3, "json_valid": 1}
"""These functions are only equal with so many arguments."""

_MODIFIER = re.compile(
    r"""[+-]? \d+ (\.\d*)? (e[+-]?\d+)? \ + (second|minute|hour|day|month|year) s?
    | [+-]? \d\d:\d\d (:\d\d (\.\d+)?)?
    | start\ of\ (day|month|year) | weekday\ [0-6] | unixepoch | julianday | auto | localtime | utc""",
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)
_FORMAT = re.compile(r"(?:[^%]|%[dfHjJmMsSwWY%])*+")
_NEW_TIMES = ("subsec", "subsecond")


def is_equal_date(name: str, arguments: Sequence[object]) -> bool:
    """Whether the call of a date function has only a known format, and known modifiers.

    An argument of None passes, because every version returns NULL for it.
    """
    if name == "strftime" and arguments:
        if not _matches(_FORMAT, arguments[0]):
            return False
        arguments = arguments[1:]
    if arguments and isinstance(arguments[0], str) and arguments[0].lower() in _NEW_TIMES:
        return False
    return all(_matches(_MODIFIER, each) for each in arguments[1:])


def _matches(pattern: re.Pattern[str], value: object) -> bool:
    return value is None or (isinstance(value, str) and pattern.fullmatch(value) is not None)
