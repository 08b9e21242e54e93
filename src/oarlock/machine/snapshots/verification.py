"""Verifies that a snapshot can restore the state, before the log is compacted up to that snapshot.

The check restores the snapshot into a *twin*, a copy of the initial state machine, and compares the twin with
the original (`oarlock.machine.values.graph`). Decoding the snapshot would not be enough, because only
`restore` knows how the decoded value is used.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from copy import deepcopy
from itertools import count
from types import SimpleNamespace
from typing import Any

from oarlock.machine.snapshots.derived import count_arguments
from oarlock.machine.snapshots.incremental import own_attributes
from oarlock.machine.values.graph import OBJECT, Comparison, Difference, caches_of, layout
from oarlock.machine.values.pydantic_models import encode_value
from oarlock.machine.values.round_trip import ATOMS
from oarlock.machine.values.unordered_checksum import unordered


def clone(machine: Any) -> Any:
    """Return an independent copy of a state machine, or None if it holds a resource, such as a file."""
    caches, copies = caches_of(type(machine)), dict[int, Any]()
    try:
        for name, each in getattr(machine, "__dict__", {}).items():
            # Locks cannot be copied, but sharing them is safe: `restore` cannot corrupt them.
            if type(each).__module__ == "_thread" or (name in caches and not _is_data(each)):
                copies[id(each)] = each
            elif type(each) is count:
                copies[id(each)] = count(*count_arguments(each))
            elif hasattr(each, "__del__"):
                return None
        return None if hasattr(machine, "__del__") else deepcopy(machine, copies)
    except Exception:
        return None


def _is_data(value: Any) -> bool:
    return type(value) in ATOMS or layout(type(value)).kind not in (OBJECT, "leaf")


def reset_caches(machine: Any, initial: Any) -> None:
    """Give the caches their initial values, because they describe a state that is being replaced."""
    own, blank = getattr(machine, "__dict__", {}), getattr(initial, "__dict__", None)
    for name in sorted(caches_of(type(machine))) if blank is not None else ():
        if name not in vars(initial):
            own.pop(name, None)
        elif _is_data(vars(initial)[name]):
            own[name] = deepcopy(vars(initial)[name])


def distortion(stored: Any, restored: Any, found: Iterable[Difference]) -> str:
    """Describe how a round trip would change what a snapshot holds, or return "".

    An omission may only concern a cache, but a distortion always concerns the state.

    Args:
        stored, restored: The results of `snapshot` before and after the round trip.
        found: The differences between the state machine and its twin.
    """
    for each in found:
        if each.classes and all(issubclass(cls, dict) for cls in each.classes):
            return str(each)
    with suppress(TypeError, ValueError):  # arrays compare element-wise
        if stored == restored or type(stored) in (str, bytes):  # text may have the order of a set
            return ""
    for each in Comparison().differences(stored, restored):
        if each.classes and each.classes[0] not in ATOMS:
            return f"{each.what}: annotate it as {each.classes[0].__name__}"
    same = unordered(encode_value(stored)) == unordered(encode_value(restored))
    return "" if same else "it has other values"


def own_state(battery: Any) -> SimpleNamespace:
    """Return the attributes that a subclass adds to a battery, without its caches."""
    names = () if battery is None else own_attributes(battery)
    return SimpleNamespace(
        **{name: vars(battery)[name] for name in names if name not in caches_of(type(battery))}
    )
