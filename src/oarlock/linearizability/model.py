"""Models: the sequential specifications that histories are checked against.

A model defines what an object does if one operation comes after the other. Your own model is a class with two
methods. A counter::

    class Counter(Model[int]):
        def init(self) -> int:
            return 0

        def step(self, state, op, args, result):
            if op == "add":
                return state + args[0]
            return state if result in (UNKNOWN, state) else None

`step` returns the state after an operation with this answer, or None if the answer is impossible in this
state. An operation without an answer has the result `UNKNOWN`: return the state after its execution. The
checker itself considers that it may never have been executed.

States must be hashable, and not None. Two states must be equal if no later operation can tell them apart, and
only then.
"""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Hashable, Sequence
from typing import Any, Generic, Self, TypeVar

import msgspec

from oarlock.linearizability.history import Operation

State = TypeVar("State", bound=Hashable)


class Unknown(enum.Enum):
    """The result of an operation that was not answered."""

    UNKNOWN = "unknown"

    def __repr__(self) -> str:
        return "UNKNOWN"


UNKNOWN = Unknown.UNKNOWN


class Conflict(msgspec.Struct, frozen=True):
    """Operations whose answers contradict each other, in whatever order they took effect."""

    message: str
    operations: tuple[int, ...]
    """Indices into the history."""


class Footprint(msgspec.Struct, frozen=True):
    """The one state that an operation depends on, and the state that the operation produces.

    For a compare-and-swap, these are the expected and the new value. If a model knows them for its operations
    (`Model.interest`), the search can skip orders that cannot succeed.
    """

    state: Any = None
    """The operation only distinguishes this state from all others. None: it treats all states alike."""
    needed: bool = False
    """The operation fits only in that state."""
    brings: Any = None
    """The state after the operation, if it changes the state. None: it never does."""


class Model(ABC, Generic[State]):
    """Specifies what an object answers if operations come one after the other.

    Only `init` and `step` are required. The other methods speed up the search in large histories.
    """

    name: str = ""
    partitioned: bool = True
    """Judge each key separately, as linearizability is local (Herlihy and Wing 1990)."""

    @abstractmethod
    def init(self) -> State:
        """Return the state before the first operation."""

    @abstractmethod
    def step(self, state: State, op: str, args: Sequence[Any], result: Any) -> State | None:
        """Return the state after the operation, or None if it cannot have this result in this state."""

    def read(self, operation: Operation) -> Operation:
        """Parse an operation for `step`: its arguments and result in a fast, hashable form.

        Raises:
            ValueError: the operation is invalid in this model; the message says why.
        """
        return operation

    def simplify(self, operations: Sequence[Operation]) -> list[Operation | None]:
        """Simplify the parsed operations of one partition, using what they reveal together.

        Each operation is replaced by one that is more specific (an unanswered write whose value was read was
        certainly executed by then), or by None if it can be left out. The new history must be linearizable if
        and only if the old one is.
        """
        return list(operations)

    def is_read(self, operation: Operation) -> bool:
        """Whether the operation, with its answer, leaves every state that it fits in unchanged.

        The search never needs to try such operations at another place. Return True for reads, and for
        operations that were refused.
        """
        return False

    def interest(self, operation: Operation) -> Footprint | None:
        """Return the states that the operation depends on and leads to; None: the model cannot tell."""
        return None

    def order(self, operation: Operation) -> int | None:
        """Return a number by which the partition's operations take effect in order; None: no constraint.

        Operations with equal numbers may take effect in any order.
        """
        return None

    def too_late(self, state: State, order: int) -> bool:
        """Whether an operation with this order can no longer follow this state, whatever comes between."""
        return False

    def informed(self, operations: Sequence[Operation]) -> Self:
        """Return this model, refined by what all parsed operations on all keys reveal together."""
        return self

    def across(self, operations: Sequence[Operation]) -> Conflict | None:
        """Find a contradiction between parsed operations on any keys that no single partition reveals."""
        return None

    def show(self, state: State) -> str:
        """Return the state as text."""
        return str(state)
