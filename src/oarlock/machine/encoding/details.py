"""`Details`: what a value has beyond its encoding, so that a decoded value behaves like a deep copy.

MessagePack has no time zones, shared objects or undeclared attributes, and does not say which fields of a
model were set. Such details travel beside the encoded value.
Details never name a class or a function, except for the few in fixed tables, and an annotated enum.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Container, Sequence
from copy import deepcopy
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import filterfalse
from types import MemberDescriptorType
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
from msgspec.structs import replace

from oarlock.decoders import msgpack_decoder
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.former_names import by_former_names, current_name, former_names, is_positional
from oarlock.machine.encoding.graph import LEAF, MAP, OBJECT, SEQUENCE, SET, attributes, has_identity, layout
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.encoding.scalar_classes import (
    Scalars,
    enums_by_field,
    lost_class,
    lost_classes,
    with_class,
)

_MAPS: dict[str, Any] = {"Counter": Counter, "OrderedDict": OrderedDict}
_FACTORIES: dict[str, Any] = {
    each.__name__: each for each in (bool, int, float, str, list, set, dict, Decimal, Counter, deque)
}
_ABSENT = object()
_STATE = "state"
_PARSED = (date, time, timedelta, Decimal, UUID)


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
    """The name under which the value is stored, if it is a field that is stored under another name."""
    tagged: bytes = b""
    """The result's encoding with tags, which the reader decodes instead of the plain one.

    This field and the next two are only set for a whole result, and not for the values inside it.
    """
    verbatim: bool = False
    """Whether the result's fields must keep their values, whatever `__post_init__` does."""
    refusal: str = ""
    """How the result would change on its way to the caller. If this is set, the caller gets an error."""
    place: int = 0
    """The position of a renamed field, counted from 1, if its record is stored as an array.

    A reader that only knows the field's old name finds it by this position.
    """
    cls: str = ""
    """The class of a scalar in a state, if decoding changes it: see `scalar_classes`."""
    classes: dict[str, str] | None = None
    """The same for the items of a set, by their texts."""
    frozen: bool = False
    """Whether a dictionary in a state is a `frozendict`. Oarlock 0.11 ignores this."""


_NONE = Details()
decode_details = msgpack_decoder(Details).decode


class Sharing(NamedTuple):
    """Keeps objects shared among the slices of one value, whose details are found one slice at a time."""

    repeated: Container[int]
    """The IDs of the objects that occur more than once in the whole value."""
    numbers: dict[int, int]
    """`Details.shared` of each object, by its ID."""


def details_of(
    value: Any,
    decoded: Any,
    *,
    containers: bool = False,
    of_state: bool = False,
    classes: Scalars = Scalars.NONE,
    sharing: Sharing | None = None,
    frozendicts: bool = False,
) -> Details | None:
    """Return what a decoded copy lacks, or None. Differences that details cannot express are ignored.

    Args:
        containers: Whether the annotation may have decoded a `deque`, `defaultdict`, `Counter` or
            `OrderedDict` as such. Oarlock 0.3 has no such annotations, and applies no details to these.
        of_state: Whether an immutable record stays shared if its identity matters: see `Comparison`.
        classes: The scalars that get `Details.cls` or `Details.classes`.
        frozendicts: Whether a `frozendict` that is decoded as a `dict` has details. In a state, those also
            restore its class.
    """
    search = _Search(containers, of_state, classes, sharing, frozendicts)
    found = search.visit(value, decoded)
    if not search.shared or sharing is not None:
        return found
    search.seen = {}  # In the second pass, the first occurrence of each shared object is known as such.
    return search.visit(value, decoded)


