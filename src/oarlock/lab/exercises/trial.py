"""One simulation with a learner's functions, which ends as soon as a property is violated.

Beyond the lab's safety properties, a trial checks progress and a few promises of a single member.
"""

from collections.abc import Callable
from functools import partial

import msgspec

from oarlock.lab import safety
from oarlock.lab.commands import Command, parse_all
from oarlock.lab.engine import Engine
from oarlock.lab.exercises.scenarios import Scenario
from oarlock.lab.member import Member
from oarlock.lab.safety import INVARIANTS
from oarlock.raft import trace
from oarlock.raft.messages import AppendEntries
from oarlock.raft.raft import Raft
from oarlock.raft.types import NOBODY, Index, NodeId, Term

PROGRESS = "progress"
PATIENCE = "patient followers"
NO_WAY_BACK = "monotonicity"
COMMITS_LAST = "durability of commits"
APPEND_ONLY = "leader append-only"
RIGHTFUL_LEADER = "rightful leader"

PROPERTIES = safety.PROPERTIES | {
    PROGRESS: "While a majority can communicate, it elects a leader, and commits and applies its entries.",
    PATIENCE: "A follower waits for its leader for at least the minimum election timeout.",
    NO_WAY_BACK: "A member's term and commit index, and a leader's match indexes, never decrease.",
    COMMITS_LAST: "No member deletes a committed entry, unless a snapshot covers it.",
    APPEND_ONLY: "A leader never overwrites or deletes entries of its own log.",
    RIGHTFUL_LEADER: "A member follows only the leader that was elected in its current term.",
}

AFTERMATH_SECONDS = 1.0
"""How long a trial lasts at least after its last command."""
COMMIT_SECONDS_MAX, APPLY_SECONDS_MAX = 0.6, 0.9
"""How long a write may take in a run without faults, even while further writes arrive. A round trip takes at
most 0.1 seconds, and the next heartbeat follows within 0.2."""
EVENTS_MAX = 4000
"""Ends a trial whose members exchange messages without end. No scenario needs half as many."""


class Violated(BaseException):
    """Ends a trial from inside the core. It is no `Exception`, so that nothing on the way handles it.

    Args:
        violated: a key of `PROPERTIES`, or None if the learner's function gave no usable result.
    """

    def __init__(self, violated: str | None, text: str) -> None:
        self.violated = violated
        self.text = text


class Violation(msgspec.Struct, frozen=True):
    """What ended a trial. The fields are those of `Violated`."""

    time: float
    violated: str | None
    text: str


