"""Walks the real object graph of a state: its types, every attribute, and the objects that it shares.

`==` sees too little, because it ignores undeclared attributes and identity. Encoded bytes show too much,
because they depend on the order of sets. So snapshots are verified (`Comparison`) and checksums are computed
(`Checksums`) on the objects themselves.

Both visit a *column* at a time: all values with the same path, such as `accounts.balance`. That needs no
recursion, leaves most loops to C, and lets two versions of a class compare the columns that both have.
"""

import enum
import functools
import operator
import re
import types
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import MISSING
from decimal import Decimal
from itertools import chain, count
from typing import Any, NamedTuple
from uuid import UUID
from zlib import crc32

import msgspec

from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.columns import ROWS_MIN, as_columns
from oarlock.machine.encoding.encoders import encode_msgpack
from oarlock.machine.encoding.facilities import facility_of
from oarlock.machine.encoding.former_names import by_former_names
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, is_incremental, own_attributes
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.encoding.pydantic_models import is_model
from oarlock.machine.encoding.table_models import is_table, without_state
from oarlock.machine.versions import declared_by

LEAF, SEQUENCE, SET, MAP, OBJECT = "leaf", "sequence", "set", "map", "object"
ORDER = "#order"
"""The suffix of the checksum that covers the order of a column's lists and dictionaries."""
_VALUE_MODULES = frozenset(
    ["datetime", "decimal", "fractions", "ipaddress", "pathlib", "re", "uuid", "zoneinfo"]
)
_RESOURCE_MODULES = frozenset(
    ["_asyncio", "_io", "_thread", "asyncio", "concurrent", "logging", "socket", "threading"]
)
_CODE = (type, types.FunctionType, types.BuiltinFunctionType, types.MethodType, types.ModuleType)
_NUMBERS = frozenset({bool, int, float, Decimal})
_EXACT = ATOMS - {float}
_INTEGER = re.compile(r"-?[0-9]{1,18}")
_COLUMNS_MAX = 1000
"""Checksums are sent to all members. Only a state whose attribute names are data has more columns."""
_extra, _private = operator.attrgetter("__pydantic_extra__"), operator.attrgetter("__pydantic_private__")

type Token = Callable[[Any], Any]
"""A function like `token`."""


class TooLarge(Exception):
    """A state has more values or columns than a walk may visit."""


class Layout(NamedTuple):
    """How the instances of a class are taken apart."""

    kind: str
    mutable: bool = False
    attributes: Callable[[Any], dict[str, Any]] | None = None
    """Returns an instance's attributes by name, without its caches."""


@functools.lru_cache(maxsize=4096)
def _layout(cls: Any) -> Layout:
    # The `__module__` of a proxy's class, or of a Cython function's, is a descriptor.
    modules = {str(base.__module__).partition(".")[0] for base in cls.__mro__}
    if issubclass(
        cls, (int, float, str, bytes, type(None), enum.Enum, complex, range, bytearray, count, *_CODE)
    ):
        return Layout(LEAF)
    if cls is object or modules & (_VALUE_MODULES | _RESOURCE_MODULES):
        return Layout(LEAF)
    if issubclass(cls, tuple) and hasattr(cls, "_asdict"):
        return Layout(OBJECT, False, cls._asdict)
    if cls is FrozenDict:  # compat-data: 0.11, whose checksums of a state see an object, and no `MAP`
        return Layout(OBJECT, False, _native_state)
    more = _attributes_of(cls) if cls.__dictoffset__ else None
    if issubclass(cls, dict):
        return Layout(MAP, True, _factory if cls is defaultdict else more)
    if issubclass(cls, set | frozenset):
        return Layout(SET, issubclass(cls, set), more)
    if issubclass(cls, list | tuple | deque):
        return Layout(SEQUENCE, not issubclass(cls, tuple), _maxlen if cls is deque else more)
    options = getattr(cls, "__dataclass_params__", None) or getattr(cls, "__struct_config__", None)
    frozen = cls.model_config.get("frozen") if is_model(cls) else getattr(options, "frozen", False)
    return Layout(OBJECT, not frozen, _attributes_of(cls))


layout: Callable[[Any], Layout] = _layout


def is_resource(cls: type) -> bool:
    """Whether instances belong to one process, like files and locks. A walk cannot look into them."""
    return any(str(base.__module__).partition(".")[0] in _RESOURCE_MODULES for base in cls.__mro__)


