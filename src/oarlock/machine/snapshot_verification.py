"""Verifies that a snapshot can restore the state, before the log is compacted up to that snapshot.

The check restores the snapshot into a fresh copy of the state machine, and compares the copy with the
original. Decoding the snapshot would not be enough, because only `restore` knows how the decoded value is
used.
"""

from __future__ import annotations

from collections.abc import Container
from copy import copy, deepcopy
from itertools import islice
from typing import Any

from oarlock.machine.declare import StateMachine
from oarlock.machine.pydantic_models import encode_value
from oarlock.machine.round_trip import ATOMS
from oarlock.machine.unordered_checksum import unordered

_SAMPLE = 8
"""Number of items whose types are compared when two containers compare equal."""


def clone(machine: StateMachine) -> StateMachine | None:
    """Return an independent copy of a state machine, or None if it holds a resource, such as a file."""
    if any(hasattr(each, "__del__") for each in (machine, *_attributes(machine).values())):
        return None
    try:
        # Locks cannot be copied, but sharing them is safe: `restore` cannot corrupt them.
        locks = {
            name: each for name, each in _attributes(machine).items() if type(each).__module__ == "_thread"
        }
        if not locks:
            return deepcopy(machine)
        rest = copy(machine)
        for name in locks:
            del vars(rest)[name]
        spare = deepcopy(rest)
        vars(spare).update(locks)
        return spare
    except Exception:
        return None


def difference(given: Any, restored: Any) -> str:
    """Describe how a restored value differs from the stored one, or return "".

    List order is ignored, because a list may be built from a set. Numeric types are also ignored, so 1 equals
    1.0.
    """
    if _equal(given, restored):
        return _changed_class(given, restored, equal=True)
    if changed := _changed_class(given, restored, equal=False):
        return changed
    # NaN is not equal to itself, and neither are objects without `__eq__`.
    same = unordered(encode_value(given)) == unordered(encode_value(restored))
    return "" if same else "it has other values"


def changed_attribute(machine: StateMachine, restored: StateMachine) -> str:
    """Describe a restored attribute that equals the original but behaves differently, or return ""."""
    others = _attributes(restored)
    for name, value in _attributes(machine).items():
        changed = name in others and _changed_class(value, others[name], equal=True)
        if changed and _equal(value, others[name]):
            return f"in the attribute {name}, {changed}"
    return ""


def omitted_attribute(
    machine: StateMachine, restored: StateMachine, only: Container[str] | None = None
) -> str:
    """Return the name of an attribute that `restore` did not restore, or ""."""
    others = _attributes(restored)
    for name, value in _attributes(machine).items():
        if only is not None and name not in only:
            continue
        other: Any = others.get(name)
        if isinstance(value, StateMachine) and hasattr(value, "snapshot") and type(other) is type(value):
            value, other = value.snapshot(), other.snapshot()
        comparable = any("__eq__" in vars(base) for base in type(value).__mro__[:-1]) and not callable(value)
        if comparable and not _equal(value, other):
            try:
                if not difference(value, other):
                    continue
            except TypeError:
                pass  # it cannot be encoded
            return name
    return ""


def _attributes(machine: object) -> dict[str, Any]:
    return {name: each for name, each in getattr(machine, "__dict__", {}).items() if name[:2] != "__"}


def _equal(one: Any, other: Any) -> bool:
    try:
        return bool(one == other)
    except (TypeError, ValueError):  # arrays compare element-wise
        return False


def _changed_class(given: Any, restored: Any, *, equal: bool) -> str:
    """Describe how the type of a restored value has changed, or return "".

    If the restored value equals the original, the only change reported is from one dict class to another.
    """
    left, budget = [(given, restored)], 1000 if equal else -1
    while left and budget:
        budget -= 1
        one, other = left.pop()
        if type(one) in ATOMS or type(one) is not type(other):
            matters = isinstance(one, dict) and isinstance(other, dict) if equal else type(one) not in ATOMS
            if matters:
                name = type(one).__name__
                return f"{name} would become {type(other).__name__}" + (
                    "" if equal else f": annotate it as {name}"
                )
            continue
        pairs: Any = ()
        if isinstance(one, dict):
            pairs = ((each, other[key]) for key, each in one.items() if key in other)
        elif isinstance(one, list | tuple):
            pairs = zip(one, other, strict=False)
        elif names := getattr(one, "__struct_fields__", None) or getattr(one, "__dataclass_fields__", None):
            left += [(getattr(one, name, None), getattr(other, name, None)) for name in names]
        left += islice(pairs, _SAMPLE if equal else None)
    return ""
