"""Calls users' functions, and refuses those whose body a call does not run.

Calling an `async def` or a generator function only creates an object. A caller that took this for success
would acknowledge work that was never done.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from oarlock.errors import UsageError

R = TypeVar("R")

_LAZY = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)


class NeverRuns(UsageError):
    """A callback is of a kind that its caller cannot run."""


def require_blocking(function: object, instead: str = "") -> None:
    """Raise `UsageError` unless calling the function runs its body.

    Args:
        instead: The asynchronous API that the error message recommends, if there is one.
    """
    _require_callable(function)
    if any(is_lazy(each) for each in (function, type(function).__call__) for is_lazy in _LAZY):
        raise NeverRuns(
            f"{_name(function)} is async or a generator, so it would never run: pass a plain `def`"
            + (f", or use {instead}" if instead else "")
        )


def call_blocking(function: Callable[..., R], *args: Any) -> R:
    """Call a function. Raise `UsageError` if it only wraps one that `require_blocking` refuses."""
    return _finished(function, function(*args))


async def call_async(function: Callable[..., Awaitable[R]], *args: Any) -> R:
    """Like `call_blocking`, but await the result. A plain function has done its work when it returns."""
    _require_callable(function)
    result = function(*args)
    return _finished(function, await result if inspect.isawaitable(result) else result)


def _finished(function: object, result: R) -> R:
    if inspect.iscoroutine(result):
        result.close()
        advice = "await it, or call it with asyncio.run"
    elif (inspect.isgenerator(result) or inspect.isasyncgen(result)) and result.__name__ != "<genexpr>":
        advice = "iterate over it before returning"
    else:
        return result
    raise NeverRuns(f"{_name(function)} has returned {result!r}, which would never run: {advice}")


def _require_callable(function: object) -> None:
    if not callable(function):
        raise NeverRuns(f"{function!r:.100} is not a function: pass the function without calling it")


def _name(function: object) -> str:
    return getattr(function, "__qualname__", None) or f"{function!r:.100}"
