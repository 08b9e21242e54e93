"""Waits for the results of tasks with a watch on their keys."""

import math
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any

from oarlock.errors import Busy, OutcomeUnknown, RequestTimeout, UsageError
from oarlock.sync import NamedDict

_WINDOW = 500
"""How many keys one request names. The others are read as the first ones finish."""
_PAUSE_SECONDS = 0.1
_LOOK_SECONDS_MIN, _LOOK_SHARE, _LOOK_SECONDS_MAX = 1.0, 0.25, 10.0
"""The time between two reads of the overflow, which is usually empty, as a share of the wait so far."""


def read_many(stored: NamedDict[Any], keys: list[str]) -> dict[str, Any]:
    """Like `get_many`, for any number of keys, and values of any size."""
    if len(keys) <= _WINDOW:
        try:
            return dict(stored.get_many(keys))
        except UsageError:  # The values may not fit into one response.
            if len(keys) <= 1:
                raise
    middle = len(keys) // 2
    return read_many(stored, keys[:middle]) | read_many(stored, keys[middle:])


def changes(
    stored: NamedDict[Any],
    overflow: NamedDict[Any],
    pending: dict[str, Any],
    timeout: float | None,
    interval: float | None,
) -> Iterator[Iterable[tuple[str, Any]]]:
    """Yield the keys whose values are new, with those values, until the caller has emptied `pending`.

    It also yields at least once per `interval`, and ends at the timeout. An outage only delays it. A watch
    covers only one dictionary, so `overflow` is read from time to time. Its values follow those of `stored`.
    """
    began = time.monotonic()
    deadline, look_at = math.inf if timeout is None else began + timeout, began + _LOOK_SECONDS_MIN
    seen: dict[str, Any] = {}
    window = _WINDOW
    while pending:
        keys = list(islice(pending, window))
        now = time.monotonic()
        left, is_last = min(deadline - now, interval or math.inf), now >= deadline
        known = {key: seen[key] for key in keys if key in seen}
        ended: dict[str, Any] = {}
        try:
            if is_last:  # A watch may end before it has seen anything.
                found, ended = read_many(stored, list(pending)), read_many(overflow, list(pending))
            elif now < look_at:
                found = stored.watch_many(keys).wait_while(known, min(left, look_at - now))
            else:
                patient = overflow.within(min(max(left, _LOOK_SECONDS_MIN), _LOOK_SECONDS_MAX))
                found, ended = known, read_many(patient, keys)
                if not ended:  # Otherwise, the tasks of the next window may have ended, too.
                    pause = max(_LOOK_SHARE * (now - began), _LOOK_SECONDS_MIN)
                    look_at = time.monotonic() + min(pause, _LOOK_SECONDS_MAX)
        except RequestTimeout, OutcomeUnknown, Busy:
            found = {}
            time.sleep(0 if is_last else _PAUSE_SECONDS)
        except UsageError:  # The values may not fit into one response.
            if len(keys) == 1 or is_last:
                raise
            window = len(keys) // 2
            continue
        news = [(key, value) for key, value in found.items() if seen.get(key) != value]
        if found is not known:  # A key may also have expired, which would otherwise end each wait at once.
            seen = {key: value for key, value in seen.items() if key in pending and key not in known} | found
        yield [*news, *ended.items()]
        if is_last:
            return


def has_listener(callback: Callable[[], object] | None) -> bool:
    """Whether calling `on_interval` does anything. Celery passes an empty promise if there is no callback."""
    return callback is not None and bool(getattr(callback, "fun", True) or getattr(callback, "listeners", ()))
