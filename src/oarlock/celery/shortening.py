"""Makes the record of a task's state fit into a command, by leaving out what is not its return value."""

from collections.abc import Iterator
from typing import Any

from celery import states

_CHARACTERS_MAX = 16_000
_EXTRAS: dict[str, Any] = {"children": [], "args": None, "kwargs": None}
"""What Celery adds to a result, and what takes its place."""


def replacements(meta: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield each field of a record that can be shorter, with that shorter value."""
    yield from ((name, empty) for name, empty in _EXTRAS.items() if meta.get(name))
    if meta["traceback"]:
        yield "traceback", _without_middle(str(meta["traceback"]))
    if meta["status"] in states.EXCEPTION_STATES:
        yield "result", short_exception(meta["result"])


def short_exception(stored: Any) -> Any:
    """Shorten an exception, which is a dictionary unless the serializer is pickle."""
    if isinstance(stored, BaseException):
        kind = type(stored)
        stored = {"exc_type": kind.__qualname__, "exc_module": kind.__module__, "exc_message": stored.args}
    if not isinstance(stored, dict):
        return stored
    return {**stored, "exc_message": [_without_middle(str(stored.get("exc_message")))]}


def _without_middle(text: str) -> str:
    half = _CHARACTERS_MAX // 2
    return text if len(text) <= _CHARACTERS_MAX else f"{text[:half]}\n[...]\n{text[-half:]}"
