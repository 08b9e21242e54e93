"""`Call` and `Record`: a task and its result, as the cluster stores them.

These are stored formats, so a field keeps its name, and a new field needs a default. Times are seconds since
1970. Arguments and return values are JSON.
"""

import io
import json
import traceback
from typing import Literal, Self

import msgspec
from msgspec.structs import replace

from oarlock.batteries import Full
from oarlock.django.framework import normalize_json
from oarlock.errors import UsageError

JSON_BYTES_MAX = 1_000_000
"""Limit on a task's arguments, and on its return value. A record with both has to fit into one command."""
_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))
_TRACEBACK_CHARACTERS_MAX = 16_000
"""A longer traceback loses its middle, because its ends say where the task has failed, and why."""


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """The item of a job: which task to run, and with what."""

    nonce: str
    """The random part of the result's ID, which cannot be guessed from another one."""
    module: str
    name: str
    arguments: str
    """The list of positional arguments, and the object of keyword arguments, in one list."""
    queue: str
    priority: int
    enqueued_at: float
    run_after: float | None = None

    @property
    def path(self) -> str:
        return f"{self.module}.{self.name}"


class Failure(msgspec.Struct, frozen=True):
    """An exception, as text."""

    exception_class_path: str
    traceback: str

    @classmethod
    def of(cls, error: BaseException) -> Self:
        # A message may contain a file name with surrogates, which UTF-8 cannot encode.
        text = "".join(traceback.format_exception(error)).encode(errors="backslashreplace").decode()
        if len(text) > _TRACEBACK_CHARACTERS_MAX:
            half = _TRACEBACK_CHARACTERS_MAX // 2
            text = f"{text[:half]}\n[...]\n{text[-half:]}"
        return cls(f"{type(error).__module__}.{type(error).__qualname__}", text)


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a `TaskResult` shows. It is only stored once the task has finished."""

    id: str
    call: Call
    status: Literal["READY", "RUNNING", "SUCCESSFUL", "FAILED"] = "READY"
    attempts: int = 0
    worker: str = ""
    """The worker of the latest attempt."""
    started_at: float | None = None
    finished_at: float | None = None
    return_value: str = "null"
    failure: Failure | None = None


def without_result(record: Record) -> Record:
    """Return a short record of a task that has finished, which says why it has no result."""
    ending = "succeeded" if record.failure is None else "failed"
    error = Full(
        f"the task has {ending}, but there is no room for its arguments and its result: raise RESULT_BUDGET, "
        "or lower RESULT_TTL"
    )
    failure = Failure.of(error)
    if record.failure is not None:
        failure = replace(failure, exception_class_path=record.failure.exception_class_path)
    # A success without its value would look as if the task had returned None.
    call = replace(record.call, arguments="[[],{}]")
    return replace(record, call=call, status="FAILED", return_value="null", failure=failure)


def to_json(value: object, what: str) -> str:
    """Encode what the framework accepts as an argument or a return value."""
    text = io.StringIO()
    for piece in _ENCODER.iterencode(normalize_json(value)):
        text.write(piece)
        if text.tell() > 2 * JSON_BYTES_MAX:  # A value that repeats one text could fill the memory.
            raise _too_large(what, "and this has far more")
    data = text.getvalue().encode(errors="backslashreplace")  # A lone surrogate gets its escape in JSON.
    if len(data) > JSON_BYTES_MAX:
        raise _too_large(what, f"not {len(data):,}")
    return data.decode()


def _too_large(what: str, size: str) -> UsageError:
    return UsageError(
        f"{what} may have {JSON_BYTES_MAX:,} bytes of JSON, {size}: store the data elsewhere, "
        "and pass its key"
    )