class _Search:
    """Walks a value and its decoded copy side by side, and collects the details."""

    def __init__(
        self, containers: bool, of_state: bool, classes: Scalars, sharing: Sharing | None, frozendicts: bool
    ) -> None:
        self._frozendicts = frozendicts
        self._containers, self._of_state, self._classes = containers, of_state, classes
        self.shared = {} if sharing is None else sharing.numbers
        self._repeated = None if sharing is None else sharing.repeated
        self.seen: dict[int, Any] = {}
        self._outer: set[int] = set()

    def visit(self, value: Any, decoded: Any) -> Details | None:
        if not (type(value) is FrozenDict and self._frozendicts):
            return self._visit(value, decoded)
        is_thawed = type(decoded) is dict
        found = self._visit(dict(value) if is_thawed else value, decoded)
        return replace(found or _NONE, frozen=True) if self._of_state and (found or is_thawed) else found

    def _visit(self, value: Any, decoded: Any) -> Details | None:
        kind, mutable, read = layout(cls := type(value))
        if kind is LEAF:
            return self._leaf(value, decoded)
        number = id(value)
        if number in self._outer or (cls is not type(decoded) and layout(type(decoded)).kind is not kind):
            return None
        if self._is_repeated(number) and (mutable or self._keeps_identity(value, decoded)):
            self.shared.setdefault(number, len(self.shared) + 1)
        self.seen[number] = value
        found, pairs = Details(shared=self.shared.get(number, 0)), []
        if kind is OBJECT and read and cls is type(decoded):
            pairs = _own_attributes(found, value, read(value), read(decoded))
        elif kind in (SEQUENCE, MAP) and len(value) == len(decoded):
            pairs = self._own_items(found, value, decoded)
        elif kind is SET and self._classes:
            found.classes = lost_classes(value, decoded, self._classes) or None
        if pairs:
            self._outer.add(number)
            found.inner = self._inner(pairs) or None
            self._outer.remove(number)
            add_keys(found, value)
        if self._needs_container(found, value, decoded):
            found.container = _container(value)
        return None if found == _NONE else found

    def _needs_container(self, found: Details, value: Any, decoded: Any) -> bool:
        """Whether a container such as a model's `deque` has details, which only count with its class."""
        if not self._of_state or self._classes is not Scalars.ALL:  # compat-data: 0.6
            return False
        if layout(type(value)).kind is OBJECT:
            return False
        return bool(found.inner or found.order) or _container(value) != _container(decoded)

    def _inner(self, pairs: list[Any]) -> dict[str | int, Details]:
        inner = {}
        for step, one, other in pairs:
            if (type(one) not in ATOMS or type(other) is Decimal) and (each := self.visit(one, other)):
                inner[step] = each
        return inner

    def _leaf(self, value: Any, decoded: Any) -> Details | None:
        if type(value) is type(decoded):
            return zone_of(value) if type(value) is datetime else None
        return Details(cls=name) if (name := lost_class(value, decoded, self._classes)) else None

    def _is_repeated(self, number: int) -> bool:
        return number in (self.seen if self._repeated is None else self._repeated)

    def _keeps_identity(self, value: Any, decoded: Any) -> bool:
        is_record = layout(type(value)).kind is OBJECT and type(value) is type(decoded)
        return self._of_state and is_record and has_identity(value, decoded)

    def _own_items(self, found: Details, value: Any, decoded: Any) -> list[Any]:
        """Fill in a container's own details, and return the items that may have more."""
        cls = type(value)
        if cls is not type(decoded) or self._containers:
            found.container = _container(value)
        if cls is OrderedDict and [*value] != [*decoded] and value.keys() == decoded.keys():
            places = {key: place for place, key in enumerate(decoded)}
            found.order, decoded = [places[key] for key in value], {key: decoded[key] for key in value}
        items = _items(value)
        if ATOMS.issuperset(map(type, items + _items(decoded) if self._classes else items)):
            return []
        return list(zip(range(len(items)), items, _items(decoded), strict=True))


def zone_of(value: datetime) -> Details | None:
    """Return the details of a datetime, which has some only in a named time zone."""
    zone, offset = value.tzinfo, value.utcoffset()
    if type(zone) is not ZoneInfo or not zone.key or offset is None:
        return None
    return Details(zone=(zone.key, offset.total_seconds(), value.fold))


def add_keys(found: Details, value: Any) -> None:
    """Set `Details.key` and `Details.place` for the fields of a value."""
    inner, keys = found.inner or {}, dict[str, str]()
    if isinstance(value, msgspec.Struct) and value.__struct_fields__ != value.__struct_encode_fields__:
        keys = dict(zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True))
    if (former := former_names(type(value))) and is_positional(type(value)):
        names = getattr(value, "_fields", None) or value.__struct_fields__
        for name in former.keys() & inner.keys():
            inner[name].place = names.index(name) + 1
    else:
        keys |= former
    for name, key in keys.items():
        if name in inner:
            inner[name].key = key


