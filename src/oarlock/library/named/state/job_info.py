"""`JobInfo`: one job of a named queue, as `NamedQueue.jobs` lists it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property

from oarlock.library.named.state.job_messages import Listed
from oarlock.library.named.state.job_queue import History, JobState


@dataclass(frozen=True)
class JobInfo[V]:
    """A job with its history. Times are seconds on the cluster's clock, as of the listing.

    Attributes:
        id: Identifies the job in its queue, across retries. No other job of that queue ever has it.
        attempts: How often the job has been handed out, since it was put or last retried as a dead letter.
        key: The key with which it suppresses duplicates, or None.
        age: The time since the job was put.
        due_in: The time until a delayed job is available; otherwise 0.
        started_ago: The time since its latest attempt began, or None.
        failed_ago: The time since a worker has last reported a failure, or None.
        worker: The host and process ID of the latest attempt, or None.
        error: Why the latest failed attempt has failed, or None.
    """

    id: int
    state: JobState
    priority: int
    attempts: int
    key: str | None
    age: float
    due_in: float
    started_ago: float | None
    failed_ago: float | None
    worker: str | None
    error: str | None
    _decode: Callable[[], V] = field(repr=False, compare=False)
    _reported: int = field(default=0, repr=False, compare=False)
    """The latest attempt whose failure a worker has reported, or 0."""

    @cached_property
    def item(self) -> V:
        """The item. Raises `UsageError` if it does not fit the handle's type."""
        return self._decode()


def describe[V](listed: Listed, time: float, decode: Callable[[bytes], V]) -> JobInfo[V]:
    def since(moment: float | None) -> float | None:
        return None if moment is None else round(max(time - moment, 0.0), 3)

    history = listed.history
    return JobInfo(
        id=history.job,
        state=listed.state,
        priority=listed.priority,
        attempts=listed.attempts,
        key=history.key or None,
        age=since(history.created) or 0.0,
        due_in=round(history.ready - time, 3) if listed.state == "delayed" else 0.0,
        started_ago=since(history.started),
        failed_ago=since(history.failed),
        worker=history.worker or None,
        error=error_of(listed.state, listed.attempts, history),
        _decode=lambda: decode(listed.item),
        _reported=history.reported,
    )


def error_of(state: JobState, attempts: int, history: History) -> str | None:
    """Return the recorded error, after a note if a later attempt has ended without one."""
    ended = attempts - (state == "running")
    if ended <= history.reported:
        return history.error or None
    silent = f"attempt {ended} ended without a report: its worker died, lost its lease, or ran Oarlock 0.3"
    return f"{silent}\nAn earlier attempt: {history.error}" if history.error else silent
