"""`Backups`: where and how often a cluster writes its backups."""

import math
import os
from typing import TYPE_CHECKING

import msgspec

from oarlock.errors import UsageError
from oarlock.library.backup.places import shown

if TYPE_CHECKING:
    Location = str | os.PathLike[str]
else:  # A shared member and a member's file decode this class.
    Location = str


# compat-peer: 0.11, whose shared member would refuse a worker that sends even the default of `log_every`
class Backups(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Makes a cluster back itself up. Give all members the same value.

    Members that would bootstrap a new cluster do not do so if the location has backups.

    Attributes:
        location: A directory, or a URL of fsspec, such as ``s3://bucket/shop``. Each cluster needs its own.
        every: The seconds between two backups. None is written while the state does not change.
        keep: How many backups are kept. Those from before a restore or a recovery are never deleted.
        restore: Whether such members restore the newest backup. Otherwise, their start fails.
        log_every: The seconds after which the committed log is shipped there too, so that a restore only
            loses that long. Unlike a backup, the log has the arguments of each call. None ships nothing.

    Raises:
        UsageError: An argument is invalid.
    """

    location: Location
    every: float = 3600.0
    keep: int = 48
    restore: bool = False
    log_every: float | None = None

    def __post_init__(self) -> None:
        location = os.fspath(self.location) if isinstance(self.location, os.PathLike) else self.location
        if not (isinstance(location, str) and location.strip() and location.strip().isprintable()):
            raise UsageError("Backups needs a location: a directory, or a URL such as s3://bucket/shop")
        if not _is_duration(self.every):
            raise UsageError(f"Backups: every must be a positive number of seconds, not {self.every!r}")
        if type(self.keep) is not int or self.keep < 1:
            raise UsageError(f"Backups: keep must be a whole number, 1 or more, not {self.keep!r}")
        if type(self.restore) is not bool:
            raise UsageError(f"Backups: restore must be True or False, not {self.restore!r}")
        if not (self.log_every is None or _is_duration(self.log_every)):
            raise UsageError(
                f"Backups: log_every must be a positive number of seconds, or None, not {self.log_every!r}"
            )
        # A value that was read from a file ends with a line break.
        msgspec.structs.force_setattr(self, "location", location.strip())

    def __repr__(self) -> str:
        location = shown(str(self.location))
        log = "" if self.log_every is None else f", log_every={self.log_every!r}"
        return f"Backups({location!r}, every={self.every!r}, keep={self.keep}, restore={self.restore}{log})"


def _is_duration(seconds: float) -> bool:
    return type(seconds) in (int, float) and 0 < seconds < math.inf
