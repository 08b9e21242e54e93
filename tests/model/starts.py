"""Models of members that start without data. They have no log: `life_cycle.py` covers members with one."""

from collections.abc import Iterator
from concurrent.futures import Future
from types import SimpleNamespace
from typing import NamedTuple

from oarlock.node import rules
from oarlock.node.replacement import JoinHandler
from oarlock.node.self_adding import Callers, newcomer_id
from oarlock.raft.membership import after_joint, planned
from oarlock.raft.types import Change, Configuration, Member
from oarlock.runtime.replacement import complete_replacement
from oarlock.wire.handshake import History, Join, JoinResponse
from tests.model.handshake import running, urls_at

BESIDE_SURVIVOR = "no member bootstraps beside one that has the state"
ONE_PROCESS = "no two processes get the same ID"


class Restarted(NamedTuple):
    """The members that have lost their data, and how far member 0 has come with its start."""

    empty: frozenset[int] = frozenset({0})
    has_waited: bool = False
    asked: frozenset[int] = frozenset()
    confirmed_by: frozenset[int] = frozenset()
    outcome: str = ""


class Restarts:
    """Initial members of a running cluster lose their data. They are alike, so the model follows one.

    Args:
        later: the number of members that have joined later, and keep running.
        losses: how many initial members may lose their data.
    """

    initial = Restarted()

    def __init__(self, facts: rules.Facts, later: int, losses: int, partitions: bool) -> None:
        self._plan = rules.start(facts)
        self._size = facts.initial_members
        self._later, self._losses, self._partitions = later, losses, partitions

    def _has_survivor(self, state: Restarted) -> bool:
        return len(state.empty) < self._size + self._later

    def steps(self, state: Restarted) -> Iterator[tuple[str, Restarted]]:
        if state.outcome:
            return
        if self._has_survivor(state):
            yield "its address is claimed", state._replace(outcome="rejoins")
        if self._partitions or not self._has_survivor(state):
            yield "nobody claims its address", state._replace(has_waited=True)
        for peer in range(1, self._size):
            asked = state._replace(asked=state.asked | {peer})
            if peer in state.empty:
                yield f"{peer} confirms", asked._replace(confirmed_by=state.confirmed_by | {peer})
            elif len(state.empty) < self._losses:
                yield f"{peer} loses its data", state._replace(empty=state.empty | {peer})
            if self._partitions:
                yield f"{peer} is unreachable", asked
        plan = self._plan
        awaits_claim = plan.claim_seconds and not state.has_waited
        awaits_replies = plan.in_memory and len(state.asked) < self._size - 1
        if plan.is_confirmed(self._size, len(state.confirmed_by)) and not (awaits_claim or awaits_replies):
            yield "it bootstraps", state._replace(outcome="bootstraps")

    def violation(self, state: Restarted) -> str:
        return BESIDE_SURVIVOR if state.outcome == "bootstraps" and self._has_survivor(state) else ""


class Joined(NamedTuple):
    configuration: Configuration
    process: int = 1
    own: int = 0
    """The ID that the present process has got."""
    used: frozenset[int] = frozenset()
    """The IDs that earlier processes have got."""


class Joins:
    """A member with `add_self` and without a disk restarts at any point of its way into the cluster."""

    initial = Joined(Configuration(voters=(1,), members=(Member(1, "a", urls_at(0)),)))

    def steps(self, state: Joined) -> Iterator[tuple[str, Joined]]:
        configuration = state.configuration
        if state.process < 3:
            yield "it restarts", Joined(configuration, state.process + 1, 0, state.used | {state.own} - {0})
        if not state.own:
            yield "it asks", self._ask(state)
        elif state.own in configuration.learners:
            change = complete_replacement(configuration, state.own) or Change(promote=(state.own,))
            yield "it becomes a voter", state._replace(configuration=_changed(configuration, change))

    def _ask(self, state: Joined) -> Joined:
        changed = [state.configuration]

        async def change_membership(change: Change) -> None:
            changed.append(_changed(state.configuration, change))

        async def barrier() -> None:
            pass

        runtime = SimpleNamespace(
            committed_configuration=state.configuration,
            committed_configuration_index=0,
            removed=Future(),
            is_connected=lambda member: False,
            configuration_barrier=barrier,
            change_membership=change_membership,
        )
        handler = JoinHandler(runtime, lambda learner: False, lambda: History(1), Callers.AUTHENTICATED)
        join = Join(1, 1, urls_at(1), "b", 100 + state.process, newcomer=newcomer_id(state.process))
        with running() as loop:
            loop.runs_tasks = True
            handler.answer(join)
            answer = handler.answer(join)  # The first request may only have begun a read barrier.
        own = answer.member_id if isinstance(answer, JoinResponse) else 0
        return state._replace(configuration=changed[-1], own=own)

    def violation(self, state: Joined) -> str:
        return ONE_PROCESS if state.own in state.used else ""


def _changed(configuration: Configuration, change: Change) -> Configuration:
    result = planned(configuration, change, lambda learner: True)
    return after_joint(result) if result.joint else result
