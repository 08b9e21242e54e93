"""`placed`: finds the places of stored `Details` in a value that another version of its class has decoded.

Details refer to the value that their writer had: by position in a dictionary or a sequence, and by attribute
name in an object. A reader may drop, reorder or rename fields, or decode them into another kind of record.
The encoding still has the writer's keys in the writer's order. So each detail is traced to its key in the
encoding, and from there to the value that the reader has made of that key.

Only exact names count, and equal contents where a validator has added, removed or moved items. If they do not
explain a value that has details, the value is refused.
"""

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple
from zlib import crc32

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.details import Details, by_position
from oarlock.machine.encoding.encoded import Encoded, Step, tag_of
from oarlock.machine.encoding.former_names import current_name, former_names, is_positional
from oarlock.machine.encoding.graph import OBJECT, attributes, layout
from oarlock.machine.encoding.mappings import FrozenDict, thawed
from oarlock.machine.encoding.pydantic_models import encode_value, fields_of, is_model, is_serialized
from oarlock.machine.encoding.tags import OPEN, TAG
from oarlock.machine.encoding.unordered_checksum import unordered
from oarlock.machine.evolution.nodes import Untranslatable

_SEQUENCES = (list, tuple, deque)


def placed(
    details: Details | None, decoded: Any, encoded: bytes | Raw, *, is_exact: bool = False
) -> Details | None:
    """Return the details as `with_details` needs them for `decoded`, without those of dropped fields.

    Args:
        encoded: What `decoded` was decoded from, which is the result of a `Translation` if there is one.
        is_exact: Whether the reader has the writer's types, and no code that could change the value.

    Raises:
        Untranslatable: It is not certain which value a detail belongs to.
    """
    if details is None or not (details.inner or details.order):
        return details
    if fits(details, decoded) and (is_exact or _encoding_of(decoded) == bytes(encoded)):
        return details  # the usual case, in which the class has not changed
    found = replace(details)
    left = [_Level(found, decoded, encoded, False)]
    while left:  # a recursion could fail for a value that its writer could still store
        left += _place(left.pop())
    return found


def fits(details: Details, value: Any) -> bool:
    """Whether each step of the details is one that the value has."""
    left = [(details, value)]
    while left:
        details, value = left.pop()
        if type(value) is FrozenDict:
            details, value = by_position(details), dict(value)
        if layout(type(value)).kind is OBJECT:
            inside, keys = attributes(value), _stored_names(value)
        else:
            inside, keys = dict[Any, Any](enumerate(_items_of(value))), {}
        for step, each in (details.inner or {}).items():
            if step not in inside or (each.key and each.key != keys.get(step)):
                return False
            if each.inner:
                left.append((each, inside[step]))
    return True


def _encoding_of(value: Any) -> bytes:
    try:
        return encode_value(value)
    except MemoryError:
        raise
    except Exception:  # a serializer can raise anything
        return b""


def _items_of(value: Any) -> Sequence[Any]:
    if isinstance(value, dict):
        return [each for pair in value.items() for each in pair]
    return [*value] if type(value) in _SEQUENCES else ()


def _stored_names(value: Any) -> dict[Any, str]:
    """Return the name under which each field is stored, for a `Struct` or a class with renamed fields."""
    former = {} if is_positional(type(value)) else former_names(type(value))
    if isinstance(value, msgspec.Struct):
        return {**dict(zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True)), **former}
    return {name: former.get(name, name) for name in attributes(value)} if former else {}


class _Level(NamedTuple):
    """A decoded value, with the details and the encoding that its writer has stored."""

    details: Details
    value: Any
    raw: bytes | Raw
    validated: bool
    """Whether the application's code has seen the value while it was decoded, and may have changed it."""


class _Slot(NamedTuple):
    """A value inside a decoded one."""

    step: Step
    value: Any


