"""Context managers from generators, for the blocks that run the application's code.

Those of `contextlib` assign the `__traceback__` of an exception that passes through them. If its class is a
frozen dataclass, that fails, and a `FrozenInstanceError` takes its place.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import _AsyncGeneratorContextManager, _GeneratorContextManager
from functools import wraps
from typing import Any


class _Block(_GeneratorContextManager[None]):
    def __exit__(self, kind: Any, error: Any, traceback: Any) -> bool | None:
        try:
            return super().__exit__(kind, error, traceback)
        except AttributeError as failure:
            if not _is_frozen(error, failure):
                raise
        error.with_traceback(traceback)
        return False


class _AsyncBlock(_AsyncGeneratorContextManager[None]):
    async def __aexit__(self, kind: Any, error: Any, traceback: Any) -> bool | None:
        try:
            return await super().__aexit__(kind, error, traceback)
        except AttributeError as failure:
            if not _is_frozen(error, failure):
                raise
        error.with_traceback(traceback)
        return False


def _is_frozen(error: BaseException | None, failure: AttributeError) -> bool:
    return error is not None and failure.__context__ is error and "__traceback__" in str(failure)


def block[**P](function: Callable[P, Iterator[None]]) -> Callable[P, _GeneratorContextManager[None]]:
    """Like `contextmanager`, but a frozen exception passes."""
    generator: Any = function
    return wraps(function)(lambda *args, **kwargs: _Block(generator, args, kwargs))


def async_block[**P](
    function: Callable[P, AsyncIterator[None]],
) -> Callable[P, _AsyncGeneratorContextManager[None]]:
    """Like `asynccontextmanager`, but a frozen exception passes."""
    generator: Any = function
    return wraps(function)(lambda *args, **kwargs: _AsyncBlock(generator, args, kwargs))
