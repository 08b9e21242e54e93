"""Model of a key-value store with revisions, as in etcd's v3 API. Each key is checked separately.

The model was written from etcd's documentation, not from `oarlock.server.kv`, so that the two do not share
bugs. The operations, with their arguments and results as they appear in a history:

- `put` [value] → {"revision": r, "prev": kv or null (optional)}
- `get` [] → {"kv": kv or null, "revision": r (optional)}
- `delete` [] → {"revision": r, "deleted": 0 or 1, "prev": kv or null (optional)}
- `cas` [target, expected, value] → {"revision": r, "succeeded": true or false, "kv": kv or null (optional)}:
  puts the value if the target (`value`, `version`, `mod_revision` or `create_revision`) equals the expected
  one. If the comparison fails, `kv` is the result of a read in the same transaction.

A `kv` is {"value": …, "create_revision": …, "mod_revision": …, "version": …}, or null if the key does not
exist. `prev` is the `kv` before the operation. `revision` is the store's revision from the response header.
For a write, `revision` is the revision that the write created. The history must contain every write to the
keys that occur in it.

What is checked
---------------

All keys share one revision counter, so the keys are not independent. Two checks together account for the
shared revision counter:

1. *Each key separately.* The state is the value with its create and mod revisions and its version. Each write
   gets a revision higher than the key's previous revision. Operations that got a response take effect in
   revision order: a read at revision r comes after all writes up to r, and before all later writes.
2. *Across keys* (`across`, one sweep over all events). If one operation returned before another was called,
  the later operation must not report a lower revision. A write has a higher revision than any operation that
  returned before it was called. No two writes have the same revision. If a read shows that one key was
  created or changed at a revision, no write to another key has this revision.

The per-key and cross-key checks find every violation if all revisions are known. If writes to two keys both
have unknown revisions, the per-key checks may assign the same revision to both writes, and so miss a
violation. The proof is in `docs/internals/decisions/0006-keys-are-checked-separately.md`.

While a write's revision is unknown, the model keeps bounds for that revision. The bounds exclude revisions
that are known to belong to other writes. Once a response reveals a write's revision, the exact value replaces
its bounds. If a write got no response but a client observed its unique value, the write certainly took
effect, as in `oarlock.linearizability.register`. A write still matters if no client observed its value,
because the write increments the key's version. All unobserved values are replaced by one placeholder.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from oarlock.linearizability import kv_revision_check
from oarlock.linearizability.history import Operation
from oarlock.linearizability.kv_parsing import NOT_REPORTED, read, revision_order, shown, target_of, wrote
from oarlock.linearizability.model import UNKNOWN, Conflict, Model
from oarlock.linearizability.values import UNOBSERVED, show

Create = int | tuple[int, int]
"""A key's create revision, or lower and upper bounds for it. An upper bound of 0 means no bound is known."""
State = tuple[Any, Create, int, int]
"""The state of a key: value, create revision, mod revision and version.

A negative mod revision -n means that the real revision is unknown but at least n. Version 0 means that the
key does not exist. For a key that does not exist, the mod revision is a lower bound for the revision at which
the key was deleted.
"""


class KeyValueModel(Model[State]):
    """Model of a key-value store that checks each key separately."""

    name = "kv"

    def __init__(self, taken: Iterable[int] = ()) -> None:
        """Create the model. `taken` lists the revisions that are known to belong to writes in the history."""
        self._free: dict[int, int] = {}
        for revision in sorted(taken, reverse=True):
            self._free[revision] = self._free.get(revision + 1, revision + 1)

    def informed(self, operations: Sequence[Operation]) -> KeyValueModel:
        return KeyValueModel(kv_revision_check.revisions_written(operations))

    def too_late(self, state: State, order: int) -> bool:
        return (order + 1) // 2 <= abs(state[2])

    def init(self) -> State:
        return (None, 0, 0, 0)

    def step(self, state: State, op: str, args: Sequence[Any], result: Any) -> State | None:
        if op == "get":
            if result is UNKNOWN:
                return state
            revision, kv = result
            return _bind(state, kv, revision)
        if op == "put":
            revision, prev = (0, NOT_REPORTED) if result is UNKNOWN else result
            before = state if prev is NOT_REPORTED else _bind(state, prev, 0)
            return None if before is None else self._write(before, args[0], revision)
        if op == "delete":
            return self._delete(state, result)
        return self._cas(state, args, result)

    def _write(self, state: State, value: Any, revision: int) -> State | None:
        """Apply a put at the given revision. Revision 0 means that the put's revision is unknown."""
        _, create, mod, version = state
        if revision and revision <= abs(mod):
            return None
        lowest = self._lowest(mod)
        if version == 0:
            create = revision or (lowest, 0)
        elif revision and isinstance(create, tuple) and not create[1]:
            # `version` writes came after the creation, including this one.
            create = (create[0], revision - version)
            if create[0] > create[1]:
                return None
        return (value, create, revision or -lowest, version + 1)

    def _delete(self, state: State, result: Any) -> State | None:
        _, _, mod, version = state
        if result is UNKNOWN:
            return state if version == 0 else (None, 0, self._lowest(mod), 0)
        revision, deleted, prev = result
        if bool(deleted) != (version > 0):
            return None
        if not deleted:
            return None if prev not in (NOT_REPORTED, None) else _bind(state, None, revision)
        before = state if prev is NOT_REPORTED else _bind(state, prev, 0)
        if before is None or (revision and revision <= abs(before[2])):
            return None
        return (None, 0, revision or self._lowest(before[2]), 0)

    def _cas(self, state: State, args: Sequence[Any], result: Any) -> State | None:
        target, expected, value = args
        if result is not UNKNOWN and not result[1]:
            # A failed cas is a read. The model does not remember that an unknown revision differs from the
            # expected one.
            revision, _, kv = result
            if _must_equal(state, target, expected):
                return None
            if kv is not NOT_REPORTED:
                return None if target_of(kv, target) == expected else _bind(state, kv, revision)
            return state if not revision or revision >= abs(state[2]) else None
        before = _assume(state, target, expected)
        if before is None:
            return state if result is UNKNOWN else None
        return self._write(before, value, 0 if result is UNKNOWN else result[0])

    def _lowest(self, mod: int) -> int:
        """Return the lowest revision above `mod` that is not known to belong to another write."""
        return self._free.get(abs(mod) + 1, abs(mod) + 1)

    def read(self, operation: Operation) -> Operation:
        return read(operation)

    def simplify(self, operations: Sequence[Operation]) -> list[Operation | None]:
        return _use_seen_values(operations)

    def is_read(self, operation: Operation) -> bool:
        return not wrote(operation)

    def order(self, operation: Operation) -> int | None:
        return revision_order(operation)

    def across(self, operations: Sequence[Operation]) -> Conflict | None:
        return kv_revision_check.sweep(operations)

    def show(self, state: State) -> str:
        value, create, mod, version = state
        if version == 0:
            return f"no such key, deleted at {mod} or later" if mod else "no such key"
        created = str(create)
        if isinstance(create, tuple):
            created = f"{create[0]} or later" if not create[1] else f"{create[0]} to {create[1]}"
        modified = str(mod) if mod > 0 else f"{-mod} or later"
        return f"{show(value)}, created {created}, modified {modified}, version {version}"