def unset_fields(value: Any) -> list[str] | None:
    """Return `Details.unset` of a value."""
    given = getattr(value, "__pydantic_fields_set__", None)
    if given is None or not (unset := [*filterfalse(given.__contains__, value.__dict__)]):
        return None
    former = former_names(type(value))
    return [former.get(name, name) for name in unset] if former else unset


def _own_attributes(found: Details, value: Any, ours: dict[str, Any], theirs: dict[str, Any]) -> list[Any]:
    """Fill in an object's own details, and return the attributes that may have more."""
    found.unset = unset_fields(value)
    pairs = []
    for name, one in ours.items():
        other = theirs.get(name, _ABSENT)
        if (type(one) in ATOMS or type(one) in (list, dict)) and one != other and _is_storable(one):
            found.extra = (found.extra or {}) | {name: deepcopy(one)}
        elif type(one) not in ATOMS or type(other) is Decimal:
            pairs.append((name, one, other))
    if found.extra:
        found.extra = by_former_names(type(value), found.extra)
    return pairs


def _is_storable(value: Any) -> bool:
    try:
        return repr(msgspec.msgpack.decode(msgspec.msgpack.encode(value))) == repr(value)
    except TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError:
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


def with_details(
    decoded: Any,
    details: Details | None,
    *,
    trusted: bool = True,
    as_0_3: bool = False,
    as_annotated: bool = False,
    shared: dict[int, Any] | None = None,
) -> Any:
    """Return a decoded value with its details. Details that do not fit the value's class are ignored.

    Args:
        trusted: If False, the details can neither replace a field nor share an object, which would bypass
            validation.
        as_0_3: Whether to ignore the details of an inherited slot, as members do before feature level 3.
        as_annotated: Whether a field stays a date or a `Decimal`, although the original had a text or number.
        shared: Collects the shared objects by number, for a value that is decoded in several pieces.

    Raises:
        ValueError: This host does not know a time zone.
    """
    if details is None:
        return decoded
    if not (details.inner or details.extra or details.shared) and _apply_unset(decoded, details):
        return decoded  # Most models have no other details, and need no `_Pass`.
    return _apply(decoded, details, _Pass({} if shared is None else shared, trusted, as_0_3, as_annotated))


class _Pass(msgspec.Struct, frozen=True):
    """One call of `with_details`."""

    shared: dict[int, Any]
    trusted: bool
    as_0_3: bool
    as_annotated: bool
    enums: Sequence[Any] = ()
    """The enums of the innermost field of a model."""


def _apply(value: Any, details: Details, how: _Pass) -> Any:
    if _apply_unset(value, details) and not (details.inner or details.extra or details.shared):
        return value
    if details.cls or details.classes:
        value = _with_classes(value, details, how)
    cls = type(value)
    if details.zone and cls is datetime and value.tzinfo:
        return _in_zone(value, *details.zone)
    if _is_frozen(cls, details, how):
        value = FrozenDict(_apply_to_container(dict(value), by_position(details), how))
    elif layout(cls).kind is OBJECT:
        value = _apply_to_object(value, details, how)
    elif cls in (list, tuple, dict):
        value = _apply_to_container(value, details, how)
    elif cls in (deque, defaultdict, *_MAPS.values()) and details.container is not None:
        value = _apply_to_container((list if cls is deque else dict)(value), details, how)
    first = how.shared.setdefault(details.shared, value) if details.shared and how.trusted else value
    return first if type(first) is type(value) else value


def _is_frozen(cls: type, details: Details, how: _Pass) -> bool:
    """Whether a value is built anew as a `frozendict`."""
    if details.frozen and how.trusted:
        return cls is dict or cls is FrozenDict
    # Positions come from a time when it was annotated as `dict`.
    return cls is FrozenDict and _STATE not in (details.inner or ())


