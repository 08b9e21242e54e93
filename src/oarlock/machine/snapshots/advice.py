"""The declarations that messages about an attribute recommend, ready to be pasted into the class."""

from collections import deque
from typing import Any

from oarlock.machine.analysis.contents import all_attributes
from oarlock.machine.versions import declared_by

NEEDS_UPGRADE = (
    "Storing it needs a higher feature level, which the cluster logs once a majority of its voters is up "
    "with this release"
)
_OPEN_TYPES = (type(None), list, dict, set, frozenset, tuple, deque)


def declare_cache(cls: type, *names: str) -> str:
    """Say how to make some names caches. The list includes the caches that the class already has."""
    listed = ", ".join(f'"{each}"' for each in sorted({*declared_by(cls).caches, *names}))
    return f"declare caches=[{listed}] in the class statement of {cls.__name__} (a cache is not stored)"


def annotate(cls: type, name: str, value: Any) -> str:
    """Say how to make an attribute state. Its initial value does not show what it will hold."""
    kind = "object" if value is None else type(value).__name__
    more = " (or a more exact type)" if issubclass(type(value), _OPEN_TYPES) else ""
    return f"add `{name}: {kind}`{more} to the body of {cls.__name__}"


def for_omission(machine: Any, path: str, *, needs_annotation: bool) -> str:
    """Say what to do about a value that a snapshot would not restore.

    Args:
        path: Leads from the state machine to the value, as in "accounts.balance".
        needs_annotation: Whether the attribute is only omitted because it has no annotation.
    """
    cls, own, name = type(machine), all_attributes(machine), path.partition(".")[0]
    store = "annotate it with its type, or store it in `snapshot` and `restore`"
    if name not in own:
        return f"To keep the value, {store}"
    if name in declared_by(cls).caches:
        return f"Change the state in place, or rebuild {name} in a method with @oarlock.after_restore"
    if needs_annotation:
        store = annotate(cls, name, own[name])
    return (
        f"To keep the value, {store}. If commands still work when {name} is reset at any time, "
        f"{declare_cache(cls, name)}"
    )