def _place(level: _Level) -> list[_Level]:
    """Rewrite one level of details in place, and return the levels below it."""
    level = _as_dict(level)
    details, value, raw, _ = level
    if not (details.inner or details.order):
        return []
    cls = type(value)
    if is_model(cls) and (is_serialized(cls, "") or cls.__pydantic_root_model__):
        return _place_in_whole_model(level)
    is_object = layout(cls).kind is OBJECT
    tag = "" if isinstance(value, dict) and TAG in value else tag_of(raw)
    if tag and not (is_object or tag.endswith(OPEN)):
        return []  # a value under `Any`, which no class can change
    stored = Encoded(raw, tagged=bool(tag))
    if details.order and sorted(details.order) != [*range(len(stored.items) // 2)]:
        return []
    if (slots := _fields(value, stored) if is_object else _items(level, stored)) is None:
        return []
    if details.order:
        slots = _reorder(details, details.order, value, slots)
    details.inner = _inner(details, value, stored, slots)
    return _below(level, stored, slots)


def _as_dict(level: _Level) -> _Level:
    """Return the level of a value that is or was a `frozendict` like that of a `dict`."""
    details, cls = level.details, type(level.value)
    is_frozen = cls is FrozenDict or (cls is dict and details.frozen)
    if is_frozen and (items := by_position(details)) is not details:  # It was annotated as `frozendict`.
        details.inner, details.frozen = items.inner, False
    return level._replace(value=thawed(level.value))


def _below(level: _Level, stored: Encoded, slots: dict[int, _Slot]) -> list[_Level]:
    """Return the levels inside a value whose own details are in place."""
    details, value, _, validated = level
    cls, inner = type(value), details.inner or {}
    validated |= is_model(cls) or hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_attrs__")
    below = []
    for position, slot in slots.items():
        if slot.step not in inner:
            continue
        if is_model(cls) and is_serialized(cls, str(slot.step)):
            _check_serialized(inner[slot.step], value, stored.items[position])
        else:
            below.append(_Level(inner[slot.step], slot.value, stored.items[position], validated))
    return below


# ---- Objects


def _fields(value: Any, stored: Encoded) -> dict[int, _Slot] | None:
    """Return the attributes of an object by the position that each was decoded from, or None if unknown."""
    if is_model(type(value)) and not stored.is_map:
        return None
    own = attributes(value)
    names = _stored_names(value) or {name: name for name in own}
    first = int(isinstance(value, msgspec.Struct) and value.__struct_config__.tag is not None)
    # A value may have been stored between a rename and its declaration.
    names |= {name: name for name in former_names(type(value)) if name in stored.names and name in names}
    positions = map(stored.names.get, names.values()) if stored.is_map else range(first, len(stored.items))
    return {
        position: _Slot(name, own[name])
        for position, name in zip(positions, names, strict=False)
        if position is not None and name in own
    }


def _inner(details: Details, value: Any, stored: Encoded, slots: dict[int, _Slot]) -> dict[Step, Details]:
    """Return a copy of `Details.inner` by the reader's steps, without the fields that it has dropped."""
    own, keys = attributes(value), _stored_names(value)
    by_key = {key: name for name, key in keys.items()}
    steps = (details.inner or {}).keys()
    if keys and not steps <= own.keys() and steps <= stored.names.keys():
        own = {}  # the writer's attributes had the stored names
    found: dict[Step, Details] = {}
    for step, each in (details.inner or {}).items():
        name = _name_of(step, each, value)
        position = name if isinstance(name, int) else stored.names.get(name)
        if name in own and _is_attribute(name, each, stored, keys):
            found[name] = replace(each)
        elif position in slots:
            found.setdefault(slots[position].step, replace(each))
        elif position is None and name in by_key:
            found.setdefault(by_key[str(name)], replace(each))
        elif position is None and isinstance(name, str) and (stored.is_array or not each.key):
            _check_gone(name, value, stored, slots)
    return found


def _name_of(step: Step, details: Details, value: Any) -> Step:
    """Return the name that a step stands for. The reader or the writer may have renamed an array's field."""
    name = details.key or step
    if isinstance(name, int) or not is_positional(type(value)) or name in attributes(value):
        return name
    fields = getattr(value, "_fields", None) or getattr(value, "__struct_fields__", ())
    if 0 < details.place <= len(fields) and not details.key:
        return str(fields[details.place - 1])
    return current_name(type(value), name)


def _is_attribute(name: Step, details: Details, stored: Encoded, keys: dict[Any, str]) -> bool:
    """Whether details belong to the reader's attribute of their name, and not to a stored name."""
    if details.key and keys:
        return False
    return name not in stored.names or keys.get(name) in stored.names


def _check_gone(name: str, value: Any, stored: Encoded, slots: dict[int, _Slot]) -> None:
    """Raise `Untranslatable` if an attribute that neither the value nor its encoding has was renamed."""
    if stored.is_array:
        tag = isinstance(value, msgspec.Struct) and value.__struct_config__.tag is not None
        is_renamed = len(slots) + tag == len(stored.items)
    else:
        tag_field = value.__struct_config__.tag_field if isinstance(value, msgspec.Struct) else None
        is_kept = all(position in slots for key, position in stored.names.items() if key != tag_field)
        is_renamed = is_kept and isinstance(value, msgspec.Struct) and not _may_be_omitted(value)
    if is_renamed:
        raise Untranslatable(
            f"a time zone, shared object or container type is stored for the attribute {name!r:.100}, which "
            f"{type(value).__name__} does not have: store the value again before you rename the attribute"
        )


def _may_be_omitted(value: msgspec.Struct) -> bool:
    """Whether an attribute that an encoding lacks was omitted as a default, and not renamed."""
    return value.__struct_config__.omit_defaults and value.__struct_fields__ == value.__struct_encode_fields__


# ---- Models with serializers, whose encoding need not resemble their fields


def _place_in_whole_model(level: _Level) -> list[_Level]:
    details, value, raw, _ = level
    if is_serialized(type(value), "") or is_serialized(type(value), "root"):
        _check_serialized(details, value, raw)
        return []
    inner = details.inner or {}
    root = replace(inner["root"]) if "root" in inner else Details(inner, order=details.order)
    details.inner = {**inner, "root": root}
    return [_Level(root, value.root, Encoded(raw).items[-1] if tag_of(raw) else raw, True)]


def _check_serialized(details: Details, model: Any, raw: bytes | Raw) -> None:
    """Raise `Untranslatable` if details go by position, and the model has lost or moved a key."""
    if not _has_positions(details):
        return
    ours = {*_key_orders(encode_value(fields_of(model)))}
    for keys in {*_key_orders(raw)} - ours:
        if not any(each[: len(keys)] == keys for each in ours):
            raise Untranslatable(
                f"{type(model).__name__} has a serializer, so its time zones, shared objects and container "
                f"types go by position, but the stored keys {keys!r:.100} have changed: keep the keys and "
                "their order, and add new ones at the end"
            )


def _has_positions(details: Details) -> bool:
    """Whether details go by position in what may be a dictionary, whose values have the odd positions."""
    left = [details]
    while left:
        inner = left.pop().inner or {}
        if any(isinstance(step, int) and step % 2 for step in inner):
            return True
        left += inner.values()
    return False


def _key_orders(raw: bytes | Raw) -> Iterator[tuple[str, ...]]:
    """Yield the keys of each map in an encoded value."""
    left = [raw]
    while left:
        stored = Encoded(left.pop())
        if stored.is_map:
            yield tuple(name for name in stored.names if name != TAG)
        left += filter(Encoded.is_container, stored.items)


# ---- Containers


def _items(level: _Level, stored: Encoded) -> dict[int, _Slot] | None:
    """Return the items of a container by the position that each was decoded from, or None if unknown."""
    value = level.value
    if not (stored.is_map if isinstance(value, dict) else stored.is_array and type(value) in _SEQUENCES):
        return None
    items, width = _items_of(value), 2 if stored.is_map else 1
    if stored.is_map and all(type(key) is str and key in stored.names for key in value):
        pairs = {stored.names[key] // 2: number for number, key in enumerate(value)}
    elif len(items) == len(stored.items) and not level.validated:
        pairs = {number: number for number in range(len(value))}
    else:
        pairs = _matched(level, stored, width)
    return {
        width * old + side: _Slot(width * new + side, items[width * new + side])
        for old, new in pairs.items()
        for side in range(width)
    }


def _matched(level: _Level, stored: Encoded, width: int) -> dict[int, int]:
    """Return the number that each stored item has in a container, by its content, or in a map by its key."""
    before, after = defaultdict[int, list[int]](list), defaultdict[int, list[int]](list)
    for number, raw in enumerate(stored.items[::width]):
        before[_content(raw)].append(number)
    for number, each in enumerate(level.value):
        after[_content(_encoding_of(each))].append(number)
    pairs = {old: new for key in before for old, new in zip(before[key], after[key], strict=False)}
    count = len(stored.items) // width
    if len(pairs) < count == len(level.value):  # the items have changed, so only their positions remain
        return {number: number for number in range(count)}
    inner = level.details.inner or {}

    def details_at(number: int) -> list[Details | None]:
        return [inner.get(width * number + side) for side in range(width)]

    is_explained = len(pairs) == len(level.value) or not any(
        any(details_at(number)) for number in range(count) if number not in pairs
    )
    is_certain = all(
        details_at(number) == details_at(numbers[0])
        for key, numbers in before.items()
        if after[key] and len(after[key]) != len(numbers)
        for number in numbers
    )
    if not (is_explained and is_certain):
        raise Untranslatable(
            f"this code reads {len(level.value)} items where {count} are stored, so it is not known which "
            "have time zones, shared objects or container types: first convert the items with a command or "
            "an upgrade"
        )
    return pairs


def _content(raw: bytes | Raw) -> int:
    """Return a checksum of an encoded value that is the same whether a time is stored as a text or not."""
    try:
        return unordered(encode_value(_with_times(msgspec.msgpack.decode(raw))))
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        return crc32(raw)


def _with_times(value: Any) -> Any:
    if type(value) is dict:
        return {key: _with_times(each) for key, each in value.items()}
    if type(value) is list:
        return [*map(_with_times, value)]
    if type(value) is str and value[10:11] == "T":
        with suppress(msgspec.ValidationError):
            return msgspec.convert(value, datetime)
    return value


def _reorder(details: Details, order: list[int], value: Any, slots: dict[int, _Slot]) -> dict[int, _Slot]:
    """Rewrite the steps of an `OrderedDict` as positions in its encoding, which ignores `move_to_end`.

    Returns:
        The slots, with the steps that they have once `with_details` has restored the order.
    """
    positions = [2 * each + side for each in order for side in (0, 1)]
    inner = details.inner or {}
    details.inner = {position: inner[step] for step, position in enumerate(positions) if step in inner}
    kept = [position for position in positions if position in slots]
    if not isinstance(value, dict) or len(kept) != 2 * len(value):
        details.order = None
        return slots
    details.order = [int(slots[position].step) // 2 for position in kept[::2]]
    return {position: _Slot(step, slots[position].value) for step, position in enumerate(kept)}
