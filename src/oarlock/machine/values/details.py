"""`Details`: what a value has beyond its encoding, so that a decoded value behaves like a deep copy.

MessagePack has no time zones, shared objects or undeclared attributes, and does not say which fields of a
model were set. Such details travel beside the encoded value, which earlier releases can thus still read.
Details never name a class or a function, except for the few in this module's tables.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from copy import deepcopy
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from itertools import filterfalse
from typing import Any
from zoneinfo import ZoneInfo

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.machine.values.graph import LEAF, MAP, OBJECT, SEQUENCE, attributes, layout
from oarlock.machine.values.round_trip import ATOMS

_MAPS: dict[str, Any] = {"Counter": Counter, "OrderedDict": OrderedDict}
_FACTORIES: dict[str, Any] = {
    each.__name__: each for each in (bool, int, float, str, list, set, dict, Decimal, Counter, deque)
}
_ABSENT = object()


class Details(msgspec.Struct, omit_defaults=True):
    """The details of one value, and of the values inside it."""

    inner: dict[str | int, Details] | None = None
    """By attribute name or by position. In a dictionary, keys and values alternate."""
    zone: tuple[str, float, int] | None = None
    """The name of a datetime's zone, its UTC offset in seconds, and its fold."""
    unset: list[str] | None = None
    """The fields of a model that were not set explicitly."""
    extra: dict[str, Any] | None = None
    """The attributes with plain data that decoding would omit or reset."""
    container: str | int | None = None
    """The class of a dictionary, the factory of a `defaultdict`, or the `maxlen` of a `deque` (-1: none)."""
    order: list[int] | None = None
    """The decoded position of each key of an `OrderedDict`, whose encoding ignores `move_to_end`."""
    shared: int = 0
    """A number that all occurrences of one object have in common."""
    key: str = ""
    """The name under which the value is stored, if it is a field of a `Struct` that renames its fields."""


_NONE = Details()
decode_details = msgpack_decoder(Details).decode


def details_of(value: Any, decoded: Any) -> Details | None:
    """Return what a decoded copy lacks, or None. Differences that details cannot express are ignored."""
    kind, _, read = layout(cls := type(value))
    if kind is OBJECT and read and cls is type(decoded):  # a shortcut for the most common case
        ours = read(value)
        if ATOMS.issuperset(map(type, ours.values())) and ours == read(decoded):
            return Details(unset=unset) if (unset := _unset(value)) else None
    finder = _Finder()
    found = finder.visit(value, decoded)
    return finder.visit(value, decoded, again=True) if finder.shared else found


class _Finder:
    def __init__(self) -> None:
        self.shared: dict[int, int] = {}
        self._seen: dict[int, Any] = {}
        self._outer: set[int] = set()

    def visit(self, value: Any, decoded: Any, *, again: bool = False) -> Details | None:
        if again:  # now, the first occurrence of each shared object is known as such
            self._seen = {}
        kind, mutable, read = layout(cls := type(value))
        if kind is LEAF:
            if cls is datetime is type(decoded) and type(zone := value.tzinfo) is ZoneInfo and zone.key:
                return Details(zone=(zone.key, value.utcoffset().total_seconds(), value.fold))
            return None
        number = id(value)
        if number in self._outer or (cls is not type(decoded) and layout(type(decoded)).kind is not kind):
            return None
        if mutable and number in self._seen:
            self.shared.setdefault(number, len(self.shared) + 1)
        self._seen[number] = value
        found, pairs = Details(shared=self.shared.get(number, 0)), []
        if kind is OBJECT and read and cls is type(decoded):
            pairs = _object(found, value, read(value), read(decoded))
        elif kind in (SEQUENCE, MAP) and len(value) == len(decoded):
            found.container = None if cls is type(decoded) else _container(value)
            if cls is OrderedDict and [*value] != [*decoded] and value.keys() == decoded.keys():
                places = {key: place for place, key in enumerate(decoded)}
                found.order, decoded = [places[key] for key in value], {key: decoded[key] for key in value}
            if not ATOMS.issuperset(map(type, items := _items(value))):
                pairs = list(zip(range(len(items)), items, _items(decoded), strict=True))
        if pairs:
            self._outer.add(number)
            found.inner = {
                step: each
                for step, one, other in pairs
                if type(one) not in ATOMS and (each := self.visit(one, other))
            } or None
            self._outer.remove(number)
            _add_keys(found, value)
        return None if found == _NONE else found


def _add_keys(found: Details, value: Any) -> None:
    if isinstance(value, msgspec.Struct) and value.__struct_fields__ != value.__struct_encode_fields__:
        for name, key in zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True):
            if found.inner and name in found.inner:
                found.inner[name].key = key


def _unset(value: Any) -> list[str] | None:
    given = getattr(value, "__pydantic_fields_set__", None)
    return None if given is None else [*filterfalse(given.__contains__, value.__dict__)] or None


