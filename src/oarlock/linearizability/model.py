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
this state. If an operation got no response, its result is `UNKNOWN`, and `step` must return the state after
executing the operation. An operation without a response may never have been executed, but the checker tries
that case itself, so `step` need not handle it.

States must be hashable and not None. Two states must be equal if and only if no later operation can
distinguish them.
"""

import enum
from abc import ABC, abstractmethod
from collections.abc import Hashable, Sequence
from typing import Any, Self

import msgspec

from oarlock.linearizability.history import Operation


class UnknownResult(enum.Enum):
    """The placeholder for the result of an operation that got no response."""

    UNKNOWN = "unknown"

    def __repr__(self) -> str:
        return "UNKNOWN"


UNKNOWN = UnknownResult.UNKNOWN


class Conflict(msgspec.Struct, frozen=True):
    """Operations whose responses contradict each other, no matter how the operations are ordered."""

    message: str
    operations: tuple[int, ...]
    """Indices into the history."""


class StateTransition(msgspec.Struct, frozen=True):
    """The state that an operation expects to find, and the state that the operation produces.

    For a compare-and-swap, the two states are the expected value and the new value. If a model provides this
    information (`Model.interest`), the search can skip orders that cannot succeed.
    """

    state: Any = None
    """The state that the operation expects, as in a compare-and-swap; None if the state is irrelevant."""
    needed: bool = False
    """Whether the operation is valid only in `state`."""
    brings: Any = None
    """The state after the operation, or None if the operation never changes the state."""


class Model[State: Hashable](ABC):
    """The sequential specification of an object.

    Only `init` and `step` are required. The optional methods speed up the search in large histories.
    """

    name: str = ""
    partitioned: bool = True
    """Whether to check each key separately.

    Checking keys separately is sound if the keys are independent (Herlihy and Wing 1990).
    """

    @abstractmethod
    def init(self) -> State:
        """Return the state before the first operation."""

    @abstractmethod
    def step(self, state: State, op: str, args: Sequence[Any], result: Any) -> State | None:
        """Return the state after the operation, or None if the given result is impossible in this state."""

    def read(self, operation: Operation) -> Operation:
        """Convert an operation's arguments and result to the hashable form that `step` receives.

        Raises:
            ValueError: the operation is invalid in this model; the message says why.
        """
        return operation

    def simplify(self, operations: Sequence[Operation]) -> list[Operation | None]:
        """Simplify the parsed operations of one partition, using information from all of them.

        This method may replace an operation with a more precise version, or with None to omit the operation.
        For example, if a write got no response but a read returned its value, the write took effect before
        that read returned. The simplified history must be linearizable if and only if the original history
        is.
        """
        return list(operations)

    def is_read(self, operation: Operation) -> bool:
        """Whether the operation, with this result, always leaves the state unchanged.

        The search linearizes a read-only operation as early as possible, and tries no other position. Return
        True for reads and for rejected operations.
        """
        return False

    def interest(self, operation: Operation) -> StateTransition | None:
        """Return the states that the operation depends on and produces, or None if unknown."""
        return None

    def order(self, operation: Operation) -> int | None:
        """Return the operation's known position in the linearization, as a sort key, or None if unknown.

        Operations with equal sort keys may take effect in any order.
        """
        return None

    def too_late(self, state: State, order: int) -> bool:
        """Whether an operation with this sort key (see `order`) can no longer take effect in this state."""
        return False

    def informed(self, operations: Sequence[Operation]) -> Self:
        """Return a copy of this model that uses information from the operations on all keys."""
        return self

    def across(self, operations: Sequence[Operation]) -> Conflict | None:
        """Find a contradiction that involves several keys, which the per-key checks cannot detect."""
        return None

    def show(self, state: State) -> str:
        """Return the state as text."""
        return str(state)
