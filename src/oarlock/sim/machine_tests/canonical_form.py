"""Converts values to a canonical form of lists, dicts and scalars, which is comparable across processes.

Equal values have equal canonical forms. Sets are sorted by element and dicts by key, because their order may
differ between replicas with equal states. A canonical form contains no memory addresses.
"""

import enum
import hashlib
from typing import Any

from oarlock.machine.encoding.graph import LEAF, MAP, OBJECT, SET, attributes, layout, token

_DEPTH_MAX = 30
_TEXT_MAX = 160

Canonical = Any
"""None, bool, int, float, str, bytes, or a list or string-keyed dict of canonical forms."""


def canonical(value: Any, depth: int = 0) -> Canonical:
    """Return the canonical form of plain data, or of an ordinary object's attributes."""
    kind = type(value)
    if value is None or kind in (bool, int, float, str, bytes):
        return value
    if depth > _DEPTH_MAX:
        return "…"
    if isinstance(value, enum.Enum):
        return f"{kind.__name__}.{value.name}"
    walked = layout(kind).kind
    if walked is LEAF:
        return text if (text := str(token(value))).startswith("<") else repr(value)
    if walked is OBJECT:
        return {name: canonical(each, depth + 1) for name, each in sorted(attributes(value).items())}
    if walked is MAP:
        items = [(_key(key), canonical(each, depth + 1)) for key, each in value.items()]
        return dict(sorted(items, key=lambda item: item[0]))
    listed = [canonical(each, depth + 1) for each in value]
    return sorted(listed, key=repr) if walked is SET else listed


def _key(key: Any) -> str:
    return key if type(key) is str else repr(canonical(key))


def outcome(result: Any) -> Canonical:
    """Return the canonical form of a command's or query's result, which may be an exception."""
    return {"raises": str(result)} if isinstance(result, Exception) else canonical(result)


def digest(tree: Canonical) -> bytes:
    """Return a digest of a canonical form that is stable across processes."""
    return hashlib.blake2b(repr(tree).encode("utf-8", "backslashreplace"), digest_size=16).digest()


def differences(one: Canonical, other: Canonical, path: str = "") -> list[tuple[str, str, str]]:
    """Return the first few differences between two canonical forms, each as a path and the two values."""
    if isinstance(one, dict) and isinstance(other, dict):
        found: list[tuple[str, str, str]] = []
        for name in sorted(set(one) | set(other)):
            here = f"{path}[{name!r}]" if path else name
            if name in one and name in other:
                found += differences(one[name], other[name], here)
            else:
                left, right = (show(tree[name]) if name in tree else "nothing" for tree in (one, other))
                found.append((here, left, right))
        return found[:3]
    if isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        pairs = list(enumerate(zip(one, other, strict=True)))
        apart = [(position, pair) for position, pair in pairs if digest(pair[0]) != digest(pair[1])]
        if len(apart) == 1:
            position, (here_one, here_other) = apart[0]
            return differences(here_one, here_other, f"{path}[{position}]")
    return [(path, show(one), show(other))] if digest(one) != digest(other) else []


def show(value: Any) -> str:
    """Return a value as text of limited length."""
    text = repr(value)
    return text if len(text) <= _TEXT_MAX else text[:_TEXT_MAX] + "…"
