"""Keeps a task that kills its worker from holding up the others.

The jobs of a dead worker return to the front of their queues. In a solo or threads pool, a task that crashes
its process would therefore kill each new worker first. It cannot be told apart from the tasks that were
prefetched with it, so none of them is given up: they all wait, for different times, while the others run.
"""

from zlib import crc32

from oarlock.celery.envelopes import Delivery, Envelope
from oarlock.errors import RequestError
from oarlock.sync import NamedQueue

POSTPONED = "postponed, because its worker has died, and this task may have been the cause"

_PROMPT_ATTEMPTS = 2
"""Workers also die of other causes, so the first repetition is not delayed."""
_FIRST_SECONDS = 30.0
_LONGEST_SECONDS = 3600.0
"""With Redis, a dead worker's tasks always wait this long."""


def postponement(queue: NamedQueue[Envelope], job: Delivery) -> float:
    """Return the seconds for which a job has to return to its queue, or 0 if it may run now."""
    if job.attempt <= _PROMPT_ATTEMPTS:
        return 0.0
    try:
        stored = queue.job(job.id)
    except RequestError:
        return 0.0  # In an outage, it could not be returned either.
    if stored is None or stored._reported >= job.attempt - 1:
        return 0.0  # The previous worker has lived to report its attempt.
    # Each round takes two attempts: one is postponed, and the next one runs.
    rounds = (job.attempt - _PROMPT_ATTEMPTS - 1) // 2
    longest = min(_FIRST_SECONDS * 2.0 ** min(rounds, 10), _LONGEST_SECONDS)
    return longest * (1 - crc32(f"{job.attempt}/{job.id}".encode()) / 2**33)
