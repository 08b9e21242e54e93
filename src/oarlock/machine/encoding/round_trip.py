"""What MessagePack changes in a round trip, and the checks with which Oarlock 0.3 looked for that.

A tuple without an annotation becomes a list, for example, and a timezone-aware `datetime` is converted to
UTC. Today's check is `oarlock.machine.values.gate`. These comparisons must not change: they decide what a
battery accepts in an entry from before feature level 3, and which snapshots store their datetimes as text.
"""

import operator
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec
from msgspec import inspect as types

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.equality import is_equal
from oarlock.machine.encoding.pydantic_models import encode_value, fields_of, is_model
from oarlock.machine.encoding.type_info import info_of
from oarlock.machine.encoding.type_tree import tree_of

Comparison = Callable[[Any, Any], str]
"""A function that compares a value with its decoded copy.

The function returns a message that describes the difference and its fix, or "" if there is none.
"""

_TIMESTAMPS = (b"\xd6\xff", b"\xd7\xff", b"\xc7\x0c\xff")
"""The prefixes of encoded timezone-aware datetimes."""
_MODELS = "models"
"""The key for all Pydantic models among the known comparisons."""


def comparison_for(annotation: Any, *, as_0_3: bool = False) -> Comparison | None:
    """Return a function that detects round-trip changes in values of this type, or None if the type is safe.

    Args:
        as_0_3: Whether to compare like a battery of Oarlock 0.3: values annotated as `object` must keep their
            type, like unannotated values, and models must be equal by `==`.
    """
    known: dict[Any, Comparison] = {}
    if as_0_3:  # compat-data: 0.3
        known = {types.CustomType: _compare_untyped, _MODELS: partial(compare_models, equals=operator.eq)}
    compare = _comparison(info_of(tree_of(annotation)), known)
    if compare is None:
        return None

    def compare_if_alike(given: Any, decoded: Any) -> str:
        try:
            return compare(given, decoded)
        except TypeError:  # for example, the annotation is a set and the items are lists
            return ""

    return compare_if_alike


def has_annotated_dates(annotation: Any) -> bool:
    """Whether the type can contain datetimes, but only in places that are annotated as datetimes.

    `with_zones` can preserve the time zones in values of such a type.
    """
    found: dict[Any, Comparison] = {}
    _comparison(info_of(tree_of(annotation)), found)
    return types.DateTimeType in found and types.AnyType not in found


def with_zones(value: Any, encoded: bytes, decode: Callable[[bytes], Any], compare: Comparison) -> bytes:
    """Encode a value with its datetimes as strings, which preserves their UTC offsets.

    Every Oarlock version can decode a datetime string, provided that the value is annotated as a datetime.

    Args:
        encoded: The same value, encoded with its datetimes in UTC.

    Returns:
        The encoded value, or b"" if this encoding cannot represent the value exactly.
    """
    kept = (bytes, bytearray, memoryview)
    try:
        exact = encode_value(msgspec.to_builtins(value, builtin_types=kept, enc_hook=fields_of))
        decoded = decode(exact)
        # Comparing the encodings is much faster, but set order may differ.
        return exact if encode_value(decoded) == encoded or not compare(value, decoded) else b""
    except (TypeError, *DECODE_ERRORS):  # TypeError: objects used as dict keys
        return b""


def may_lose_zones(encoded: bytes) -> bool:
    """Whether encoded data may contain a timezone-aware datetime."""
    return any(mark in encoded for mark in _TIMESTAMPS)


def _compare_untyped(given: Any, decoded: Any) -> str:
    return "" if is_plain(given) else changed_type(given, decoded)


def _compare_objects(given: Any, decoded: Any) -> str:
    """Compare a value annotated as `object` with its decoded copy: only their encodings must match."""
    same = is_plain(given) or encode_value(given) == encode_value(decoded)
    return "" if same else "a date would become text: annotate it as datetime, or pass all dates in UTC"


def is_plain(value: Any, without_key: str | None = None) -> bool:
    """Whether a value contains only native MessagePack types, and no dictionary with a certain key."""
    left = [value]
    while left:  # iterative, because the available stack depth depends on the caller
        each = left.pop()
        if type(each) is list:
            left += each
        elif type(each) is dict and ATOMS.issuperset(map(type, each)):
            if without_key is not None and without_key in each:
                return False
            left += each.values()
        elif type(each) not in ATOMS:
            return False
    return True


def changed_type(given: Any, decoded: Any) -> str:
    """Compare an unannotated value with its decoded copy: every nested value must keep its type."""
    kind = type(given)
    if kind in ATOMS and type(decoded) is kind:
        return ""
    if kind is not type(decoded):
        other = type(decoded).__name__
        return f"{kind.__name__} would become {other}: annotate it as {kind.__name__}, or pass {other}"
    if kind in (list, tuple):
        return "" if set(map(type, given)) <= ATOMS else _first(map(changed_type, given, decoded))
    if kind is dict:
        if set(map(type, given)) != set(map(type, decoded)):
            return _first(map(changed_type, given, decoded))
        return _first(changed_type(value, decoded.get(key, value)) for key, value in given.items())
    return _compare_dates(given, decoded)


def _first(differences: Iterable[str]) -> str:
    return next(filter(None, differences), "")


def _compare_dates(given: Any, decoded: Any) -> str:
    """Compare datetimes or times, which must keep their UTC offset."""
    if not hasattr(given, "utcoffset") or not hasattr(decoded, "utcoffset"):
        return ""  # annotated as another type
    if given.utcoffset() != decoded.utcoffset():
        return f"{given} would become {decoded}: annotate it as {type(given).__name__}, or pass it in UTC"
    return ""


