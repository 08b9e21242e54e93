"""Model of a whole key-value store, which checks all keys together.

The model in `oarlock.linearizability.kv` checks each key separately and may miss some contradictions. The
whole-store model misses no contradictions, but is slow if many writes got no response. Use the whole-store
model only for small histories. The per-key model and the whole-store model have the same operations. In the
whole-store model, the store starts empty at revision 1, and the history must contain every write.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from oarlock.linearizability.history import Operation
from oarlock.linearizability.kv_parsing import NOT_REPORTED, read, revision_order, target_of, wrote
from oarlock.linearizability.model import UNKNOWN, Model
from oarlock.linearizability.values import show

Kv = tuple[Any, int, int, int]
State = tuple[int, tuple[tuple[str, Kv], ...]]
"""The store's revision, and its key-value pairs with create revision, mod revision and version."""


class WholeStoreModel(Model[State]):
    """Model of a key-value store that checks all keys together, in a single linearization."""

    name = "kv-whole"
    partitioned = False

    def init(self) -> State:
        return (1, ())

    def step(self, state: State, op: str, args: Sequence[Any], result: Any) -> State | None:
        key, *rest = args
        revision = state[0]
        before = next((kv for name, kv in state[1] if name == key), None)
        if op == "get":
            return state if result is UNKNOWN or _is_consistent(result, revision, result[1], before) else None
        if op == "put":
            if result is not UNKNOWN and not _is_consistent(result, revision + 1, result[1], before):
                return None
            return _put(state, key, rest[0], before)
        if op == "delete":
            return _delete(state, key, result, before)
        target, expected, value = rest
        succeeds = target_of(before, target) == expected
        if result is not UNKNOWN:
            reported = NOT_REPORTED if succeeds else result[2]
            if result[1] != succeeds or not _is_consistent(result, revision + succeeds, reported, before):
                return None
        return _put(state, key, value, before) if succeeds else state

    def read(self, operation: Operation) -> Operation:
        known = read(operation)
        return msgspec.structs.replace(known, key=None, args=(known.key, *known.args))

    def is_read(self, operation: Operation) -> bool:
        return not wrote(operation)

    def order(self, operation: Operation) -> int | None:
        return revision_order(operation)

    def show(self, state: State) -> str:
        pairs = (f"{key}: {show(kv[0])} (modified {kv[2]}, version {kv[3]})" for key, kv in state[1])
        return f"revision {state[0]}; {', '.join(pairs) or 'empty'}"


def _is_consistent(result: Any, revision: int, reported: Any, before: Kv | None) -> bool:
    """Whether a response has the expected revision and, if included, the expected previous key-value pair."""
    return result[0] in (0, revision) and reported in (NOT_REPORTED, before)


def _put(state: State, key: str, value: Any, before: Kv | None) -> State:
    revision = state[0] + 1
    create, version = (before[1], before[3] + 1) if before else (revision, 1)
    others = [pair for pair in state[1] if pair[0] != key]
    return (revision, tuple(sorted([*others, (key, (value, create, revision, version))])))


def _delete(state: State, key: str, result: Any, before: Kv | None) -> State | None:
    there = before is not None
    if result is not UNKNOWN:
        _, deleted, prev = result
        if bool(deleted) != there or not _is_consistent(result, state[0] + there, prev, before):
            return None
    return (state[0] + 1, tuple(pair for pair in state[1] if pair[0] != key)) if there else state


KV_WHOLE = WholeStoreModel()
