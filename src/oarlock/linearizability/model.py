"""Models: the sequential specifications that histories are checked against.

A model defines how an object behaves when operations run sequentially. A custom model is a class with two
methods. For example, a counter::

    class Counter(Model[int]):
        def init(self) -> int:
            return 0

        def step(self, state, op, args, result):
            if op == "add":
                return state + args[0]
            return state if result in (UNKNOWN, state) else None

`step` returns the state after an operation with the given result, or None if that result is impossible in
this state. An unanswered operation has the result `UNKNOWN`: return the state after executing it. The checker
itself covers the case that an unanswered operation never executed.

States must be hashable and not None. Two states must be equal if and only if no later operation can
distinguish them.
"""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Hashable, Sequence
from typing import Any, Generic, Self, TypeVar

import msgspec

from oarlock.linearizability.history import Operation

State = TypeVar("State", bound=Hashable)


class UnknownResult(enum.Enum):
    """The result of an operation that was not answered."""

    UNKNOWN = "unknown"

    def __repr__(self) -> str:
        return "UNKNOWN"


UNKNOWN = UnknownResult.UNKNOWN


class Conflict(msgspec.Struct, frozen=True):
    """Operations whose responses contradict each other in any order."""

    message: str
    operations: tuple[int, ...]
    """Indices into the history."""


class StateTransition(msgspec.Struct, frozen=True):
    """The one state that an operation depends on, and the state that the operation produces.

    For a compare-and-swap, these are the expected and the new value. If a model provides footprints
    (`Model.interest`), the search can skip orders that cannot succeed.
    """

    state: Any = None
    """The only state that the operation tests for, or None if it ignores the state."""
    needed: bool = False
    """Whether the operation is valid only in `state`."""
    brings: Any = None
    """The state after the operation, or None if the operation never changes the state."""


class Model(ABC, Generic[State]):
    """The sequential specification of an object.

    Only `init` and `step` are required. The optional methods speed up the search in large histories.
    """

    name: str = ""
    partitioned: bool = True
    """Whether to check each key separately, as linearizability is local (Herlihy and Wing 1990)."""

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
        """Simplify the parsed operations of one partition, using information from all of them.

        Each operation is replaced by a more specific one (an unanswered write whose value was read must have
        executed by then), or by None if it can be omitted. The new history must be linearizable if and only
        if the old one is.
        """
        return list(operations)

    def is_read(self, operation: Operation) -> bool:
        """Whether the operation, given its result, never changes a state in which it is valid.

        The search never backtracks over such operations. Return True for reads and for rejected operations.
        """
        return False

    def interest(self, operation: Operation) -> StateTransition | None:
        """Return the states that the operation depends on and produces, or None if unknown."""
        return None

    def order(self, operation: Operation) -> int | None:
        """Return a sort key for when the operation takes effect in its partition, or None if unknown.

        Operations with equal numbers may take effect in any order.
        """
        return None

    def too_late(self, state: State, order: int) -> bool:
        """Whether the state is already past the given `order` key, so the operation can never be valid."""
        return False

    def informed(self, operations: Sequence[Operation]) -> Self:
        """Return a copy of this model that uses information from the operations on all keys."""
        return self

    def across(self, operations: Sequence[Operation]) -> Conflict | None:
        """Find a contradiction between parsed operations on any keys that no single partition reveals."""
        return None

    def show(self, state: State) -> str:
        """Return the state as text."""
        return str(state)
