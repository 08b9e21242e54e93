"""`Standby`: lets a state machine decide which committed entries its member may apply."""

from collections.abc import Sequence
from typing import Protocol

from oarlock.raft.types import Entry


class Standby(Protocol):
    """Decides when a member stands by."""

    @property
    def reason(self) -> str: ...

    @property
    def may_snapshot(self) -> bool: ...

    @property
    def unreadable(self) -> str:
        """Why the state machine lacks the state of the latest snapshot that was installed, or ""."""

    def admit(self, entries: Sequence[Entry]) -> int:
        """Return how many entries to apply before asking again. With 0, the member stands by."""

    def hold(self, entries: Sequence[Entry]) -> None:
        """Note the entries that are committed while the member stands by."""