def _factory(value: Any) -> dict[str, Any]:
    return {"default_factory": value.default_factory is not None}


def _maxlen(value: Any) -> dict[str, Any]:
    return {"maxlen": value.maxlen}


def caches_of(cls: type) -> frozenset[str]:
    """Return the attributes that are not state: the declared caches, and cached properties."""
    members = (item for base in cls.__mro__ for item in vars(base).items())
    properties = (name for name, each in members if issubclass(type(each), functools.cached_property))
    return declared_by(cls).caches.union(properties)


def _attributes_of(cls: Any) -> Callable[[Any], dict[str, Any]]:
    ignored, model = caches_of(cls) | {"__orig_class__"}, is_model(cls)
    members = (item for base in cls.__mro__ for item in vars(base).items())
    slots = [name for name, each in members if type(each) is types.MemberDescriptorType and name[:2] != "__"]
    names = dict.fromkeys([*slots, *getattr(cls, "__dataclass_fields__", ())]).keys()
    collection, generator = issubclass(cls, CopyOnWriteMachine), cls.__module__ == "random"
    native = not (cls.__dictoffset__ or names or hasattr(cls, "__slots__"))

    def attributes(value: Any) -> dict[str, Any]:
        found: dict[str, Any] = getattr(value, "__dict__", {})
        if collection:  # its heaps and copy-on-write marks differ between equal states
            found = {name: found[name] for name in own_attributes(value)}
            found["contents"] = _contents(value)
        elif model:
            if value.__pydantic_extra__ or value.__pydantic_private__:
                found = found | (value.__pydantic_extra__ or {}) | (value.__pydantic_private__ or {})
        elif not found.keys() >= names:
            found = {name: getattr(value, name) for name in names if hasattr(value, name)} | found
        if ignored.isdisjoint(found):
            return found
        return {name: each for name, each in found.items() if name not in ignored}

    if model and is_table(cls):
        return lambda value: without_state(attributes(value))
    return _native_state if native or generator else attributes


def _contents(battery: Any) -> Any:
    if is_incremental(battery):
        return battery.snapshot()
    return next(vars(base)["snapshot"] for base in type(battery).__mro__ if "_freeze" in vars(base))(battery)


def _native_state(value: Any) -> dict[str, Any]:
    """Return what `copy` would take from an object that is implemented in C, such as an array."""
    try:
        return {"state": value.__reduce_ex__(4)[1:3]}
    except Exception:
        return {}  # a resource, which also prevents the copy that a comparison needs


def attributes(value: Any) -> dict[str, Any]:
    """Return the attributes of a value by name. The caller must not change the result."""
    read = layout(type(value)).attributes
    return {} if read is None else read(value)


def children(value: Any) -> Iterable[Any]:
    """Return the attributes of a record, or the keys and items of a container."""
    kind = layout(type(value)).kind
    if kind is OBJECT:
        return attributes(value).values()
    return () if kind is LEAF else [*value, *value.values()] if kind is MAP else value


def reachable(values: Iterable[Any], inside: Callable[[Any], Iterable[Any]] = children) -> Iterator[Any]:
    """Yield some values and all that they hold, except for numbers and strings.

    Each is yielded once, and before its contents.
    """
    left, seen = [*values], dict[int, Any]()
    while left:
        if type(value := left.pop()) not in ATOMS and id(value) not in seen:
            seen[id(value)] = value
            yield value
            left += inside(value)


def holds(value: Any, target: Any) -> bool:
    """Whether a value contains a mutable object at any depth, other than in a key."""

    def without_keys(holder: Any) -> Iterable[Any]:
        return [*holder.values()] if layout(type(holder)).kind is MAP else children(holder)

    is_mutable = layout(type(target)).mutable or type(target) is count
    return is_mutable and any(each is target for each in reachable([value], without_keys))


def token(leaf: Any) -> Any:
    """Return plain data that stands for a leaf, and is the same in every process."""
    cls = type(leaf)
    if cls in _EXACT:
        return leaf
    if cls is float:
        return int(leaf) if leaf.is_integer() else repr(leaf)
    if cls is UUID:
        return str(leaf)
    if isinstance(leaf, enum.Enum):
        return leaf.name or leaf.value
    if cls is Decimal:
        return int(text) if _INTEGER.fullmatch(text := str(leaf)) else text
    if hasattr(cls, "isoformat"):
        return f"{leaf.isoformat()} {getattr(getattr(leaf, 'tzinfo', None), 'key', '')}".rstrip()
    if isinstance(leaf, _CODE):
        return f"<{leaf.__name__}>"
    if cls is object or is_resource(cls):
        return f"<{cls.__name__}>"
    return str(leaf)


