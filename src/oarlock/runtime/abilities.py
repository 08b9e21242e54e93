"""`Abilities`: what a state machine offers the runtime beyond `Machine`.

No field has a default, so whoever wraps a state machine has to decide on each.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Self

from oarlock.machine.ports import Machine
from oarlock.raft import Entry
from oarlock.runtime.sequencing import Database
from oarlock.runtime.standby import Standby


@dataclass(frozen=True, kw_only=True)
class Abilities:
    """The optional parts of one state machine.

    Attributes:
        standby: decides when the member stands by. Only a program's own class has one. The commands of such
            a class can take arbitrarily long, and have to keep their order.
        database: None unless the leader runs the commands.
        can_restore: whether this code can load a snapshot that other code may have written.
        same_code: takes the log at the start, and returns the indexes that followers may get although a
            snapshot covers them: see `oarlock.runtime.snapshot_writer`.
        unload: takes the state out of the state machine: see `oarlock.runtime.snapshot_fetcher`.
    """

    standby: Standby | None
    database: Database | None
    can_restore: bool
    same_code: Callable[[Sequence[Entry]], range] | None
    unload: Callable[[], list[Any]] | None

    @classmethod
    def of_plain(cls, machine: Machine) -> Self:
        """Describe a state machine that has none."""
        return cls(standby=None, database=None, can_restore=machine.can_snapshot, same_code=None, unload=None)
