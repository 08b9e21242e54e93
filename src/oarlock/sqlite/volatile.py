"""`VolatileFunctions`: SQL's functions for the clock and for random values, which all members see alike.

On the leader, a statement *draws* values: the time once, a seed once, and the result of each call that
depends on the host. They are logged with the statement, and every member gets them in the same order.
"""

import hashlib
import os
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime
from functools import cache, lru_cache
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.sqlite.equal_functions import is_equal_date

NEEDS_UPGRADE = (
    "this cluster still runs each command on every member, as Oarlock 0.7 does. It converts by itself once "
    "all members are up with this release"
)
NOT_IN_DEFINITIONS = (
    "an index, a CHECK or a generated column cannot depend on the current time or the local time zone"
)
DATE_FUNCTIONS = {
    **dict.fromkeys(["date", "time", "datetime", "julianday", "unixepoch"], slice(0, 1)),
    "strftime": slice(1, 2),
    "timediff": slice(0, 2),
}
"""Which arguments of each function are times. Modifiers follow them."""
_KEYWORDS = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
_REFUSED = {
    **dict.fromkeys(["sqlite_offset", "fts3_tokenizer"], "it describes one member's file or process"),
    "total_changes": "use the `rowcount` of each statement",
}
LOCAL_FUNCTIONS = (
    *("random", "randomblob", "sqlite_version", "sqlite_source_id", "fts5_source_id"),
    *("sqlite_compileoption_get", "sqlite_compileoption_used", *_KEYWORDS, *_REFUSED),
)
"""The functions whose results differ between members, whatever their arguments."""
_NOW = {"now", "subsec", "subsecond"}
_LOCAL_MODIFIERS = {"localtime", "utc"}
_SEED_BYTES = 32
_RESULTS_MAX, _KEY_BYTES_MAX = 4096, 128
"""The cache of a statement has room for the days of ten years, which take less than 1 MiB."""
_encode = msgspec.msgpack.Encoder().encode


