"""`Exactness`: proves in one pass that a value survives its encoding, and finds its details on the way.

A value is *exact* if everything in it has the annotated class, no object occurs twice, and none of the
application's code has a part in encoding or decoding it. Such a value needs no tags, and no comparison with
its copy. Its only details are time zones and the unset fields of models.

The pass never refuses a value. One that it cannot prove is compared, with the same outcome. It also leaves to
the encoder what MessagePack cannot represent, and to the decoder what violates a constraint.
"""

import enum
import math
import typing
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection
from datetime import MAXYEAR, MINYEAR, UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import cached_property
from itertools import accumulate, chain
from operator import attrgetter, itemgetter
from types import MemberDescriptorType, NoneType
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.machine.encoding.atoms import ATOMS, FLOAT_INTEGER_MAX
from oarlock.machine.encoding.columns import ROWS_MIN
from oarlock.machine.encoding.details import Details, add_keys, unset_fields, zone_of
from oarlock.machine.encoding.encoders import guarded
from oarlock.machine.encoding.graph import OBJECT, attributes, caches_of, layout
from oarlock.machine.encoding.model_types import dump_exact, load_exact, model_type
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.renames import has_renames
from oarlock.machine.encoding.rows import plain_class
from oarlock.machine.encoding.tags import TAG
from oarlock.machine.encoding.type_tree import Kind, Tree

_LOSSLESS = (NoneType, bool, int, str, bytes, UUID, date, timedelta)
_UNTYPED_DEPTH_MAX = 12
"""Deeper values are compared. This also ends the pass over a value that contains itself."""
_own = attrgetter("__dict__")

encode_exact = guarded(msgspec.msgpack.Encoder(enc_hook=dump_exact))
"""Like `encode_value`, for an exact value."""


class Proof(msgspec.Struct, eq=False):
    """What the pass has found out about an exact value.

    Attributes:
        details: What `details_of` would return.
        objects: The records and mutable containers, beginning with the outermost.
        has_offsets: Whether a datetime outside a model keeps its UTC offset only if it is stored as text.
        has_integers_as_floats: Whether decoding turns an integer into the equal float.
        room: How many more items of containers the pass may visit.
    """

    details: Details | None = None
    objects: list[Any] = []
    has_offsets: bool = False
    has_integers_as_floats: bool = False
    room: float = math.inf


class _Unproven(Exception):
    """Raised when a value cannot be proved exact."""


def _give_up(value: Any, proof: Proof) -> None:
    raise _Unproven


_ByPlace = dict[int, Details]
"""The details of those values in a sequence that have any."""


class _Rule(NamedTuple):
    """Recognizes the exact values of one type."""

    classes: frozenset[type] = frozenset()
    """All instances of these classes are exact, and have no details."""
    check: Callable[[Any, Proof], Details | None] = _give_up
    """Returns the details of any other value, or raises `_Unproven`."""
    check_columns: Callable[[Collection[Any], Proof], _ByPlace] | None = None
    """Like `check` for many values, a field at a time, which leaves most loops to C."""


_NEVER = _Rule()