class Trial(Engine):
    """Plays a scenario, and then waits for the cluster to recover.

    Args:
        patience: the seconds after the last command in which the cluster has to recover.

    Attributes:
        violation: what went wrong first, or None.
        overruled: the member and the time of the latest decision that the core would have made differently.
        requests: the AppendEntries requests so far, by their term and their receiver.
    """

    def __init__(self, scenario: Scenario, patience: int) -> None:
        self._patience = patience
        self.violation: Violation | None = None
        self.overruled: tuple[NodeId, float] | None = None
        self.commands = parse_all(scenario.commands)
        self.requests: dict[tuple[Term, NodeId], list[AppendEntries]] = {}
        self._leaders: dict[Term, NodeId] = {}
        self._following: dict[NodeId, Raft] = {}
        """The cores that know a leader. A restarted member has another core."""
        self._forcing_timeout = False
        self._has_faults = any(command.verb not in ("cluster", "put") for _, command in self.commands)
        super().__init__(scenario.seed, self.commands)

    def play(self) -> None:
        """Simulate until the cluster has recovered from the last command, or a property is violated."""
        try:
            self._play()
        except Violated as error:
            self._end(error.violated, error.text)
        except Exception as error:  # a wrong rule can lead the core into states that it does not expect
            self._end(INVARIANTS, f"The core cannot continue: {error}.")
        if self.violation is not None:
            self.now = self.violation.time
            for raft in self.cores.values():
                self.recorder.poll(raft)

    def _play(self) -> None:
        calm = self.commands[-1][0]
        self.run(calm + AFTERMATH_SECONDS, EVENTS_MAX)
        while self.violation is None and (obstacle := self._obstacle()):
            if len(self.recorder.events) >= EVENTS_MAX:
                self.broken(PROGRESS, f"The members flood each other with messages, and {obstacle}.")
            elif self.now >= calm + self._patience:
                self.broken(PROGRESS, f"After {self._patience} seconds without a new fault, {obstacle}.")
            else:
                self.run(round(self.now + 0.25, 3), EVENTS_MAX)

    def _obstacle(self) -> str:
        """Return why the cluster has not recovered yet, or an empty string."""
        leader = self.cores.get(self.leader)
        if leader is None:
            return "there is no leader"
        last = leader.log.last_index
        if leader.commit_index < last:
            return f"the leader n{leader.id} has not committed entry {leader.commit_index + 1}"
        for member in leader.configuration.ids:
            raft = self.cores.get(member)
            if raft and raft.applied_index < last and not self.network.is_cut(member, leader.id):
                return f"n{member} has not applied the committed entry {raft.applied_index + 1}"
        return ""

    def _ask(self, command: Command) -> None:
        super()._ask(command)
        if not self._has_faults and (leader := self.cores.get(self.leader)):
            index = leader.log.last_index
            self.after(COMMIT_SECONDS_MAX, partial(self._check_committed, leader, index))
            self.after(APPLY_SECONDS_MAX, partial(self._check_applied, leader, index))

    def _check_committed(self, leader: Raft, index: Index) -> None:
        if leader.leading is not None and leader.commit_index < index:
            text = f"the leader n{leader.id} has not committed entry {index}"
            self.broken(PROGRESS, f"Nothing has failed, but after {COMMIT_SECONDS_MAX:g} seconds, {text}.")

    def _check_applied(self, leader: Raft, index: Index) -> None:
        for raft in self.cores.values():
            if leader.leading is not None and raft.applied_index < index:
                text = f"n{raft.id} has not applied entry {index}"
                self.broken(PROGRESS, f"Nothing has failed, but after {APPLY_SECONDS_MAX:g} seconds, {text}.")

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        super().after(seconds, lambda: action() if self.violation is None else None)

    def broken(self, violated: str, text: str) -> None:
        if violated == INVARIANTS:
            # The core stops before the harm is done, so no other property has been violated yet.
            text = text.replace(" stops: ", " stops, because a check in its core fails: ") + "."
        self._end(violated, text)

    def _end(self, violated: str | None, text: str) -> None:
        if self.violation is None:
            self.violation = Violation(self.now, violated, text)
            if violated is not None:
                super().broken(violated, text)

    def traced(self, event: trace.Event) -> None:
        position = len(self.recorder.events)
        super().traced(event)
        if isinstance(event, trace.MessageQueued) and isinstance(event.message, AppendEntries):
            self.requests.setdefault((event.message.term, event.message.to), []).append(event.message)
        if isinstance(event, trace.RoleChanged) and event.node in self.cores:
            self._role_changed(event, self.cores[event.node])
        if self.overruled == (event.node, self.now) and not isinstance(event, trace.RoleChanged):
            # The lab gives the core's reason for a decision, which is not true of this one.
            for told in self.recorder.events[position:]:
                if (
                    told[1] == "story"
                    and ": " in told[3]
                    and not isinstance(event, trace.ConfigurationChanged)
                ):
                    told[3] = f"{told[3].partition(': ')[0]}, as your function decided."

    def _role_changed(self, event: trace.RoleChanged, raft: Raft) -> None:
        had_leader = self._following.pop(raft.id, None) is raft
        if event.role == "leader":
            self._leaders[event.term] = raft.id
        elif event.leader_id != NOBODY:
            self._following[raft.id] = raft
            if self._leaders.get(event.term) != event.leader_id:
                text = f"n{raft.id} takes n{event.leader_id} for the leader of term {event.term}"
                self.broken(RIGHTFUL_LEADER, f"{text}, which n{event.leader_id} has not won.")
        elif event.role == "pre-candidate" and had_leader and not self._forcing_timeout:
            minimum = raft.config.election_timeout
            if raft.leader_silence < minimum - 0.001:  # the lab rounds times to milliseconds
                text = f"n{raft.id} gives up on its leader after {raft.leader_silence:.3f} seconds of silence"
                self.broken(PATIENCE, f"{text}, although a healthy leader may be silent for {minimum:g}.")

    def _time_out(self, member: Member) -> None:
        self._forcing_timeout = True
        super()._time_out(member)
        self._forcing_timeout = False
