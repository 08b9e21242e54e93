"""Visits every reachable state of a model, breadth first, so the first counterexample is a shortest one."""

import gc
from collections import deque
from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from typing import Protocol

STATES_MAX = 500_000
"""So many states take a few minutes, and a few gigabytes."""


class Model[S: Hashable](Protocol):
    """A finite state machine, and the properties that it should have."""

    initial: S

    def steps(self, state: S) -> Iterable[tuple[str, S]]:
        """Yield a description of each possible step, and the state after it, always in the same order."""

    def violation(self, state: S) -> str:
        """Return the property that this state violates, or ""."""


@dataclass(frozen=True)
class Result[S: Hashable]:
    """What an exploration has found."""

    states: int
    violation: str
    """The violated property; "" if all visited states have all properties."""
    trace: tuple[str, ...]
    """The steps to the violation, or else to a state at the greatest depth."""
    last: S
    taken: frozenset[str]
    """All steps that led to a new state. They show that the bounds allow what a scenario is about."""

    complete: bool
    """Whether all reachable states were visited."""

    def __str__(self) -> str:
        if not self.violation and not self.complete:
            return (
                f"INCOMPLETE: no violation in the first {self.states:,} states, {len(self.trace)} steps deep"
            )
        if not self.violation:
            return f"no violation in {self.states:,} states, up to {len(self.trace)} steps deep"
        steps = [f"{number:4}. {step}" for number, step in enumerate(self.trace, 1)]
        return "\n".join((f"violated after {self.states:,} states: {self.violation}", *steps))


def explore[S: Hashable](model: Model[S], states_max: int = STATES_MAX) -> Result[S]:
    """Explore a model until a state violates a property, no state is left, or there are too many."""
    reached_by: dict[S, tuple[S, str] | None] = {model.initial: None}
    collects = gc.isenabled()
    gc.disable()  # states have no cycles, and the collector would scan them again and again
    try:
        state, violation, complete = _search(model, reached_by, states_max)
    finally:
        if collects:
            gc.enable()
    trace, at = [], state
    while (edge := reached_by[at]) is not None:
        at, step = edge
        trace.append(step)
    taken = frozenset(edge[1] for edge in reached_by.values() if edge)
    return Result(len(reached_by), violation, tuple(reversed(trace)), state, taken, complete)


def _search[S: Hashable](
    model: Model[S], reached_by: dict[S, tuple[S, str] | None], states_max: int
) -> tuple[S, str, bool]:
    state = model.initial
    if violation := model.violation(state):
        return state, violation, False
    queue = deque([state])
    while queue and len(reached_by) < states_max:
        state = queue.popleft()
        for step, successor in model.steps(state):
            if successor not in reached_by:
                reached_by[successor] = state, step
                if violation := model.violation(successor):
                    return successor, violation, False
                queue.append(successor)
    return state, "", not queue