class Exactness:
    """The pass for one type. It is compiled when it is first needed."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree

    @cached_property
    def _compiled(self) -> _Compiler:
        try:
            # The encoders of exact values do not know the stored name of a renamed field.
            return _Compiler(Tree(None, Kind.LEAF) if has_renames(self._tree) else self._tree)
        except Exception:  # Looking into a class can run its code, which must not decide what a call does.
            return _Compiler(Tree(None, Kind.LEAF))

    @cached_property
    def has_constraints(self) -> bool:
        """Whether decoding may still reject an exact value."""
        return any(each.metadata or each.is_model for each in self._tree.walk())

    @cached_property
    def covers_type(self) -> bool:
        """Whether the pass knows all types inside this one, so that no code can change a decoded value."""
        return _NEVER not in self._compiled.rules.values()

    @cached_property
    def decode(self) -> Callable[[bytes], Any]:
        """Like `Tree.native`, for the encoding of an exact value."""
        return msgpack_decoder(self._tree.annotation, load_exact).decode

    def prove(self, value: Any, items_max: float = math.inf) -> Proof | None:
        """Return the proof that a value is exact, or None if there is none, or if it has too many items."""
        proof, rule = Proof(room=items_max), self._compiled.root
        if type(value) in rule.classes:
            return proof
        try:
            proof.details = rule.check(value, proof)
        except _Unproven, RecursionError, KeyError, AttributeError:  # The last two: a field is missing.
            return None
        count = len(proof.objects)
        return proof if count < 2 or len(set(map(id, proof.objects))) == count else None


class _Compiler:
    """Builds the rules of a type. Those inside a model are stricter, because its fields pass through JSON."""

    def __init__(self, tree: Tree) -> None:
        self.rules: dict[Tree, _Rule] = {}
        leaves = [each.cls for each in tree.walk() if each.kind is Kind.LEAF]
        self._is_plain = not tree.records and ATOMS.issuperset(leaves)
        """Whether the type has only atoms and containers, whose exact values never get tags or details."""
        self.root = self._rule(tree, in_model=False)

    def _rule(self, tree: Tree, in_model: bool) -> _Rule:
        if tree not in self.rules:
            self.rules[tree] = _NEVER  # A class is unknown inside itself, which limits the depth of a pass.
            self.rules[tree] = self._build(tree, in_model)
        return self.rules[tree]

    def _build(self, tree: Tree, in_model: bool) -> _Rule:
        if tree.kind is Kind.LEAF:
            return self._leaf(tree, in_model)
        if tree.kind is Kind.UNTYPED:
            return self._untyped(in_model)
        if tree.is_model and not in_model:
            return self._rule(model_type(tree.cls), in_model=True)
        inner = [self._rule(each, in_model) for each in tree.inner]
        if tree.kind is Kind.RECORD:
            return _record(tree, inner)
        if tree.kind is Kind.CHOICE:
            return _choice(tree, inner, in_model)
        if tree.kind is Kind.PLACES:
            return _places(inner)
        if tree.cls in (list, tuple):
            return _items(tree.cls, inner[0])
        if tree.cls not in (dict, set, frozenset):
            return _NEVER
        key = inner[0] if self._is_plain or _is_key(tree.inner[0], in_model) else _NEVER
        if key is _NEVER and tree.inner[0].kind is Kind.UNTYPED:
            key = _Rule(frozenset([str]))
        return _pairs(key, inner[1], self._is_plain) if tree.cls is dict else _items(tree.cls, key)

    def _leaf(self, tree: Tree, in_model: bool) -> _Rule:
        cls = tree.cls
        if cls in _LOSSLESS or _is_simple_enum(cls):
            return _Rule(frozenset([cls]))
        if typing.get_origin(tree.annotation) is typing.Literal:
            return _literal(typing.get_args(tree.annotation))
        if cls is float:
            return _Rule(frozenset([float] if self._is_plain else []), _check_float)
        if cls is datetime:
            return _Rule(check=_check_datetime_as_text if in_model else _check_datetime)
        return _Rule(check={Decimal: _check_decimal, time: _check_time}.get(cls, _give_up))

    def _untyped(self, in_model: bool) -> _Rule:
        atoms = ATOMS if self._is_plain else ATOMS - ({float, bytes} if in_model else {float})
        key = _Rule(frozenset([str]) if in_model else atoms)
        rule = _Rule(atoms)
        for _ in range(_UNTYPED_DEPTH_MAX):
            containers = {list: _items(list, rule).check, dict: _pairs(key, rule, self._is_plain).check}
            rule = _by_class(atoms, {float: _check_float, **containers})
        return rule


# ---- Leaves


def _is_simple_enum(cls: Any) -> bool:
    """Whether a class is an enum with a fixed set of members, whose values are all text or all integers."""
    if not isinstance(cls, enum.EnumType):
        return False
    members: list[enum.Enum] = list(cls)
    if any("_missing_" in vars(base) for base in cls.__mro__ if base is not enum.Enum):
        return False
    return {type(each.value) for each in members} in ({str}, {int}) and all(
        each.value is each._value_ and cls._value2member_map_.get(each.value) is each for each in members
    )


def _literal(values: tuple[Any, ...]) -> _Rule:
    classes = set(map(type, values))

    def check(value: Any, proof: Proof) -> None:
        if type(value) not in classes or value not in values:
            raise _Unproven

    return _Rule(check=check) if classes <= {str, int, NoneType} else _NEVER


def _check_float(value: Any, proof: Proof) -> None:
    if type(value) is int and abs(value) <= FLOAT_INTEGER_MAX:
        proof.has_integers_as_floats = True
    elif type(value) is not float or not math.isfinite(value):
        raise _Unproven


def _check_decimal(value: Any, proof: Proof) -> None:
    if type(value) is not Decimal or not value.is_finite():
        raise _Unproven


def _check_time(value: Any, proof: Proof) -> None:
    if type(value) is not time or value.tzinfo is not None:
        raise _Unproven


def _check_datetime(value: Any, proof: Proof) -> Details | None:
    details = _check_datetime_as_text(value, proof)
    if value.tzinfo is not UTC and value.utcoffset():
        proof.has_offsets = True
    return details


def _check_datetime_as_text(value: Any, proof: Proof) -> Details | None:
    # In the first and the last year, the same instant may not exist in UTC.
    if type(value) is not datetime or not MINYEAR < value.year < MAXYEAR:
        raise _Unproven
    if (zone := value.tzinfo) is None or zone is UTC:
        return None
    is_fixed = type(zone) is timezone or type(zone).__module__ == "pydantic_core._pydantic_core"
    if not (is_fixed or _is_installed(zone)) or (offset := value.utcoffset()) is None:
        raise _Unproven
    if offset.seconds % 60 or offset.microseconds:
        raise _Unproven
    if is_fixed:
        return None
    if value.replace(fold=1 - value.fold).utcoffset() != offset:  # It equals no time in another zone.
        raise _Unproven
    return zone_of(value)


def _is_installed(zone: Any) -> bool:
    """Whether a time zone is the one that a reader finds under its name."""
    try:
        return type(zone) is ZoneInfo and bool(zone.key) and ZoneInfo(zone.key) is zone
    except LookupError, OSError, ValueError:
        return False


# ---- Unions and containers


def _choice(tree: Tree, rules: list[_Rule], in_model: bool) -> _Rule:
    classes = frozenset[type]().union(*(each.classes for each in rules))
    others = [pair for pair in zip(tree.inner, rules, strict=True) if pair[0].cls is not NoneType]
    if len(others) == 1:
        return _Rule(classes, others[0][1].check)
    checks = {each.cls: rule.check for each, rule in others}
    if in_model:
        are_distinct = checks.keys() <= ATOMS - {bytes}
    else:
        are_distinct = checks.keys() <= ATOMS or (
            tree.native is not None
            and all(each.cls in ATOMS or each.kind is Kind.RECORD for each in tree.inner)
        )
    return _by_class(classes, checks) if are_distinct and len(checks) == len(others) else _NEVER


def _by_class(classes: frozenset[type], checks: dict[Any, Any]) -> _Rule:
    return _Rule(classes, lambda value, proof: checks.get(type(value), _give_up)(value, proof))


def _is_key(tree: Tree, in_model: bool) -> bool:
    """Whether the exact values of a type are also exact as keys, and as items of a set."""
    if tree.cls is tuple and not in_model:
        return all(_is_key(each, in_model) for each in tree.inner)
    return tree.cls in (str, int, UUID, date) or _is_simple_enum(tree.cls)


def _check_all(rule: _Rule, items: Collection[Any], proof: Proof) -> _ByPlace:
    classes, check, check_columns = rule
    proof.room -= len(items)
    if proof.room < 0:
        raise _Unproven
    if classes and classes.issuperset(map(type, items)):
        return {}
    if check_columns is not None and len(items) >= ROWS_MIN:
        return check_columns(items, proof)
    found = {}
    for place, each in enumerate(items):
        if type(each) not in classes and (details := check(each, proof)):
            found[place] = details
    return found


def _check_class(cls: type, values: Collection[Any]) -> None:
    if set(map(plain_class, set(map(type, values)))) != {cls}:
        raise _Unproven


def _check_fields(
    rules: dict[Any, _Rule], getter: Callable[[Any], Any], rows: Collection[Any], proof: Proof
) -> dict[int, dict[str | int, Details]]:
    """Check records or tuples a column at a time. Return `Details.inner` for each row that has any."""
    inner: dict[int, dict[str | int, Details]] = defaultdict(dict)
    for step, rule in rules.items():
        for place, details in _check_all(rule, list(map(getter(step), rows)), proof).items():
            inner[place][step] = details
    return inner


def _items(cls: Any, item: _Rule) -> _Rule:
    is_mutable = layout(cls).mutable

    def check(value: Any, proof: Proof) -> Details | None:
        if type(value) is not cls and plain_class(type(value)) is not cls:
            raise _Unproven
        if is_mutable:
            proof.objects.append(value)
        inner: dict[Any, Details] = _check_all(item, value, proof)
        return Details(inner) if inner else None

    def check_columns(values: Collection[Any], proof: Proof) -> _ByPlace:
        _check_class(cls, values)
        if is_mutable:
            proof.objects += values
        starts = [0, *accumulate(map(len, values))]
        if starts[-1] > proof.room:
            raise _Unproven
        inner: dict[int, dict[str | int, Details]] = defaultdict(dict)
        for position, details in _check_all(item, [*chain.from_iterable(values)], proof).items():
            place = bisect_right(starts, position) - 1
            inner[place][position - starts[place]] = details
        return {place: Details(each) for place, each in inner.items()}

    return _Rule(check=check, check_columns=check_columns)


def _pairs(key: _Rule, item: _Rule, is_plain: bool) -> _Rule:
    def check(value: Any, proof: Proof) -> Details | None:
        if type(value) is not dict or (TAG in value and not is_plain):
            raise _Unproven
        proof.objects.append(value)
        _check_all(key, value, proof)
        found = _check_all(item, value.values(), proof)
        return Details({2 * place + 1: each for place, each in found.items()}) if found else None

    return _Rule(check=check)


def _places(rules: list[_Rule]) -> _Rule:
    places = [(place, rule.classes, rule.check) for place, rule in enumerate(rules)]

    def check(value: Any, proof: Proof) -> Details | None:
        if plain_class(type(value)) is not tuple or len(value) != len(places):
            raise _Unproven
        inner: dict[str | int, Details] = {}
        for place, classes, check_item in places:
            if type(each := value[place]) not in classes and (details := check_item(each, proof)):
                inner[place] = details
        return Details(inner) if inner else None

    def check_columns(values: Collection[Any], proof: Proof) -> _ByPlace:
        _check_class(tuple, values)
        values = [*map(tuple, values)]  # Indexing a `Row` is slow.
        if set(map(len, values)) != {len(places)}:
            raise _Unproven
        inner = _check_fields(dict(enumerate(rules)), itemgetter, values, proof)
        return {place: Details(inner[place]) for place in sorted(inner)}

    return _Rule(check=check, check_columns=check_columns)


# ---- Records


def _record(tree: Tree, rules: list[_Rule]) -> _Rule:
    by_name = {field.name: rule for field, rule in zip(tree.record.fields, rules, strict=True)}
    if tree.record.style is Style.TYPED_DICT:
        return _typed_dict(by_name, {each.name for each in tree.record.fields if each.required})
    return _object(tree, by_name) if _has_only_fields(tree) and not _may_omit_dates(tree) else _NEVER


def _may_omit_dates(tree: Tree) -> bool:
    """Whether the encoder may leave out a datetime, whose offset then must not count."""
    omits_defaults = issubclass(tree.cls, msgspec.Struct) and tree.cls.__struct_config__.omit_defaults
    return omits_defaults and any(each.cls is datetime for each in tree.walk())


def _has_only_fields(tree: Tree) -> bool:
    """Whether a class keeps all its fields either in `__dict__` or in slots, and has no code around them."""
    cls, record = tree.cls, tree.record
    if layout(cls).kind is not OBJECT or not caches_of(cls).isdisjoint(record.names):
        return False
    members = {name: each for base in reversed(cls.__mro__) for name, each in vars(base).items()}
    slots = {
        name for name, each in members.items() if type(each) is MemberDescriptorType and name[:2] != "__"
    }
    if tree.is_model:
        return not slots
    if record.style is Style.NAMED_TUPLE:
        return "_fields" in vars(cls) and not cls.__dictoffset__
    if record.has_code or _has_hooks(cls) or any(name.startswith("_") for name in record.names):
        return False
    if cls.__dictoffset__:
        return not slots and not any(hasattr(members.get(name), "__set__") for name in record.names)
    return slots == record.names


def _has_hooks(cls: type) -> bool:
    names = ("__new__", "__getattr__", "__getattribute__", "__attrs_pre_init__")
    return any(hasattr(getattr(cls, name, None), "__code__") for name in names)


def _typed_dict(rules: dict[str, _Rule], required: set[str]) -> _Rule:
    def check(value: Any, proof: Proof) -> Details | None:
        if type(value) is not dict or not value.keys() >= required:
            raise _Unproven
        proof.objects.append(value)
        inner: dict[str | int, Details] = {}
        for place, (name, each) in enumerate(value.items()):
            classes, check_field, _ = rules[name] if type(name) is str else _NEVER
            if type(each) not in classes and (details := check_field(each, proof)):
                inner[2 * place + 1] = details
        return Details(inner) if inner else None

    return _Rule(check=check)


def _object(tree: Tree, rules: dict[str, _Rule]) -> _Rule:
    cls, names, is_model = tree.cls, tree.record.names, tree.is_model
    fields = [(name, rule.classes, rule.check) for name, rule in rules.items()]
    count, has_dict = len(fields), bool(cls.__dictoffset__)

    def check(value: Any, proof: Proof) -> Details | None:
        if type(value) is not cls or (has_dict and len(own := value.__dict__) != count):
            raise _Unproven
        proof.objects.append(value)
        inner: dict[str | int, Details] = {}
        for name, classes, check_field in fields:
            each = own[name] if has_dict else getattr(value, name)
            if type(each) not in classes and (details := check_field(each, proof)):
                inner[name] = details
        unset = _unset_in(value, names) if is_model else None
        return _details_of_object(value, inner, unset) if inner or unset else None

    def check_columns(values: Collection[Any], proof: Proof) -> _ByPlace:
        _check_class(cls, values)
        records = list(values)
        rows = list(map(_own, records)) if has_dict else records
        if has_dict and set(map(len, rows)) != {count}:
            raise _Unproven
        proof.objects += records
        inner = _check_fields(rules, itemgetter if has_dict else attrgetter, rows, proof)
        found = {}
        for place in range(len(records)) if is_model else sorted(inner):
            unset = _unset_in(records[place], names) if is_model else None
            if unset or place in inner:
                found[place] = _details_of_object(records[place], inner[place], unset)
        return found

    return _Rule(check=check, check_columns=check_columns)


def _unset_in(model: Any, names: frozenset[str]) -> list[str] | None:
    """Return the unset fields of a model. Raises `_Unproven` if it has anything but its fields."""
    if model.__pydantic_extra__ or model.__pydantic_private__:
        raise _Unproven
    if model.__pydantic_fields_set__ == names:
        return None
    if not (unset := unset_fields(model)):
        raise _Unproven
    return unset


def _details_of_object(value: Any, inner: dict[str | int, Details], unset: list[str] | None) -> Details:
    if not inner:
        return Details(unset=unset)
    # Details are stored in the order of the attributes, which need not be that of the fields.
    if len(inner) > 1:
        inner = {name: inner[name] for name in attributes(value) if name in inner}
    details = Details(inner, unset=unset)
    add_keys(details, value)
    return details
