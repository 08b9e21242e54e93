"""`Abilities`: what a state machine offers the runtime beyond `Machine`.

No field has a default, so whoever wraps a state machine has to decide on each.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Self

from oarlock.machine.execution.on_leader.executor import Executor, SenderGuard
from oarlock.machine.ports import Keeper, Machine
from oarlock.raft import Entry
from oarlock.runtime.standby import Standby


@dataclass(frozen=True, kw_only=True)
class Database:
    """What a leader needs to run the commands of a database.

    Attributes:
        is_fit: returns whether this member's code may run the cluster's commands.
        senders: checks the calls of members that have another class.
        keeper: lets the database outlast a clean stop; None if it is always rebuilt.
    """

    executor: Executor
    is_fit: Callable[[], bool]
    senders: SenderGuard
    keeper: Keeper | None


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
