"""The runtime's interface to a state machine whose commands run on the leader, before they are logged.

Such a state machine offers a `Database` among its `Abilities`. `oarlock.library.sequencing` implements both
protocols for SQLite. Without a database, the leader logs each command as it is, and every member runs it.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from oarlock.errors import OarlockError
from oarlock.machine.ports import Keeper
from oarlock.raft import Raft, Term
from oarlock.runtime.out_of_band import OutOfBandChannel
from oarlock.runtime.settings import Host

if TYPE_CHECKING:
    from oarlock.runtime.applier import Applier


class Sequencer(Protocol):
    """Takes commands from one member's core while it leads, runs them, and appends what they have done."""

    @property
    def is_active(self) -> bool:
        """Whether the cluster needs a leader that can run commands."""

    @property
    def is_due(self) -> bool:
        """Whether `advance` would run a batch."""

    @property
    def is_in_command(self) -> bool:
        """Whether a command is running."""

    def advance(self, now: float) -> None:
        """Run and log what can be. The ready loop calls this before it asks the core for its work."""

    @property
    def waited_seconds(self) -> float:
        """How long the event loop has waited for commands."""

    def observe_starvation(self, observer: Callable[[float], None]) -> None:
        """Report the seconds of consecutive batches that other threads have kept from the GIL."""

    # ---- The steps of a stop, in their order

    def announce_stop(self) -> None:
        """Tell the members which command this member's coming stop interrupts, if any."""

    def was_interrupted(self, term: Term, command: bytes) -> bool:
        """Whether the stop of a term's leader has interrupted a command, which is given with its tag."""

    async def learn_commits(self, is_sound: Callable[[], bool]) -> None:
        """Wait until no statement in the log is uncommitted. The caller then has to stop receiving."""

    async def apply_commits(self, is_sound: Callable[[], bool]) -> None:
        """Wait until the statements that are committed have been applied."""

    async def close(self) -> None:
        """End the running command, and wait for that, unless it cannot be interrupted."""

    @property
    def has_applied_all(self) -> bool:
        """Whether the log has no statements that this member has not applied."""


class Database(Protocol):
    """A state whose commands run on the leader."""

    @property
    def keeper(self) -> Keeper | None:
        """Lets the database outlast a clean stop; None if it is always rebuilt."""

    def may_overtake(self, command: bytes, /) -> bool:
        """Whether a command may be logged before earlier ones that wait to be run."""

    def take_leader_seconds(self) -> float:
        """Return how long the leaders have taken for the commands that were applied since the last call."""

    def make_sequencer(
        self,
        raft: Raft,
        host: Host,
        applier: Applier,
        channel: OutOfBandChannel,
        command_timeout: float,
        leave: Callable[[OarlockError], None],
    ) -> Sequencer:
        """Return the sequencer for a core that has just been created.

        Args:
            command_timeout: see `RuntimeLimits`.
            leave: stops the member, after it has handed its leadership over.
        """
