"""Verifies that a snapshot can restore the state, before the log is compacted up to that snapshot.

The check restores the snapshot into a *twin*, a copy of the initial state machine, and compares the twin with
the original (`oarlock.machine.encoding.graph`). Decoding the snapshot would not be enough, because only
`restore` knows how the decoded value is used.
"""

import inspect
from collections.abc import Iterable, Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.graph import RETURNS, Comparison, Difference, attributes, caches_of
from oarlock.machine.encoding.incremental import own_attributes
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.unordered_checksum import unordered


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
    with suppress(TypeError, ValueError, AttributeError):  # an array, or a record with a deleted field
        if stored == restored or type(stored) in (str, bytes):  # text may have the order of a set
            return ""
    for each in Comparison(of_state=True).differences(stored, restored):
        if each.what == RETURNS:
            return str(each)
        if each.classes and each.classes[0] not in ATOMS:
            return f"{each.what}: annotate it as {each.classes[0].__name__}"
    same = unordered(encode_value(stored)) == unordered(encode_value(restored))
    return "" if same else "it has other values"


def deleted_attributes(cls: type, state: Any, initial: Any, restored: Any, path: str) -> Iterator[Difference]:
    """Yield the attributes of `__init__` that a command has deleted, and that a restore would bring back."""
    own, back, absent = attributes(state), attributes(restored), object()
    for name in attributes(initial):
        if name in back and name not in own:
            fallback = inspect.getattr_static(cls, name, absent)
            if fallback is absent or Comparison().differences(fallback, back[name]):
                yield Difference(f"{path}.{name}".lstrip("."), RETURNS)


def own_state(battery: Any) -> SimpleNamespace:
    """Return the attributes that a subclass adds to a battery, without its caches."""
    names = () if battery is None else own_attributes(battery)
    return SimpleNamespace(
        **{name: vars(battery)[name] for name in names if name not in caches_of(type(battery))}
    )
