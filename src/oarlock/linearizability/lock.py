"""Model of locks: each has one owner at a time, and a fencing token that increases with each owner.

- `acquire` [owner] → the token, a positive integer, or false if another owner holds the lock. An owner that
  already holds the lock gets the same token again. For locks without fencing tokens, a successful `acquire`
  returns true.
- `release` [owner] → true if the owner held the lock and has released it, or false if it did not hold it.
- `holder` [] → the owner, or null.

Operations name the owner explicitly, because a client's name in the history can change. Some clients continue
under a new name after a request times out, but still own their locks.

To model a lock that can expire, add a `release` operation that has no response to the history. Set the call
time of that `release` to the time at which the lock was acquired. A `release` without a response may take
effect at any later time, or never.

The `key` of an operation names the lock. Each lock is checked separately.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from oarlock.linearizability.history import Operation
from oarlock.linearizability.model import UNKNOWN, Model
from oarlock.linearizability.values import arguments, freeze, integer, show

State = tuple[Any, int]
"""The state of a lock: its owner or None, and the latest fencing token.

A negative token -n means that the real token is unknown but at least n.
"""


class LockModel(Model[State]):
    """Model of a lock with fencing tokens."""

    name = "lock"

    def init(self) -> State:
        return (None, 0)

    def step(self, state: State, op: str, args: Sequence[Any], result: Any) -> State | None:
        owner, token = state
        if op == "acquire":
            return _acquire(state, args[0], result)
        if op == "release":
            if result is not UNKNOWN and result != (owner == args[0]):
                return None
            return (None, token) if owner == args[0] else state
        return state if result is UNKNOWN or result == owner else None

    def read(self, operation: Operation) -> Operation:
        args, result = operation.args, operation.result
        answered = operation.returned is not None
        if operation.op == "holder":
            arguments(args)
            result = freeze(result)
        elif operation.op in ("acquire", "release"):
            args = (freeze(arguments(args, "owner")[0]),)
            if args[0] is None:
                raise ValueError("null cannot own a lock")
            if answered and type(result) is not bool:
                if operation.op == "release":
                    raise ValueError("the result of a release must be true or false")
                integer(result, "a token", 1)
        else:
            raise ValueError(
                f"a lock has the operations acquire, release and holder, not {operation.op!r:.60}"
            )
        return msgspec.structs.replace(operation, args=args, result=result)

    def is_read(self, operation: Operation) -> bool:
        return operation.op == "holder" or operation.result is False

    def order(self, operation: Operation) -> int | None:
        """Return a sort key based on the operation's fencing token, because tokens only increase."""
        if operation.op != "acquire" or operation.returned is None or type(operation.result) is bool:
            return None
        return int(operation.result)

    def show(self, state: State) -> str:
        owner, token = state
        number = f"token {token}" if token >= 0 else f"token unknown, at least {-token}"
        return f"{'free' if owner is None else f'held by {show(owner)}'}, {number}"


def _acquire(state: State, who: Any, result: Any) -> State | None:
    owner, token = state
    if result is False:
        return state if owner not in (None, who) else None
    if result is UNKNOWN and owner is not None:
        return state  # the acquire failed, or the owner reacquired the lock
    new = result if type(result) is int else 0  # 0: the token was not reported
    if owner is None:
        lowest = abs(token) + 1
        if new and new < lowest:
            return None
        return (who, new or -lowest)
    if owner != who:
        return None
    if not new or new == token:
        return state
    return (who, new) if token < 0 and new >= -token else None


LOCK = LockModel()
