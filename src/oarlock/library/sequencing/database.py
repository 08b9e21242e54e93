"""`SequencedDatabase`: what a member on SQLite gives its runtime, so that the leader runs the commands."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import cast

from oarlock.errors import OarlockError
from oarlock.library.sequencing.sequencer import Sequencer
from oarlock.machine.execution.on_leader.executor import Executor, SenderGuard, may_overtake
from oarlock.machine.ports import Keeper
from oarlock.raft import Raft
from oarlock.runtime.applier import Applier
from oarlock.runtime.out_of_band import OutOfBandChannel
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import Host


@dataclass(frozen=True, kw_only=True)
class SequencedDatabase:
    """Implements `oarlock.runtime.sequencing.Database`.

    Attributes:
        is_fit: Returns whether this member's code may run the cluster's commands.
        senders: Checks the calls of members that have another class.
    """

    executor: Executor
    is_fit: Callable[[], bool]
    senders: SenderGuard
    keeper: Keeper | None

    may_overtake = staticmethod(may_overtake)

    def take_leader_seconds(self) -> float:
        seconds, self.executor.logged_seconds = self.executor.logged_seconds, 0.0
        return seconds

    def make_sequencer(
        self,
        raft: Raft,
        host: Host,
        applier: Applier,
        channel: OutOfBandChannel,
        command_timeout: float,
        leave: Callable[[OarlockError], None],
    ) -> Sequencer:
        return Sequencer(
            raft, host, applier, channel, self.executor, self.is_fit, self.senders, command_timeout, leave
        )


def sequencer_of(runtime: Runtime) -> Sequencer | None:
    """Return a member's sequencer, with what it offers beyond the runtime's protocol."""
    return cast("Sequencer | None", runtime.sequencer)
