"""What becomes of a job after an attempt. `Job` and `Consumer` both decide that here."""

import logging
from typing import Any, Literal

import msgspec

from oarlock.errors import Reject, Retry, WrongVersion
from oarlock.machine.encoding.unordered_checksum import checksum

_log = logging.getLogger("oarlock.library")

_DOUBLINGS_MAX = 10
"""The retry delay doubles with each failed attempt, up to this many times."""
_RESTART_SECONDS = 0.1
_DEPLOYMENT_SECONDS = 1.0
"""The least delay after `WrongVersion`, which comes without a wait, and for as long as a deployment takes."""


class Verdict(msgspec.Struct, frozen=True):
    """What a worker tells the queue about an attempt."""

    outcome: Literal["done", "retry", "refund", "bury"]
    """With "refund", the job is retried, and the attempt does not count."""
    delay: float | None = None
    """When a job that is retried is available again. None: it regains its position at once."""
    error: BaseException | str = ""
    even_if_lost: bool = False
    """With "done": whether the job also ends if its lease has, so that nobody repeats finished work."""


REFUND = Verdict("refund")
"""The verdict on an attempt that has not taken place, or that has ended through no fault of the job."""


def judge(
    error: BaseException | str | None,
    attempt: int,
    attempts: int | None,
    delay: float | None = None,
    *,
    may_be_incomplete: bool = False,
) -> Verdict:
    """Return the verdict on an attempt.

    Args:
        error: Why the attempt has failed, or None if it has not.
        attempts: The limit on attempts, or None.
        delay: The delay of a retry, unless the error is a `Retry` with one of its own.
        may_be_incomplete: The worker may have left work undone because the job was lost: it has noticed the
            loss, or the work was part of a transaction, which then fails.
    """
    if error is None:
        return Verdict("done", even_if_lost=not may_be_incomplete)
    if awaits_deployment(error):
        return Verdict("refund", max(delay or 0.0, _DEPLOYMENT_SECONDS))
    if isinstance(error, Reject) or (attempts is not None and attempt >= attempts):
        return Verdict("bury", error=error)
    if isinstance(error, Retry) and error.delay is not None:
        delay = error.delay
    return Verdict("retry", delay, error)


def awaits_deployment(error: object) -> bool:
    """Return whether an attempt has only failed because a deployment is not complete yet."""
    if isinstance(error, ExceptionGroup):  # from an `asyncio.TaskGroup` in the job
        return all(map(awaits_deployment, error.exceptions))
    return isinstance(error, WrongVersion) and not error.is_outdated


def restart_delay(error: Exception) -> float:
    """Return the seconds after which the interrupted job of a leader or of a lock's holder starts again."""
    return _DEPLOYMENT_SECONDS if awaits_deployment(error) else _RESTART_SECONDS


def judge_unreadable(
    error: Exception, job: int | str, attempt: int, attempts: int | None, retry_delay: float = 1.0
) -> Verdict:
    """Log that an item cannot be decoded, and fail its attempt. A worker with newer code may get the next."""
    text = f"this worker cannot read the item: {error}"
    _log.error("attempt %d of job %s has failed, because %s", attempt, job, text)
    return judge(text, attempt, attempts, backoff(retry_delay, attempt))


def label_of(job: int, item: Any) -> str:
    """Return the name of a job in the log. A token would not do, because each delivery has a new one."""
    if job:
        return str(job)
    try:
        return f"{checksum(item):08x}"
    except Exception:  # Some items, such as a `deque`, can only be encoded with the help of their annotation.
        return f"{checksum(ascii(item)):08x}"


def log_death(job: int | str, attempt: int, error: BaseException | str) -> None:
    """Log that a job has become a dead letter."""
    reason = error.partition("\n")[0] if isinstance(error, str) else f"{type(error).__name__}: {error}"
    _log.error("job %s is dead after attempt %d, and is kept as a dead letter: %.500s", job, attempt, reason)


def backoff(retry_delay: float, attempt: int) -> float:
    """Return the delay after a failed attempt."""
    return retry_delay * 2.0 ** min(attempt - 1, _DOUBLINGS_MAX)