def _object(found: Details, value: Any, ours: dict[str, Any], theirs: dict[str, Any]) -> list[Any]:
    """Fill in an object's own details, and return the attributes that may have more."""
    found.unset = _unset(value)
    pairs = []
    for name, one in ours.items():
        other = theirs.get(name, _ABSENT)
        if (type(one) in ATOMS or type(one) in (list, dict)) and one != other and _is_storable(one):
            found.extra = (found.extra or {}) | {name: deepcopy(one)}
        elif type(one) not in ATOMS:
            pairs.append((name, one, other))
    return pairs


def _is_storable(value: Any) -> bool:
    try:
        return repr(msgspec.msgpack.decode(msgspec.msgpack.encode(value))) == repr(value)
    except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError):
        return False


def _container(value: Any) -> str | int | None:
    if type(value) is deque:
        return -1 if value.maxlen is None else value.maxlen
    if type(value) is defaultdict:
        return next(
            (f"of {name}" for name, each in _FACTORIES.items() if each is value.default_factory), None
        )
    return next((name for name, each in _MAPS.items() if each is type(value)), None)


def _items(container: Any) -> list[Any]:
    return (
        [each for pair in container.items() for each in pair] if isinstance(container, dict) else [*container]
    )


def with_details(decoded: Any, details: Details | None, *, trusted: bool = True) -> Any:
    """Return a decoded value with its details. Details that do not fit the value's class are ignored.

    Args:
        trusted: If False, the details can neither replace a field nor share an object, which would bypass
            validation.

    Raises:
        ValueError: This host does not know a time zone.
    """
    return decoded if details is None else _apply(decoded, details, {}, trusted)


def _apply(value: Any, details: Details, shared: dict[int, Any], trusted: bool) -> Any:
    if details.unset and (given := getattr(value, "__pydantic_fields_set__", None)):
        given.difference_update(details.unset)
        if not (details.inner or details.extra or details.shared):
            return value
    kind, inner = layout(cls := type(value)).kind, details.inner or {}
    if details.zone and cls is datetime and value.tzinfo:
        name, offset, fold = details.zone
        try:
            local = value.astimezone(timezone(timedelta(seconds=offset)))
            return local.replace(tzinfo=ZoneInfo(name), fold=fold)
        except (LookupError, OSError, OverflowError):
            raise ValueError(f"this host does not know the time zone {name!r:.60}: install tzdata") from None
    if kind is OBJECT:
        known = attributes(value) if inner else {}
        new = {name: _apply(known[name], inner[name], shared, trusted) for name in known if name in inner}
        new |= {
            name: each for name, each in (details.extra or {}).items() if trusted or _is_undeclared(cls, name)
        }
        for name, each in new.items():
            value = _with_attribute(value, name, each)
    elif cls in (list, tuple, dict):
        if details.order and cls is dict and sorted(details.order) == [*range(len(value))]:
            value = dict(map([*value.items()].__getitem__, details.order))
        if inner:
            items = _items(value)
            for step, each in inner.items():
                if type(step) is int and 0 <= step < len(items):
                    items[step] = _apply(items[step], each, shared, trusted)
            value = dict(zip(items[::2], items[1::2], strict=True)) if cls is dict else cls(items)
        if cls is list and type(size := details.container) is int:
            value = deque(value, None if size < 0 else size)
        elif cls is dict and type(label := details.container) is str:
            factory = _FACTORIES.get(label[3:])
            value = _MAPS[label](value) if label in _MAPS else defaultdict(factory, value)
    first = shared.setdefault(details.shared, value) if details.shared and trusted else value
    return first if type(first) is type(value) else value


def _is_undeclared(cls: Any, name: str) -> bool:
    """Whether an attribute of a dataclass is neither a parameter of its constructor nor a method."""
    fields = getattr(cls, "__dataclass_fields__", None)
    return fields is not None and (not fields[name].init if name in fields else not hasattr(cls, name))


def _with_attribute(value: Any, name: str, new: Any) -> Any:
    if isinstance(value, tuple):
        return value._replace(**{name: new}) if name in attributes(value) else value  # type: ignore[attr-defined]
    if isinstance(value, msgspec.Struct):
        if name in value.__struct_fields__:
            msgspec.structs.force_setattr(value, name, new)
    elif name in getattr(value, "__private_attributes__", ()):
        value.__pydantic_private__[name] = new
    elif name in (getattr(value, "__pydantic_extra__", None) or ()):
        value.__pydantic_extra__[name] = new
    elif name in getattr(value, "__slots__", ()):
        object.__setattr__(value, name, new)
    elif hasattr(value, "__dict__") and name[:2] != "__":
        vars(value)[name] = new
    return value


def completed(decoded: Any, value: Any) -> Any:
    """Return a decoded copy of a value, with the value's details."""
    return with_details(decoded, details_of(value, decoded))