def _below(path: str, name: str) -> str:
    """Return the path of an attribute. The levels of a recursive type share one path."""
    names = path.split(".") if path else []
    return ".".join(names[: names.index(name, 1) + 1] if name in names[1:] else [*names, name])


# ---- Comparing


class Difference(NamedTuple):
    """One way in which a copy differs from the original."""

    path: str
    what: str
    classes: tuple[type, type] | None = None
    """The classes of the original and of the copy, if they differ."""
    needs_upgrade: bool = False
    """Whether a snapshot would not have this difference at a higher feature level."""

    @property
    def is_sharing(self) -> bool:
        return self.what in (_SPLIT, _MERGED)

    def __str__(self) -> str:
        return f"in the attribute {self.path}, {self.what}" if self.path else self.what


_Columns = tuple[str, list[Any], list[Any]]
_VALUE = "a value would change"
RETURNS = "a deleted value would return"
_SPLIT, _MERGED = "a shared object would become two", "two objects would become one"


class Comparison:
    """Compares objects with their copies. Shared objects are recognized across calls, until `forget`.

    Args:
        of_state: Whether to also find deleted fields, and immutable objects whose identity matters. Only
            snapshots do, because a new refusal at a gate would change what a logged command does.

    Attributes:
        unset_differs: Whether a model and its copy disagree on which fields were set explicitly.
        decimals_differ: Whether one side has a `Decimal` where the other has an equal integer or float.
    """

    def __init__(self, *, of_state: bool = False) -> None:
        self._of_state = of_state
        self.unset_differs = self.decimals_differ = False
        self._copies: dict[int, Any] = {}
        self._originals: dict[int, Any] = {}
        """Each side's objects, by the ID of their counterpart. This also keeps the IDs from being reused."""
        self._found: dict[Difference, None] = {}

    @property
    def seen(self) -> tuple[int, int]:
        return len(self._copies), len(self._originals)

    def rewind(self, seen: tuple[int, int]) -> None:
        """Forget the objects that were compared since `seen` was read."""
        self.unset_differs = self.decimals_differ = False
        for known, size in zip((self._copies, self._originals), seen, strict=True):
            while len(known) > size:
                known.popitem()

    def copies_of(self, objects: dict[int, Any]) -> dict[int, Any]:
        """Return the copies with which some objects were compared. The keys are the objects' IDs."""
        return {number: self._copies[number] for number in self._copies.keys() & objects.keys()}

    def add_exact(self, objects: list[Any]) -> bool:
        """Count the objects of an exact value as compared. Return False instead if one was seen before."""
        new = dict(zip(map(id, objects), objects, strict=True))
        if not self._copies.keys().isdisjoint(new.keys()):
            return False
        self._copies |= new
        return True

    def forget(self, above: int) -> None:
        """Release the objects that were seen, if there are more than a number."""
        if len(self._copies) > above:
            self._copies, self._originals = {}, {}

    def differences(self, original: Any, copy: Any, path: str = "") -> list[Difference]:
        self._found = {}
        both = type(original) is type(copy) is list and len(original) == len(copy)
        left = deque[_Columns]([(path, original, copy) if both else (path, [original], [copy])])
        while left:
            path, ours, theirs = left.popleft()
            for cls, (some, others) in self._by_class(path, ours, theirs).items():
                left += self._compare(path, cls, some, others)
        return list(self._found)

    def _by_class(self, path: str, ours: list[Any], theirs: list[Any]) -> dict[type, tuple[Any, Any]]:
        classes = {*map(type, ours), *map(type, theirs)}
        if len(classes) == 1:
            return {classes.pop(): (ours, theirs)}
        if classes <= ATOMS and ours == theirs:
            return {}
        groups: dict[type, tuple[Any, Any]] = defaultdict(lambda: ([], []))
        for one, other in zip(ours, theirs, strict=True):
            if (cls := type(one)) is type(other):
                groups[cls][0].append(one)
                groups[cls][1].append(other)
            elif facility_of(cls):  # A trial restore has a stand-in for it.
                continue
            elif not (cls in _NUMBERS and type(other) in _NUMBERS and one == other):
                what = f"{cls.__name__} would become {type(other).__name__}"
                self._found[Difference(path, what, (cls, type(other)))] = None
            elif Decimal in (cls, type(other)):
                self.decimals_differ = True
        return groups

    def _compare(self, path: str, cls: type, ours: list[Any], theirs: list[Any]) -> Iterator[_Columns]:
        kind, mutable, read = layout(cls)
        if kind is LEAF:
            if not (cls in ATOMS and ours == theirs) and list(map(token, ours)) != list(map(token, theirs)):
                self._found[Difference(path, _VALUE)] = None
            return
        if facility_of(cls):
            return
        if mutable or kind is OBJECT:
            ours, theirs = self._unseen(path, mutable, ours, theirs)
        if read is not None and ours:
            yield from self._attributes(path, cls, read_all(cls, read, ours), read_all(cls, read, theirs))
        if kind is not OBJECT:
            yield from self._items(path, cls, kind, ours, theirs)
        elif is_model(cls) and not self.unset_differs:
            given = operator.attrgetter("__pydantic_fields_set__")
            self.unset_differs = list(map(given, ours)) != list(map(given, theirs))

    def _items(
        self, path: str, cls: type, kind: str, ours: list[Any], theirs: list[Any]
    ) -> Iterator[_Columns]:
        if cls is defaultdict:
            ours, theirs = list(map(_written, ours)), list(map(_written, theirs))
        if list(map(len, ours)) != list(map(len, theirs)):
            self._found[Difference(path, "the number of items would change")] = None
            return
        if kind is SET:
            ours, theirs = list(map(_sorted, ours)), list(map(_sorted, theirs))
        items, others = [*chain.from_iterable(ours)], [*chain.from_iterable(theirs)]
        if kind is MAP and items != others and list(map(set, ours)) == list(map(set, theirs)):
            self._found[Difference(path, "the order of the keys would change")] = None
            return
        yield path, items, others
        if kind is MAP:
            values = operator.methodcaller("values")
            yield path, [*chain.from_iterable(map(values, ours))], [*chain.from_iterable(map(values, theirs))]

    def _unseen(self, path: str, mutable: bool, ours: list[Any], theirs: list[Any]) -> tuple[Any, Any]:
        """Return the pairs that were not compared yet, and check that both sides share the same objects."""
        copies, originals = self._copies, self._originals
        new, back = (
            dict(zip(map(id, ours), theirs, strict=True)),
            dict(zip(map(id, theirs), ours, strict=True)),
        )
        pairs = ((new, back), (new, copies), (back, originals))
        if len(new) == len(back) == len(ours) and all(
            one.keys().isdisjoint(other.keys()) for one, other in pairs
        ):
            copies |= new  # the usual case, without a loop
            originals |= back
            return ours, theirs
        some, others = [], []
        for one, other in zip(ours, theirs, strict=True):
            known = copies.get(id(one))
            if known is other or one is other:
                continue
            is_repeated = known is not None or id(other) in originals
            if is_repeated and (mutable or (self._of_state and has_identity(one, other))):
                self._found[Difference(path, _MERGED if known is None else _SPLIT)] = None
                continue
            copies[id(one)], originals[id(other)] = other, one
            some.append(one)
            others.append(other)
        return some, others

    def _attributes(self, path: str, cls: type, ours: list[Any], theirs: list[Any]) -> Iterator[_Columns]:
        for name in dict.fromkeys(chain.from_iterable(chain(ours, theirs))):
            get, below = operator.itemgetter(name), _below(path, name)
            try:
                yield below, list(map(get, ours)), list(map(get, theirs))
            except KeyError:
                if self._of_state and _has_field(cls, name) and _is_added(name, ours, theirs):
                    self._found[Difference(below, RETURNS)] = None
                pairs = [(one, other) for one, other in zip(ours, theirs, strict=True) if name in one]
                if all(name in other for _, other in pairs):
                    yield below, [one[name] for one, _ in pairs], [other[name] for _, other in pairs]
                else:
                    self._found[Difference(below, "the value would be lost")] = None


