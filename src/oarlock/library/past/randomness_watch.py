"""Watches whether running code reads the clock or uses randomness, in Python or in SQL.

Two runs cannot show that, because they agree on today's date, and often on the toss of a coin.
"""

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from random import Random
from types import FrameType
from typing import Any

from oarlock.machine.analysis.source_names import may_be_source_name

_BYSTANDERS = ("logging.", "oarlock.", "sqlalchemy.engine.", "sqlalchemy.pool.", "sqlalchemy.sql.compiler.")
"""These modules read the clock for their own records."""
_SQL_FUNCTIONS = "oarlock.sqlite.volatile."


def watch_for_randomness[T](function: Callable[[], T]) -> tuple[T, bool]:
    """Return the result of a function, and whether it has used such a source."""
    has_drawn = False

    def on_event(frame: FrameType, event: str, called: Any) -> None:
        nonlocal has_drawn
        if event == "c_call" and _is_source(called):
            caller = f"{frame.f_globals.get('__name__')}."
            has_drawn |= caller == _SQL_FUNCTIONS or not caller.startswith(_BYSTANDERS)

    def run() -> T:
        sys.setprofile(on_event)
        try:
            return function()
        finally:
            sys.setprofile(None)

    with ThreadPoolExecutor(1) as thread:  # The calling thread may have a profiler of its own.
        return thread.submit(run).result(), has_drawn


def _is_source(built_in: Any) -> bool:
    owner, name = getattr(built_in, "__self__", None), built_in.__name__
    if issubclass(type(owner), Random):
        return name in ("getrandbits", "random")  # All other methods that draw call these.
    return may_be_source_name(f"{getattr(built_in, '__module__', None)}.{name}")
