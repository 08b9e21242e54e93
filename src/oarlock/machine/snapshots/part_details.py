"""`details_of_part`: collects a part's `Details` from a snapshot, however its writer divided the state.

A subclass of `Parts` stores the details of each part, and a battery those of each batch of its items. Other
classes store the details of their whole state. A new version of a class may be of another of these kinds.
"""

from collections.abc import Iterable, Iterator
from itertools import count

from oarlock.machine.encoding.details import Details, decode_details
from oarlock.machine.encoding.encoded import Encoded, Step
from oarlock.machine.snapshots.format import SnapshotContent


def details_of_part(content: SnapshotContent, path: str) -> Details | None:
    """Return the details of all that is stored under a path, which is "" for the whole state."""
    return _collect(content, path, count(1)) if content.details else None


def _collect(content: SnapshotContent, path: str, numbers: Iterator[int]) -> Details | None:
    if path in content.types:
        return _as_written(content, path, numbers)
    prefix = f"{path}." if path else ""
    names = [each.removeprefix(prefix).partition(".")[0] for each in content.types if each.startswith(prefix)]
    if names:
        parts = {name: _collect(content, prefix + name, numbers) for name in dict.fromkeys(names)}
        return Details({name: each for name, each in parts.items() if each is not None})
    return _from_owner(content, path, numbers) if path else None


def _as_written(content: SnapshotContent, path: str, numbers: Iterator[int]) -> Details | None:
    batches = [decode_details(each) for each in content.details.get(path, ())]
    if not batches:
        return None
    root = content.types[path][0]
    if root.kind != "array" or not is_of_items(batches[0].inner or ()):
        return renumbered(batches[0], numbers)
    items = {
        place: renumbered(each, numbers) for batch in batches for place, each in (batch.inner or {}).items()
    }
    return Details({root.names[-1]: Details(items)})


def is_of_items(steps: Iterable[Step]) -> bool:
    """Whether these are the steps in a batch of a battery's items. The details of an object go by name."""
    return any(isinstance(step, int) for step in steps)


def _from_owner(content: SnapshotContent, path: str, numbers: Iterator[int]) -> Details | None:
    """Return the details of a part that its owner has stored as one of its fields."""
    owner = _collect(content, path.rpartition(".")[0], numbers)
    if owner is None or not owner.inner:
        return None
    *outer, name = path.split(".")
    stored = Encoded(content.state)
    for each in outer:
        stored = Encoded(stored.items[stored.names[each]])
    position = stored.names[name]
    return next(
        (each for step, each in owner.inner.items() if stored.position(each.key or step) == position), None
    )


def renumbered(details: Details, numbers: Iterator[int]) -> Details:
    """Give shared objects new numbers, because each part and each item has counted its own from 1."""
    new: dict[int, int] = {}
    left = [details]
    while left:
        each = left.pop()
        if each.shared:
            each.shared = new.setdefault(each.shared, next(numbers))
        left += (each.inner or {}).values()
    return details
