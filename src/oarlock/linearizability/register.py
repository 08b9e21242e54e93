"""Model of registers: `read` [] → value, `write` [value] → anything, `cas` [expected, new] → true or false.

A register is initially null. `key` names the register; each register is checked separately.

The model reduces the search space in two ways.

*Values that were seen.* Suppose that only one operation, w, writes the non-null value v. An operation
*observes* v if it is a read that returned v, or a successful compare-and-swap that expected v. If only one
operation writes a value, that write takes effect before any observer of the value returns. If an operation
observes a write's value and returns before the write does, the search assumes that the write returned at the
same time as that observer. If a write got no response but its value was observed, the write was certainly
executed, so it gets the return time of its first observer.

*Values that were not seen.* Let w be an operation that writes the value v and got no response. Other
operations may write v, too. The write w can be left out of the history if

- no operation observes the value v,
- no compare-and-swap expects the value v, and
- no compare-and-swap has reported a failure.

Proof: take a valid linearization that includes the write w, and remove w from it. No compare-and-swap expects
the value v, so the register held v until the next write. Only the operations between the write w and the next
write depend on w. None of the operations between the two writes got a response, because that response would
be a read of v or a failed compare-and-swap. The operations between the two writes also changed nothing, so
they can be removed along with w. Conversely, a linearization without the write w is also valid for the full
history, because w may never have been executed.

If the history contains a failed compare-and-swap, an unobserved write may have caused the failure, so such
writes cannot be left out. However, all values that no operation saw or expects can be replaced by one
placeholder. Writes of the placeholder are interchangeable, so the search tries them only in call order.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Any

import msgspec

from oarlock.linearizability.history import Operation
from oarlock.linearizability.model import UNKNOWN, Model, StateTransition
from oarlock.linearizability.values import UNOBSERVED, arguments, freeze, show

State = tuple[Any]


class RegisterModel(Model[State]):
    """Model of a register with compare-and-swap."""

    name = "register"

    def init(self) -> State:
        return (None,)

    def step(self, state: State, op: str, args: Sequence[Any], result: Any) -> State | None:
        if op == "read":
            return state if result is UNKNOWN or state[0] == result else None
        if op == "write":
            return (args[0],)
        matches = state[0] == args[0]
        if result is not UNKNOWN and matches != result:
            return None
        return (args[1],) if matches else state

    def read(self, operation: Operation) -> Operation:
        args, result = operation.args, operation.result
        if operation.op == "read":
            arguments(args)
            result = freeze(result)
        elif operation.op == "write":
            args = (freeze(arguments(args, "value")[0]),)
        elif operation.op == "cas":
            args = tuple(map(freeze, arguments(args, "expected", "new")))
            if operation.returned is not None and type(result) is not bool:
                raise ValueError("the result of a cas must be true or false")
        else:
            raise ValueError(f"a register has the operations read, write and cas, not {operation.op!r:.60}")
        return msgspec.structs.replace(operation, args=args, result=result)

    def simplify(self, operations: Sequence[Operation]) -> list[Operation | None]:
        current: list[Operation | None] = list(operations)
        while _mark_seen_writes(current):
            pass  # an unanswered cas, once known to have succeeded, may reveal another write
        _drop_unseen_writes(current)
        return current

    def is_read(self, operation: Operation) -> bool:
        return operation.op == "read" or (operation.op == "cas" and operation.result is False)

    def interest(self, operation: Operation) -> StateTransition:
        if operation.op == "write":
            return StateTransition(brings=operation.args)
        unanswered = operation.returned is None
        if operation.op == "read":
            return StateTransition() if unanswered else StateTransition((operation.result,), True)
        expected, new = operation.args
        succeeded = operation.result is True and not unanswered
        return StateTransition((expected,), succeeded, (new,) if unanswered or succeeded else None)

    def show(self, state: State) -> str:
        return show(state[0])


def _shown(operation: Operation) -> Any:
    """Return the register's value when the operation took effect; UNKNOWN if the result does not show it."""
    if operation.returned is not None:
        if operation.op == "read":
            return operation.result
        if operation.op == "cas" and operation.result:
            return operation.args[0]
    return UNKNOWN


def _may_write(operation: Operation) -> bool:
    if operation.op == "cas":
        return operation.returned is None or bool(operation.result)
    return operation.op == "write"


def _mark_seen_writes(operations: list[Operation | None]) -> bool:
    """Move each write's return time back to the first return of an operation that saw its unique value.

    Return whether any write without a response was given a return time.
    """
    present = [operation for operation in operations if operation is not None]
    writers = Counter(operation.args[-1] for operation in present if _may_write(operation))
    seen_at: dict[Any, float] = {}
    for reader in present:
        value = _shown(reader)
        if value is not UNKNOWN and value is not None and reader.returned is not None:
            seen_at[value] = min(reader.returned, seen_at.get(value, reader.returned))
    changed = False
    for index, operation in enumerate(operations):
        if operation is None or not _may_write(operation):
            continue
        value = operation.args[-1]
        if writers[value] != 1 or value not in seen_at:
            continue
        if operation.op == "cas" and operation.args[0] == value:
            continue  # a no-op cas cannot be the write that produced the value
        end = max(operation.called, seen_at[value])
        if operation.returned is None or end < operation.returned:
            changed = changed or operation.returned is None
            operations[index] = msgspec.structs.replace(operation, returned=end, result=True)
    return changed


def _drop_unseen_writes(operations: list[Operation | None]) -> None:
    observed: dict[Any, None] = {}
    a_cas_failed = False
    for operation in operations:
        if operation is None:
            continue
        observed[_shown(operation)] = None
        if operation.op == "cas":
            observed[operation.args[0]] = None
            a_cas_failed = a_cas_failed or (operation.returned is not None and not operation.result)
    for index, operation in enumerate(operations):
        if operation is None or operation.returned is not None or not _may_write(operation):
            continue
        if operation.args[-1] not in observed:
            args = (*operation.args[:-1], UNOBSERVED)
            operations[index] = msgspec.structs.replace(operation, args=args) if a_cas_failed else None


REGISTER = RegisterModel()
