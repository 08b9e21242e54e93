"""What clients and members tell each other about jobs and consumers, and the limits on it.

The log stores these structs. A field that is added later needs a default.
"""

import math
from typing import Literal

import msgspec

from oarlock.errors import UsageError
from oarlock.library.named.state.job_queue import History, JobState

BATCH_MAX = 1000
"""Limit on the items of one `put_many`, and on the jobs, or the reports, of one command of a consumer."""
JOB_KEY_BYTES_MAX = 1024
ERROR_BYTES_MAX = 2000
"""A longer error text is cut off."""
WORKER_BYTES_MAX = 100
SOURCES_MAX = 1000
"""Limit on the queues, and on the subscriptions, of one consumer."""


class Taken(msgspec.Struct, frozen=True):
    """A job that has been handed to a worker. It can also be decoded as a `Task`."""

    token: int
    item: bytes
    attempt: int
    queue: str
    job: int


class Report(msgspec.Struct, array_like=True, frozen=True):
    """How a worker's attempt at a job has ended."""

    queue: str
    token: int
    outcome: Literal["done", "retry", "refund", "bury"]
    """With "refund", the job is retried, and the attempt does not count."""
    job: int = 0
    """With "done": the job to end even if the token has lost it."""
    delay: float | None = None
    """The delay of a retry. None: the job regains its position."""
    error: str = ""


class Messages(msgspec.Struct, array_like=True, frozen=True):
    """Consecutive messages of a channel."""

    first: int
    """The number of the first one, or -1 if the consumer has no such subscription."""
    items: list[bytes]


class Batch(msgspec.Struct, array_like=True, frozen=True):
    """What a consumer receives in one command."""

    messages: dict[str, Messages]
    jobs: list[Taken]
    is_complete: bool
    """Whether nothing else was available."""


class Listed(msgspec.Struct, array_like=True, frozen=True):
    """A job in a listing."""

    state: JobState
    item: bytes
    priority: int
    attempts: int
    history: History


class Page(msgspec.Struct, array_like=True, frozen=True):
    """A part of a listing, which may be empty even if it is not the last."""

    time: float
    """The cluster time."""
    jobs: list[Listed]
    next: tuple[float, int] | None = None


def check_delay(delay: float) -> None:
    if not 0 <= delay < math.inf:
        raise UsageError(f"a delay must be a finite number of seconds from 0, not {delay}")


def check_attempts(attempts: int | None) -> None:
    if attempts is not None and not (type(attempts) is int and attempts > 0):
        raise UsageError(f"attempts must be None or an integer from 1, not {attempts!r}")


def check_batch(count: int) -> None:
    if count > BATCH_MAX:
        raise UsageError(f"one call can have at most {BATCH_MAX:,} jobs, not {count:,}")


def check_keys(keys: list[str | None], items: int) -> None:
    """Raise `UsageError` unless these are valid keys for that many items."""
    check_batch(items)
    if len(keys) != items:
        raise UsageError(f"there are {len(keys):,} keys for {items:,} items")
    for key in keys:
        if key is not None and not (isinstance(key, str) and key and cut(key, JOB_KEY_BYTES_MAX) == key):
            raise UsageError(f"a job's key is a text of 1 to {JOB_KEY_BYTES_MAX:,} bytes, not {key!r:.50}")


def cut(text: str, size: int) -> str:
    """Return as much of a text as fits into `size` bytes of UTF-8."""
    return text[:size].encode(errors="backslashreplace")[:size].decode(errors="ignore")


def check_sources(count: int) -> None:
    if count > SOURCES_MAX:
        raise UsageError(f"a consumer can have at most {SOURCES_MAX:,} queues, and as many channels")