def by_position(details: Details) -> Details:
    """Return the details of a `frozendict` in the form that those of a `dict` have."""
    if _STATE not in (details.inner or ()):
        return details
    items = details
    for step in (_STATE, 0, 1):  # Its `layout` shows the arguments from which `copy` would build it.
        items = (items.inner or {}).get(step, _NONE)
    return replace(details, inner=items.inner)


def _apply_unset(value: Any, details: Details) -> bool:
    """Mark the unset fields of a model. Return False if there are none, or if the value is no model."""
    if not ((names := details.unset) and (given := getattr(value, "__pydantic_fields_set__", None))):
        return False
    given.difference_update(names)
    if renamed := former_names(type(value)):
        given.difference_update([name for name, former in renamed.items() if former in names])
    return True


def _with_classes(value: Any, details: Details, how: _Pass) -> Any:
    if not how.trusted:
        return value
    if details.classes and type(value) in (set, frozenset):
        return type(value)(with_class(each, details.classes.get(str(each), ""), how.enums) for each in value)
    return with_class(value, details.cls, how.enums)


def _in_zone(value: datetime, name: str, offset: float, fold: int) -> datetime:
    try:
        local = value.astimezone(timezone(timedelta(seconds=offset)))
        return local.replace(tzinfo=ZoneInfo(name), fold=fold)
    except LookupError, OSError, OverflowError:
        raise ValueError(f"this host does not know the time zone {name!r:.60}: install tzdata") from None


def _apply_to_object(value: Any, details: Details, how: _Pass) -> Any:
    cls: Any = type(value)
    inner = details.inner or {}
    known = attributes(value) if inner else {}
    enums = enums_by_field(cls) if inner and how.trusted else {}
    new = {
        name: _apply(known[name], inner[name], replace(how, enums=enums[name]) if enums.get(name) else how)
        for name in known
        if name in inner
    }
    extra = {current_name(cls, name): each for name, each in (details.extra or {}).items()}
    if extra and how.as_annotated:
        extra = {name: _as_parsed(each, attributes(value).get(name)) for name, each in extra.items()}
    new |= {name: each for name, each in extra.items() if how.trusted or _is_undeclared(cls, name)}
    for name, each in new.items():
        if not how.as_0_3 and _is_slot(cls, name):
            object.__setattr__(value, name, each)
        else:
            value = _with_attribute(value, name, each)
    return value


def _as_parsed(plain: Any, decoded: Any) -> Any:
    """Return plain data with the dates and decimals into which its annotation has turned it."""
    if type(plain) is type(decoded) and type(plain) in (list, dict) and len(plain) == len(decoded):
        items = [*map(_as_parsed, _items(plain), _items(decoded))]
        return items if type(plain) is list else dict(zip(items[::2], items[1::2], strict=True))
    return decoded if isinstance(decoded, _PARSED) and plain is not None else plain


def _apply_to_container(value: Any, details: Details, how: _Pass) -> Any:
    cls = type(value)
    if details.order and cls is dict and sorted(details.order) == [*range(len(value))]:
        value = dict(map([*value.items()].__getitem__, details.order))
    if details.inner:
        items = _items(value)
        for step, each in details.inner.items():
            if type(step) is int and 0 <= step < len(items):
                items[step] = _apply(items[step], each, how)
        value = dict(zip(items[::2], items[1::2], strict=True)) if cls is dict else cls(items)
    if cls is list and type(size := details.container) is int:
        return deque(value, None if size < 0 else size)
    if cls is dict and type(label := details.container) is str:
        return _MAPS[label](value) if label in _MAPS else defaultdict(_FACTORIES.get(label[3:]), value)
    return value


def _is_undeclared(cls: Any, name: str) -> bool:
    """Whether an attribute of a dataclass is neither a parameter of its constructor nor a method."""
    fields = getattr(cls, "__dataclass_fields__", None)
    return fields is not None and (not fields[name].init if name in fields else not hasattr(cls, name))


def _is_slot(cls: type, name: str) -> bool:
    is_ours = name[:2] != "__" and not issubclass(cls, msgspec.Struct)
    return is_ours and type(getattr(cls, name, None)) is MemberDescriptorType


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