def _has_field(cls: Any, name: str) -> bool:
    """Whether every new instance has a field, so that one without it has lost it."""
    if is_model(cls):
        return name in cls.model_fields
    if (field := getattr(cls, "__dataclass_fields__", {}).get(name)) is not None:
        return bool(field.init or field.default_factory is not MISSING)
    return any(each.name == name and each.init for each in getattr(cls, "__attrs_attrs__", ()))


def _is_added(name: str, ours: list[Any], theirs: list[Any]) -> bool:
    return any(name in other and name not in one for one, other in zip(ours, theirs, strict=True))


def has_identity(value: Any, copy: Any) -> bool:
    """Whether a search for a record would not find its copy, as with `@dataclass(eq=False)`."""
    try:
        return bool(value != copy or hash(value) != hash(copy))
    except Exception:  # It is equal but cannot be a key, or it holds an array, which compares element-wise.
        return False


def is_plainly_equal(original: Any, copy: Any, depth: int = 16) -> bool:
    """Whether a `Comparison` would find no difference, apart from shared objects. False means "unknown".

    It serves the values that are not exact, such as records with validators. For those, a `Comparison` would
    make the whole check several times slower, because it takes some ten microseconds for each column.
    """
    if (cls := type(original)) is not type(copy) or not depth:
        return False
    kind, _, read = layout(cls)
    if kind is LEAF:
        return bool(original == copy if cls in ATOMS else token(original) == token(copy))
    if kind is OBJECT and read is not None:
        original, copy, cls = read(original), read(copy), dict
    if cls not in (list, tuple, dict) or len(original) != len(copy):
        return False
    if cls is dict:
        original, copy = [*original, *original.values()], [*copy, *copy.values()]
    for one, other in zip(original, copy, strict=True):
        is_atom = type(one) in ATOMS and type(one) is type(other)
        if not (one == other if is_atom else is_plainly_equal(one, other, depth - 1)):
            return False
    return True


