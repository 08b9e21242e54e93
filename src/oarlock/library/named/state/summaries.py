"""What operators see of the structures: enough to tell why a queue is stuck, without reading its jobs."""

import msgspec

SUMMARIES_MAX = 250
"""Limit on the structures in one `Overview`, which a member computes on its event loop."""
ERROR_LINE_BYTES_MAX = 200


class Traffic(msgspec.Struct):
    """How many jobs of a queue one member has seen since it started, or last loaded a snapshot.

    This is not part of the state, so only the difference between two readings of one member has a meaning.
    """

    added: int = 0
    done: int = 0
    failed: int = 0
    """The attempts whose workers have reported an error."""


class Summary(msgspec.Struct, frozen=True, omit_defaults=True):
    """One structure. The fields from `waiting` on describe a queue, and times are in seconds."""

    name: str
    kind: str
    size: int
    bytes: int
    budget: int | None = None
    capacity: int | None = None
    """The limit on `size`, if there is one."""
    waiting: int = 0
    delayed: int = 0
    running: int = 0
    dead: int = 0
    oldest: float = 0.0
    """The age of the oldest waiting job."""
    due_in: float = 0.0
    """The time until the next delayed job is available."""
    delayed_error: str = ""
    """The first line of that job's error, if it is delayed because it has failed."""
    running_for: float = 0.0
    """The duration of the longest attempt in progress."""
    worker: str = ""
    """The worker of that attempt."""
    untouched_for: float | None = None
    """The time since a worker has last taken or ended a job, or None if the member has seen none."""
    dead_error: str = ""
    """The first line of the first dead letter's error."""
    traffic: Traffic | None = None


class Overview(msgspec.Struct, frozen=True):
    """Some structures in the order of their names, and the totals of all."""

    structures: list[Summary]
    next: str | None
    """The name with which the next page begins."""
    count: int
    bytes: int
    limit: int | None
    """The limit on `bytes`. It is never None, but another type would change the schema of `Structures`."""