class VolatileFunctions:
    """The values of the running statement on one connection.

    Attributes:
        is_allowed: False while commands run on every member, so that all these values are refused.
        has_drawn: Whether any statement has drawn a value.
        has_read_clock: Whether a date function of this statement has used the clock or the local time zone.
        differing_date: A date function of this statement that has had an unknown modifier or format, or "".
    """

    def __init__(self) -> None:
        self.is_allowed = self.has_drawn = False
        self._calendar: sqlite3.Cursor | None = None
        """Its connection still has SQLite's own functions."""
        self.begin()

    def begin(
        self, drawn: list[Any] | None = None, logged: Iterator[Any] | None = None, defines: bool = False
    ) -> None:
        """Begin a statement.

        Args:
            drawn: Collects its values.
            logged: The values that it has had on the leader.
            defines: Whether it only evaluates the expressions of indexes, constraints and generated columns.
        """
        self._drawn, self._logged, self._defines = drawn, logged, defines
        self._now, self._seed, self._count, self.has_read_clock = "", b"", 0, False
        self.differing_date = ""
        self._results: dict[str | bytes, Any] = {}
        """The results of the calls that draw nothing when this statement repeats them."""

    def function(self, name: str, on_error: Callable[[BaseException], None]) -> Callable[..., Any]:
        """Return a SQL function. SQLite may call it for each row, so a cached result takes only this call.

        Args:
            on_error: Gets what the function raises, such as `UsageError` or `sqlite3.Error`.
        """

        def call(*arguments: Any) -> Any:
            try:
                # As tuples, the arguments 1 and 1.0 would be equal.
                key = _encode((name, arguments)) if arguments else name
                return self._results[key] if key in self._results else compute(name, arguments, key)
            except BaseException as error:
                on_error(error)
                raise

        compute = self._date if name in DATE_FUNCTIONS else self._local
        return call

    def _keep(self, key: str | bytes, result: Any) -> Any:
        if len(key) <= _KEY_BYTES_MAX:
            if len(self._results) >= _RESULTS_MAX:
                self._results.clear()
            self._results[key] = result
        return result

    def _local(self, name: str, arguments: tuple[Any, ...], key: str | bytes) -> Any:
        if name in _REFUSED or not self.is_allowed:
            advice = _REFUSED.get(name, NEEDS_UPGRADE)
            raise UsageError(f"the SQL function {name} would differ between members: {advice}")
        if name in _KEYWORDS:
            return self._keep(key, self._native(_KEYWORDS[name], self._time()))
        if name == "random" and not arguments:
            # SQLite avoids the lowest integer, too, for which abs() would fail.
            return max(int.from_bytes(self._random(8), signed=True), 1 - 2**63)
        if name == "randomblob":
            return self._random(len(self._native("zeroblob", *arguments)) or 1)
        return self._draw(lambda: self._native(name, *arguments))

    def _date(self, name: str, arguments: tuple[Any, ...], key: str | bytes) -> Any:
        if self._drawn is not None and not is_equal_date(name, arguments):
            self.differing_date = name
        if not (dependency := dependency_of(name, *arguments)):
            return self._keep(key, self._native(name, *arguments))
        if not self.is_allowed:  # compat-data: 0.7
            raise UsageError(f"{dependency} in {name}() would differ between members: {NEEDS_UPGRADE}")
        if self._defines:
            raise UsageError(NOT_IN_DEFINITIONS)
        self.has_read_clock = True
        times, fixed = DATE_FUNCTIONS[name], [*arguments]
        if len(fixed) == times.start:
            fixed.append("now")
        for place, word in enumerate(map(_as_word, fixed[times]), times.start):
            if word in _NOW:
                fixed[place] = self._time()
                if word != "now" and name != "timediff":
                    fixed.append(word)
        if dependency_of(name, *fixed):  # The log has a value for each such call, even for a repeated one.
            return self._draw(lambda: self._native(name, *fixed))
        return self._keep(key, self._native(name, *fixed))

    def _time(self) -> str:
        self._now = self._now or self._draw(_read_clock)
        return self._now

    def _random(self, size: int) -> bytes:
        """Derive bytes from the seed. Logged statements depend on this, so it must not change."""
        self._seed = self._seed or self._draw(lambda: os.urandom(_SEED_BYTES))
        self._count += 1
        return hashlib.shake_256(self._seed + self._count.to_bytes(8)).digest(size)

    def _draw(self, make: Callable[[], Any]) -> Any:
        if self._logged is not None:
            for value in self._logged:
                return value
            raise UsageError("the statement needs more values than it has drawn on the leader")
        value, self.has_drawn = make(), True
        if self._drawn is not None:
            self._drawn.append(value)
        return value

    def _native(self, name: str, *arguments: Any) -> Any:
        self._calendar = self._calendar or sqlite3.connect(":memory:", check_same_thread=False).cursor()
        return self._calendar.execute(_select(name, len(arguments)), arguments).fetchone()[0]

    def close(self) -> None:
        if self._calendar is not None:
            self._calendar.connection.close()


def dependency_of(name: str, *arguments: Any) -> str:
    """Return what the call of a date function depends on besides its arguments, or ""."""
    times = DATE_FUNCTIONS[name]
    for each in arguments[times] or ["now"]:
        if _as_word(each) in _NOW:
            return "the current time"
    for each in arguments[times.stop :]:
        if _as_word(each) in _LOCAL_MODIFIERS:
            return "the local time zone"
    return ""


@lru_cache
def _select(name: str, argument_count: int) -> str:
    return f"select {name}({', '.join('?' * argument_count)})"


def _read_clock() -> str:
    return datetime.fromtimestamp(time.time(), UTC).replace(tzinfo=None).isoformat(" ", "milliseconds")


def _as_word(value: object) -> str:
    """Return an argument as a date function compares it."""
    text = value.decode("latin-1") if isinstance(value, bytes) else str(value)
    return text.partition("\0")[0].lower()


@cache
def built_in_functions() -> set[str]:
    with closing(sqlite3.connect(":memory:")) as connection:
        return {name for name, *_ in connection.execute("pragma function_list")}