def read_all(cls: Any, read: Callable[[Any], Any], values: list[Any]) -> list[Any]:
    """Return the attributes of many objects. For most dataclasses and models, `vars` is much faster."""
    fields = getattr(cls, "__dataclass_fields__", None)
    if is_model(cls):
        fields = None if any(map(_extra, values)) or any(map(_private, values)) else cls.model_fields
    if fields and cls.__dictoffset__ and read(values[0]) is vars(values[0]):
        found = list(map(vars, values))
        if {*map(len, found)} == {len(fields)} and fields.keys() == set().union(*found):
            return found
    return list(map(read, values))


def fields_by_name(cls: type, values: list[Any]) -> dict[str, list[Any]] | None:
    """Return the attributes of many records of one class as columns, or None if they are few or unlike."""
    kind, _, read = layout(cls)
    if kind is not OBJECT or read is None or len(values) < ROWS_MIN:
        return None
    return as_columns(read_all(cls, read, values))


def _written(items: defaultdict[Any, Any]) -> dict[Any, Any]:
    """Return a `defaultdict` without the items that a query may have added, by reading them."""
    blank = None
    if isinstance(factory := items.default_factory, type) or (
        isinstance(factory, types.FunctionType) and not factory.__code__.co_names and not factory.__closure__
    ):
        with suppress(Exception):
            blank = factory()
    inner = ((key, _written(each) if type(each) is defaultdict else each) for key, each in items.items())
    return {key: items[key] for key, each in inner if (each != {} if blank is None else each != blank)}


def _sorted(items: Any, token: Token = token) -> list[Any]:
    """Return hashable values in an order that is the same in every process."""
    if set(map(type, items)) in ({str}, {int}):
        return sorted(items)
    return sorted(items, key=functools.partial(_sort_key, token=token))


def _sort_key(value: Any, depth: int = 4, token: Token = token) -> str:
    kind = layout(type(value)).kind
    if kind is LEAF or not depth:
        return repr(token(value)) if kind is LEAF else ""
    fields = by_former_names(type(value), attributes(value)) if kind is OBJECT else {}
    inner = [each for _, each in sorted(fields.items())] if kind is OBJECT else value
    keys = [_sort_key(each, depth - 1, token) for each in inner]
    return ",".join(sorted(keys) if kind is SET else keys)


# ---- Checksums


