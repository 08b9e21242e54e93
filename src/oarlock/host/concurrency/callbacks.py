"""Calls users' functions, and refuses those whose body a call does not run.

Calling an `async def` or a generator function only creates an object. A caller that took this for success
would acknowledge work that was never done.
"""

import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from oarlock.errors import UsageError


def require_runnable(function: object) -> None:
    """Raise `UsageError` unless this is a function, with or without `async`, that does not yield."""
    if not callable(function):
        raise UsageError(f"{function!r:.100} is not a function: pass the function without calling it")
    if _is(inspect.isgeneratorfunction, function) or _is(inspect.isasyncgenfunction, function):
        raise UsageError(f"{_name(function)} yields, so it would never run: pass a function that returns")


def require_blocking(function: object, instead: str = "") -> None:
    """Raise `UsageError` unless calling the function runs its body.

    Args:
        instead: The asynchronous API that the error message recommends, if there is one.
    """
    require_runnable(function)
    if is_async(function):
        other = f", or use {instead}" if instead else ""
        raise UsageError(f"{_name(function)} is async, so it would never run: pass a plain `def`{other}")


def is_async(function: object) -> bool:
    """Return whether this is a coroutine function, or an object whose `__call__` is one."""
    return _is(inspect.iscoroutinefunction, function)


def require_finished(result: object) -> None:
    """Raise `UsageError` if a result that nobody will use is a generator."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise UsageError(f"the handler has returned {result!r}, which would never run: iterate over it")


def call_blocking[R](function: Callable[..., R], *args: Any) -> R:
    """Call a function. Raise `UsageError` if it returns a coroutine."""
    return _no_coroutine(function, function(*args))


async def call_async[R](function: Callable[..., Awaitable[R]], *args: Any) -> R:
    """Like `call_blocking`, but await the result. A plain function has done its work when it returns."""
    require_runnable(function)
    result = function(*args)
    return _no_coroutine(function, await result if inspect.isawaitable(result) else result)


def _no_coroutine[R](function: object, result: R) -> R:
    if inspect.iscoroutine(result):
        result.close()
        raise UsageError(
            f"{_name(function)} has returned {result!r}, which would never run: await it, or use asyncio.run"
        )
    return result


def _is(predicate: Callable[[object], bool], function: object) -> bool:
    return predicate(function) or predicate(type(function).__call__)


def _name(function: object) -> str:
    return getattr(function, "__qualname__", None) or f"{function!r:.100}"
