"""Finds contradictions between the revisions of all keys, in one pass over the events in time order.

If there is a contradiction, no order of the operations explains the history. The docstring of
`oarlock.linearizability.kv` lists the checks, and the contradictions that they may miss.
"""

from collections.abc import Iterator, Sequence

from oarlock.linearizability.history import Operation
from oarlock.linearizability.kv_parsing import shown, wrote
from oarlock.linearizability.model import UNKNOWN, Conflict


def sweep(operations: Sequence[Operation]) -> Conflict | None:
    """Return the first contradiction between the revisions of parsed operations, or None."""
    return _find_duplicate(operations) or _find_decrease(operations)


def revisions_written(operations: Sequence[Operation]) -> list[int]:
    """Return the known revisions of writes."""
    return [revision for revision, writes in _known_revisions(operations).values() if writes]


def _find_duplicate(operations: Sequence[Operation]) -> Conflict | None:
    """Find a revision that was reported for two different writes, or for changes to two different keys."""
    writers: dict[int, int] = {}
    for index, operation in enumerate(operations):
        if wrote(operation) and (revision := operation.result[0]):
            first = writers.setdefault(revision, index)
            if first != index:
                return Conflict(f"two writes have revision {revision}", (first, index))
    keys: dict[int, int] = dict(writers)
    for index, operation in enumerate(operations):
        for revision in _reported_revisions(operation):
            first = keys.setdefault(revision, index)
            if operations[first].key != operation.key:
                return Conflict(
                    f"revision {revision} is a write to {operations[first].key!r} and to {operation.key!r}",
                    (first, index),
                )
    return None


def _reported_revisions(operation: Operation) -> Iterator[int]:
    """Yield the create and mod revision that the response reports for its key."""
    if operation.returned is not None and type(kv := operation.result[-1]) is tuple:
        yield from kv[1:3]


def _find_decrease(operations: Sequence[Operation]) -> Conflict | None:
    """Find an operation whose revision is too low, given the operations that returned before its call."""
    revisions = _known_revisions(operations)
    events = [
        (operation.called, 0, index) for index, operation in enumerate(operations) if index in revisions
    ]
    events += [
        (operation.returned, 1, index)
        for index, operation in enumerate(operations)
        if index in revisions and operation.returned is not None
    ]
    events.sort()
    highest, holder = 0, 0
    for _, is_return, index in events:
        revision, writes = revisions[index]
        if is_return:
            if revision > highest:
                highest, holder = revision, index
        elif revision < highest + writes:
            return Conflict(
                f"revision {highest} had been answered before the call of an operation that "
                f"{'has' if writes else 'saw'} revision {revision}",
                (holder, index),
            )
    return None


def _known_revisions(operations: Sequence[Operation]) -> dict[int, tuple[int, bool]]:
    """Map each operation to its known revision, and to whether the operation created that revision.

    A put that got no response has a known revision if its value is unique and a read returned that value. The
    revision of such a put is the mod revision that the read returned.
    """
    writers: dict[tuple[object, object], int | None] = {}
    found: dict[tuple[object, object], int] = {}
    known: dict[int, tuple[int, bool]] = {}
    for index, operation in enumerate(operations):
        if operation.op in ("put", "cas"):
            value = (operation.key, operation.args[-1])
            writers[value] = None if value in writers else index
        seen, revision = shown(operation)
        if seen is not UNKNOWN and revision:
            found.setdefault((operation.key, seen), revision)
        if operation.returned is not None and operation.result[0]:
            known[index] = (operation.result[0], wrote(operation))
    for written, writer in writers.items():
        if writer is not None and operations[writer].returned is None and written in found:
            known[writer] = (found[written], True)
    return known
