"""`Keeper`: lets a database outlast a clean stop, so that the next start need not copy it."""

from typing import Protocol


class Keeper(Protocol):
    """Keeps a state that is a file from one start to the next.

    A snapshot's *name* is a text that differs for any other snapshot, member or cluster.

    Attributes:
        changed_at: An index since which no statement has been applied, and no snapshot installed.
        is_stopping: Is set once nothing is applied any more, so that a capture may read the file itself.
    """

    changed_at: int
    is_stopping: bool

    @property
    def has_copy(self) -> bool:
        """Whether the previous run has left a copy, which has not been used yet."""

    def claim(self, snapshot: str) -> bool:
        """Return whether that copy equals the named snapshot, which the caller then has to prepare next."""

    @property
    def is_unverified(self) -> bool:
        """Whether the start has used a copy that was too large to read it all, so that `verify` is due."""

    def verify(self) -> None:
        """Read the rest of that copy. Blocks. Raises `DiskFailure` if it is damaged."""

    def doubt(self) -> None:
        """Note that other members have contradicted the rows."""

    @property
    def is_in_doubt(self) -> bool:
        """Whether they have, or there was a sign of damage, so that the log has to rebuild the database."""

    def is_covered_by(self, index: int) -> bool:
        """Whether the snapshot at an index, which this process has written or installed, has these rows."""

    def keep(self, index: int, snapshot: str) -> None:
        """Close the database and leave it to the next start, if it is sound and equals a snapshot. Blocks."""
