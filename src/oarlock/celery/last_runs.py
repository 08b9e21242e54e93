"""The records in which schedulers keep the last run of each periodic task. They are a stored format."""

from datetime import datetime, timedelta

import msgspec
from msgspec.structs import replace

_RECORD_BYTES = 224
"""The size to which all of a record but its target is padded."""
_SKEW = timedelta(minutes=5)
"""How far the clocks of two schedulers may differ. A run that is further ahead comes from a wrong clock."""


class _Run(msgspec.Struct, frozen=True):
    """The last run of a periodic task."""

    at: str
    count: int
    owner: str
    """Lets a scheduler recognize its own claim after a lost response. It is padded with spaces."""
    absent_since: float | None = None
    """When a scheduler without this task took over."""
    target: str = ""
    """The task and a checksum of its broker, by which a standby notices another app with the same name."""


Run = _Run
"""The class keeps its name, which is stored with each record."""


def padded(run: Run) -> Run:
    """Give a record a constant size, because a full cluster only accepts writes that do not grow it."""
    # From 32 bytes on, the length of a string takes the same room.
    shortest = replace(run, owner=run.owner.rstrip()[-40:].ljust(40))
    size = len(msgspec.msgpack.encode(replace(shortest, target="")))
    return replace(shortest, owner=shortest.owner + " " * (_RECORD_BYTES - size))


def is_in_future(at: datetime, now: datetime) -> bool:
    """Whether the time of a run can only come from a wrong clock."""
    return at.timestamp() > (now + _SKEW).timestamp()


def time_of(run: Run) -> datetime:
    return datetime.fromisoformat(run.at)


def is_later(run: Run, other: Run) -> bool:
    return time_of(run).timestamp() > time_of(other).timestamp()