def _bind(state: State, kv: Any, revision: int) -> State | None:
    """Narrow the state's unknown revisions to match a returned key-value pair; return None on a mismatch."""
    value, create, mod, version = state
    if kv is None:
        return state if version == 0 and (not revision or revision >= mod) else None
    seen_value, seen_create, seen_mod, seen_version = kv
    if version != seen_version or value != seen_value or (revision and seen_mod > revision):
        return None
    if seen_mod != mod and (mod > 0 or seen_mod < -mod):
        return None
    if not isinstance(create, tuple):
        return (value, create, seen_mod, version) if create == seen_create else None
    lowest, highest = create
    highest = highest or seen_mod - version + 1
    if version == 1:
        lowest = max(lowest, seen_mod)
    return (value, seen_create, seen_mod, version) if lowest <= seen_create <= highest else None


def _must_equal(state: State, target: str, expected: Any) -> bool:
    """Whether a compare-and-swap must succeed, whatever the unknown revisions are."""
    value, create, mod, version = state
    if target == "value":
        return version > 0 and bool(value == expected)
    if target == "version":
        return bool(version == expected)
    if version == 0:
        return bool(expected == 0)
    return bool((mod if target == "mod_revision" else create) == expected)


def _assume(state: State, target: str, expected: Any) -> State | None:
    """Return the state implied by a successful compare-and-swap, or None if the comparison must fail."""
    if _must_equal(state, target, expected):
        return state
    value, create, mod, version = state
    if target in ("value", "version") or version == 0:
        return None
    if target == "mod_revision":
        if mod > 0:
            return None
        if version == 1:
            return _bind(state, (value, expected, expected, 1), 0)
        if expected < -mod:
            return None
        if isinstance(create, tuple) and not create[1]:
            create = (create[0], expected - version + 1)
        return (value, create, expected, version)
    if not isinstance(create, tuple) or expected < create[0] or (create[1] and expected > create[1]):
        return None
    if version == 1 and mod < 0:
        return _bind(state, (value, expected, expected, 1), 0)
    # Each write since the key's creation took a revision of its own.
    return (value, expected, mod if mod > 0 else min(mod, 1 - version - expected), version)


def _use_seen_values(operations: Sequence[Operation]) -> list[Operation | None]:
    """Treat a write that got no response as executed if a client observed its value.

    Make all unobserved values equal.
    """
    writers: Counter[Any] = Counter()
    seen: dict[Any, tuple[float, int]] = {}
    observed: dict[Any, None] = {}
    for operation in operations:
        if operation.op in ("put", "cas"):
            writers[operation.args[-1]] += 1
        if operation.op == "cas" and operation.args[0] == "value":
            observed[operation.args[1]] = None
        value, revision = shown(operation)
        if value is not UNKNOWN and operation.returned is not None:
            observed[value] = None
            at, known = seen.get(value, (operation.returned, revision))
            seen[value] = (min(at, operation.returned), known or revision)
    simpler: list[Operation | None] = []
    for operation in operations:
        if operation.op in ("put", "cas") and operation.returned is None:
            value = operation.args[-1]
            if writers[value] == 1 and value in seen:
                at, revision = seen[value]
                result = (revision, NOT_REPORTED) if operation.op == "put" else (revision, True, NOT_REPORTED)
                operation = msgspec.structs.replace(
                    operation, returned=max(at, operation.called), result=result
                )
            elif value not in observed:
                operation = msgspec.structs.replace(operation, args=(*operation.args[:-1], UNOBSERVED))
        simpler.append(operation)
    return simpler


KV = KeyValueModel()