def _compare_numbers(given: Any, decoded: Any) -> str:
    if type(given) is int and given != decoded:
        return f"{given} would become {decoded!r}: annotate it as int, or pass a float"
    return ""


def compare_models(given: Any, decoded: Any, equals: Callable[[Any, Any], bool] = is_equal) -> str:
    """Compare Pydantic models, whose JSON form may omit some of their state."""
    if equals(given, decoded) or not is_model(type(given)):
        return ""
    name, other = type(given).__name__, type(decoded).__name__
    if name != other:
        return f"{name} would become {other}: annotate it as {name}"
    changed = [field for field, value in given if not equals(value, getattr(decoded, field, None))]
    what = changed[0] if changed else "a private attribute"
    return f"{what} of {name} would change: use a type that Pydantic restores from JSON"


def _comparison(info: types.Type, known: dict[Any, Comparison]) -> Comparison | None:
    match info:
        case types.AnyType():
            known[types.AnyType] = _compare_untyped
            return _compare_untyped
        case types.CustomType() if is_model(info.cls):
            return known.get(_MODELS, compare_models)
        case types.CustomType():
            return known.get(types.CustomType, _compare_objects)
        case types.FloatType():
            return _compare_numbers
        case types.DateTimeType() | types.TimeType():
            known[type(info)] = _compare_dates
            return _compare_dates
        case types.Metadata():
            return _comparison(info.type, known)
        case types.UnionType():
            return _of_union([(each, item) for each in info.types if (item := _comparison(each, known))])
        case types.ListType() | types.VarTupleType():
            return _of_items(_comparison(info.item_type, known))
        case types.SetType() | types.FrozenSetType():
            return _of_set(_comparison(info.item_type, known))
        case types.TupleType():
            return _of_places([_comparison(each, known) for each in info.item_types])
        case types.DictType():
            return _of_dict(_comparison(info.key_type, known), _comparison(info.value_type, known))
        case types.StructType() | types.DataclassType() | types.NamedTupleType() | types.TypedDictType():
            return _of_fields(info, known)
    return None


def _of_union(members: list[tuple[types.Type, Comparison]]) -> Comparison | None:
    def compare(given: Any, decoded: Any) -> str:
        return _first(lost(given, decoded) for info, lost in members if _fits(info, decoded))

    return compare if members else None


_CLASSES: dict[type, type] = {
    types.FloatType: float,
    types.ListType: list,
    types.VarTupleType: tuple,
    types.TupleType: tuple,
    types.SetType: set,
    types.FrozenSetType: frozenset,
    types.DictType: dict,
    types.TypedDictType: dict,
}


def _fits(info: types.Type, decoded: Any) -> bool:
    """Whether the decoded value matches this alternative of a union type. Base classes match, too."""
    if isinstance(info, types.DateTimeType | types.TimeType):
        return hasattr(decoded, "utcoffset")
    kind: Any = _CLASSES.get(type(info)) or getattr(info, "cls", object)
    return isinstance(decoded, kind)


def _of_items(item: Comparison | None) -> Comparison | None:
    return None if item is None else lambda given, decoded: _first(map(item, given, decoded))


def _of_set(item: Comparison | None) -> Comparison | None:
    if item is None:
        return None

    def compare(given: Any, decoded: Any) -> str:
        if item is _compare_dates:  # as strings: an ambiguous (DST) time never equals one in another zone
            texts = {str(each) for each in decoded}
            lost = [each for each in given if hasattr(each, "utcoffset") and str(each) not in texts]
            return f"{lost[0]} would lose its time zone: pass it in UTC" if lost else ""
        there = {each: each for each in given}
        lost = [each for each in decoded if each == each and each not in there]
        if lost:
            return f"an item would become {lost[0]!r}: annotate the type of the items"
        return _first(item(there.get(each, each), each) for each in decoded)

    return compare


def _of_places(items: list[Comparison | None]) -> Comparison | None:
    def compare(given: Any, decoded: Any) -> str:
        return _first(item(*pair) for item, *pair in zip(items, given, decoded, strict=False) if item)

    return compare if any(items) else None


def _of_dict(key: Comparison | None, value: Comparison | None) -> Comparison | None:
    def compare(given: Any, decoded: Any) -> str:
        if not isinstance(given, Mapping):
            return ""  # annotated as another type
        lost = _first(map(key, given, decoded)) if key else ""
        return lost or (_first(map(value, given.values(), decoded.values())) if value else "")

    return compare if key or value else None


def _of_fields(info: Any, known: dict[Any, Comparison]) -> Comparison | None:
    if info.cls in known:
        return known[info.cls]
    fields: list[tuple[str, Comparison]] = []

    def compare(given: Any, decoded: Any) -> str:
        if type(given) is not type(decoded) and _has_more_fields(given, decoded):
            name, other = type(given).__name__, type(decoded).__name__
            return f"{name} would become {other}: annotate it as {name}"
        return _first(
            lost(_field(given, name, decoded), _field(decoded, name, None)) for name, lost in fields
        )

    known[info.cls] = compare  # register first, because the type may be recursive
    fields += [(field.name, lost) for field in info.fields if (lost := _comparison(field.type, known))]
    return compare


def _has_more_fields(given: Any, decoded: Any) -> bool:
    """Whether the value's class is a subclass of the annotated class with additional fields."""
    return isinstance(given, type(decoded)) and any(
        len(getattr(given, fields, ())) > len(getattr(decoded, fields, ()))
        for fields in ("__struct_fields__", "__dataclass_fields__")
    )


def _field(holder: Any, name: str, other: Any) -> Any:
    """Return a field of `holder`, falling back to the same field of `other`."""
    absent = None if other is None else _field(other, name, None)
    return holder.get(name, absent) if isinstance(holder, Mapping) else getattr(holder, name, absent)