class Checksums:
    """Computes a checksum of each column. The result does not depend on how values are split into calls.

    A dictionary, or a list of distinct leaves, may have been built from a set. So their order has a checksum
    of its own: see `ORDER`.

    Args:
        values_max: The number of values above which a call of `add` raises `TooLarge`.
        is_ordered: Whether the only lists that may have been built from a set are those of strings.
        token: Returns what stands for a leaf.
    """

    def __init__(self, values_max: int, *, is_ordered: bool = False, token: Token = token) -> None:
        self._values_max, self._token = values_max, token
        self._could_be_a_set = _are_distinct_strings if is_ordered else _could_be_a_set
        self._streams: dict[tuple[str, int], int] = {}
        """The running CRC of each column at each position in the graph."""

    def by_column(self) -> dict[str, int]:
        sums: dict[str, int] = {}
        for (path, _), each in self._streams.items():
            sums[path] = (sums.get(path, 0) + each * each) % 0xFFFFFFFB  # squared, because a CRC is linear
        if len(sums) > _COLUMNS_MAX:
            raise TooLarge
        return sums

    def add(self, values: list[Any], opaque: Iterable[Any] = ()) -> None:
        """Add some values. The contents of the `opaque` objects among or inside them do not count."""
        budget, outer = self._values_max, set(map(id, opaque))
        left: list[Any] = [("", 0, values)]
        while left:
            if type(step := left.pop()) is dict:
                outer.difference_update(step)
                continue
            path, place, values = step
            if (budget := budget - len(values)) < 0:
                raise TooLarge
            classes = set(map(type, values))
            if all(layout(each).kind is LEAF for each in classes):
                self._feed(path, place, values if classes <= _EXACT else list(map(self._token, values)))
                continue
            entered, inner = self._split(path, place, values, outer)
            outer.update(entered)
            left.append(entered)
            for name, column in inner.items():
                below = path if name in (0, 1) else _below(path, name)
                left.append((below, crc32(str(name).encode(), place), column))

    def _split(self, path: str, place: int, values: list[Any], outer: set[int]) -> tuple[Any, Any]:
        """Add a column's own checksums. Return its objects by ID, and the columns inside them."""
        marks: list[Any] = []
        order: list[Any] = []
        records: list[Any] = []
        entered: dict[int, Any] = {}
        inner: dict[str | int, list[Any]] = defaultdict(list)
        for value in values:
            kind = layout(cls := type(value)).kind
            if kind is LEAF or id(value) in outer:
                marks.append(self._token(value) if kind is LEAF else ("cycle",))
                continue
            if cls is not tuple:
                entered[id(value)] = value
            if kind is OBJECT:
                marks.append((kind, cls.__struct_config__.tag if issubclass(cls, msgspec.Struct) else None))
                records.append(value)
                continue
            items = _written(value) if cls is defaultdict else value
            marks.append((kind, len(items)))
            if kind is SET or cls is defaultdict:
                items = _sorted(items, self._token)
            elif (kind is MAP and cls is not OrderedDict) or (cls is list and self._could_be_a_set(items)):
                order += items if _EXACT.issuperset(map(type, items)) else map(_sort_key, items)
                items = _sorted(items, self._token)
            inner[0] += items
            if kind is MAP:
                inner[1] += map(value.__getitem__, items)
        for name, column in _columns_of_records(records).items():
            inner[name] += column
        self._feed(path, place, marks)
        self._feed(path + ORDER, place, order)
        return entered, inner

    def _feed(self, path: str, place: int, plain: list[Any]) -> None:
        if not plain:
            return
        header_bytes = 1 if len(plain) < 16 else 3 if len(plain) < 1 << 16 else 5
        try:
            data = memoryview(encode_msgpack(plain))[header_bytes:]
        except OverflowError, ValueError:
            data = memoryview(b"".join(map(_encode_any, plain)))
        self._streams[path, place] = crc32(data, self._streams.get((path, place), place))


def _columns_of_records(records: list[Any]) -> dict[str, list[Any]]:
    """Return the values of each attribute that any of some records has, by its stored name."""
    if len(set(map(type, records))) == 1 and (fields := fields_by_name(type(records[0]), records)):
        return by_former_names(type(records[0]), fields)
    columns = defaultdict(list)
    for record in records:
        for name, each in by_former_names(type(record), attributes(record)).items():
            columns[name].append(each)
    return columns


def _encode_any(plain: Any) -> bytes:
    try:
        return encode_msgpack(plain)
    except OverflowError, ValueError:  # a huge integer, or a lone surrogate
        return encode_msgpack(hex(plain) if type(plain) is int else ascii(plain))


def _are_distinct_strings(items: Any) -> bool:
    return {*map(type, items)} == {str} and len({*items}) == len(items)


def _could_be_a_set(items: Any) -> bool:
    classes = dict.fromkeys(map(type, items))
    if classes.keys() <= _NUMBERS:  # their hashes are the same in every process
        return False
    try:
        return all(each is tuple or layout(each).kind is LEAF for each in classes) and len({*items}) == len(
            items
        )
    except TypeError:
        return False
