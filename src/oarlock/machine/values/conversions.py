"""The conversions that a value may undergo, as the manual's table lists them. Any other change is refused.

If the graph comparison finds that a decoded value differs from the original, `Conversions` follows both along
their annotation. Where a rule of the table applies, it continues inside the converted value. Everything else
goes back to the comparison.
"""

import enum
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime, time
from decimal import Decimal
from typing import Any, NamedTuple

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.graph import LEAF, OBJECT, Comparison, Difference, attributes, layout
from oarlock.machine.encoding.mappings import FrozenDict, thawed
from oarlock.machine.encoding.pydantic_models import encode_value, is_model
from oarlock.machine.encoding.reader import Reader
from oarlock.machine.encoding.records import Style, style_of
from oarlock.machine.encoding.rows import plain_row
from oarlock.machine.encoding.table_models import has_related_rows, is_relationship, is_sqlmodel
from oarlock.machine.encoding.tags import SEQUENCES, Tagger, alternative_for, is_encodable
from oarlock.machine.encoding.type_tree import Kind, Tree, tree_of
from oarlock.machine.values.unknown_keys import unknown_keys

_ANY = tree_of(Any)
_ABSENT = object()
_CODE_ADVICE = (
    "`__post_init__` and validators run again whenever a value is decoded, so let them keep a value that is "
    "already set, or move this code into a function that creates the object"
)
UNION_ADVICE = (
    "a union with Any or a type variable counts as Any, so name all its types instead, or pass plain data"
)
_TIME_ADVICE = "a ZoneInfo needs a date, so pass a datetime, or a time with a fixed offset"


class TimeChange(enum.Enum):
    """What an aware datetime loses, although it remains the same instant."""

    ZONE = "its ZoneInfo"
    OFFSET = "its offset from UTC"


class Change(NamedTuple):
    """One way in which a value would differ after its trip."""

    path: str
    what: str
    advice: str
    time: TimeChange | None = None
    is_replaced: bool = False
    """Whether the value would get another class, or an aware time would become another one."""
    is_relationship: bool = False

    def __str__(self) -> str:
        place = f"in {self.path.removeprefix('.')}, " if self.path else ""
        return f"{place}{self.what}: {self.advice}"


class Place(NamedTuple):
    """Where in a value the walk is."""

    path: str = ""
    under_code: bool = False
    """Whether an enclosing record has validators or `__post_init__`."""
    in_set: bool = False
    in_union_with_any: bool = False

    def below(self, step: str) -> Place:
        return self._replace(path=self.path + step)


class Conversions:
    """Finds the changes of one value that the table does not list.

    Args:
        is_result: Whether a model may become the model that is annotated. Unless `strict` is set, a value
            under `Any` may then become plain data, too.
        only_fields: Whether to ignore the attributes of a record that are no fields.
        strict: Whether a conversion that loses something is a change. A result may still be narrowed to its
            annotated record, and a private attribute may still be left out.
        keeps_untyped: Whether a value under `Any` has to keep its class even without `strict`.

    Attributes:
        noted: The listed conversions that lose something, and so deserve a warning.
        built: Whether a record was built from a dictionary or from another object.
    """

    def __init__(
        self, *, is_result: bool, strict: bool, only_fields: bool = False, keeps_untyped: bool = False
    ) -> None:
        self._is_result, self._strict, self._only_fields = is_result, strict, only_fields
        self._converts_untyped = is_result and not keeps_untyped
        self.noted: list[Change] = []
        self.built = False
        self._field_names: dict[type, frozenset[str]] = {}
        self._searched: dict[int, Any] = {}
        """The records that were searched for related rows, by `id`. A field may refer back to its parent."""

    def unlisted(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        if type(given) in ATOMS and type(given) is type(received) and given == received:
            return iter(())
        if self._is_result or self._strict:
            given, received = thawed(given), thawed(received)
        elif type(received) is FrozenDict:  # compat-data: 0.11. What a battery refuses must never change.
            return iter(_compared(given, received, place))
        return _RULES[tree.kind](self, tree, plain_row(given), received, place)

    def _lossy(self, changes: list[Change]) -> list[Change]:
        """Return the changes of a conversion that loses something, unless it is allowed."""
        if self._strict:
            return changes
        self.noted += changes
        return []

    def _untyped(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        # A query's rows become plain tuples in any container, which only the rules below accept.
        has_rows = self._strict and self._is_result and isinstance(given, dict | set | frozenset)
        if has_rows and type(given) is defaultdict and type(received) is dict:
            # Details cannot name a factory that is the application's code, but all the data arrives.
            self.noted.append(Change(place.path, "defaultdict would become dict", "return a dict"))
            given = dict(given)
        if type(given) is type(received) and (type(given) in (list, tuple, dict) or has_rows):
            # These rules name the exact place of a change.
            yield from (self._pairs if isinstance(given, dict) else self._items)(
                _like(tree, given), given, received, place
            )
            return
        changes = _compared(given, received, place)
        if changes and self._converts_untyped and (not place.under_code or _encodes_alike(given, received)):
            yield from self._lossy(changes)
        else:
            yield from changes

    def _leaf(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        if type(given) is datetime is type(received) and place.in_set:
            if given.isoformat() == received.isoformat():
                return  # Details have no place in a set, so only the offset remains.
        elif type(given) is time is type(received) and given.utcoffset() is None:
            # Without a date, a `ZoneInfo` has no offset.
            lost = _compared(given, received, place)
            yield from self._lossy([each._replace(advice=_TIME_ADVICE, time=None) for each in lost])
            given = given.replace(tzinfo=None)
        elif isinstance(given, enum.Enum) and place.under_code and given.value == received:
            return  # A model has `use_enum_values`.
        elif type(given) is not type(received) and _is_convertible(given, received):
            given = _as_annotated(tree, given)
        yield from _compared(given, received, place)

    def _items(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        if not (isinstance(given, SEQUENCES) and type(received) in (type(given), tree.cls)):
            yield from self._as_plain(given, received, place)
        elif isinstance(received, set | frozenset):
            yield from self._set(tree.inner[0], given, received, place._replace(in_set=True))
        elif len(given) != len(received):
            yield from _compared(list(given), list(received), place)
        else:
            yield from _own_attributes(given, received, place)
            trees = tree.inner if tree.kind is Kind.PLACES else tree.inner * len(given)
            for number, triple in enumerate(zip(trees, given, received, strict=False)):
                yield from self.unlisted(*triple, place.below(f"[{number}]"))

    def _set(self, item: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        """Pair the items of two sets by their encoding, because converted items may be unequal."""
        if ATOMS.issuperset(map(type, given)) and set(given) == received:
            return
        arrived = {_identity(item, each): each for each in received}
        for each in given:
            counterpart = arrived.get(_identity(item, each), _ABSENT)
            if counterpart is _ABSENT:
                counterpart = arrived.get(_identity(item, _as_annotated(item, each)), _ABSENT)
            if counterpart is _ABSENT:
                yield Change(place.path, f"the item {each!r:.60} would change", _advice(place))
            else:
                yield from self.unlisted(item, each, counterpart, place.below("{...}"))

    def _pairs(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        if not (isinstance(given, dict) and type(received) in (type(given), tree.cls)):
            yield from self._as_plain(given, received, place)
            return
        if len(given) != len(received):
            yield from _compared(dict(given), dict(received), place)
            return
        if tree.cls is defaultdict and _has_factory(given) and not _has_factory(received):
            yield Change(place.path, "a defaultdict would lose its factory", "annotate it as dict")
        yield from _own_attributes(given, received, place)
        if list(given) != list(received) and given.keys() == received.keys():
            yield Change(place.path, "the order of the keys would change", "pass a dict")
            return
        for (key, value), (new_key, new_value) in zip(given.items(), received.items(), strict=True):
            below = place.below(f"[{key!r:.40}]")
            yield from self.unlisted(tree.inner[0], key, new_key, below)
            yield from self.unlisted(tree.inner[1], value, new_value, below)

    def _as_plain(self, given: Any, received: Any, place: Place) -> Iterator[Change]:
        """Accept a record in the place of a dictionary, if that holds exactly what the record would."""
        changes = _compared(given, received, place)
        if changes and style_of(type(given)) and _encodes_alike(given, received):
            yield from self._lossy(changes)
        else:
            yield from changes

    def _choice(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        untyped = next((each for each in tree.inner if each.kind is Kind.UNTYPED), None)
        alternative = untyped or alternative_for(tree, received)
        if tree.is_union_with_any:
            place = place._replace(in_union_with_any=True)
        classes = [each.cls for each in tree.inner]
        if type(given) is not type(received) and type(given) in classes and type(received) in classes:
            return iter(_compared(given, received, place))  # One alternative has become another.
        if alternative is None:
            return self._leaf(tree, given, received, place)
        return self.unlisted(alternative, given, received, place)

    def _record(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        if tree.record.style is Style.TYPED_DICT:
            own = tree if isinstance(received, dict) else None
        else:
            own = tree.for_class(type(received)) if isinstance(received, tree.cls) else None
        if own is None:
            yield from _compared(given, received, place)
        elif own.is_model and is_model(type(given)) and _is_equal(given, received):
            # Pydantic's equality covers the classes and all fields, but no time zones or relationships.
            changes = self._attributes(own, given, received, place)
            yield from (each for each in changes if each.time or each.is_relationship)
        elif type(given) is type(received) and own.record.style is not Style.TYPED_DICT:
            yield from self._attributes(own, given, received, place)
        else:
            yield from self._built(own, given, received, place)

    def _attributes(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        ours, theirs = attributes(given), attributes(received)
        declared = dict(tree.fields.values())
        if self._only_fields:
            ours = {name: each for name, each in ours.items() if name in declared}
        place = place._replace(under_code=place.under_code or tree.record.has_code)
        for name, value in ours.items():
            below = place.below(f".{name}")
            if name in theirs:
                changes = list(self.unlisted(declared.get(name, _ANY), value, theirs[name], below))
            elif is_relationship(tree.cls, name):
                if self._is_result or not value:
                    continue  # Whether a result has it depends only on what its session happened to load.
                what, advice = "the relationship would be lost", "pass its rows separately"
                changes = [Change(below.path, what, advice, is_relationship=True)]
            else:
                changes = [Change(below.path, "the value would be lost", "declare it as a field")]
            if changes and _is_helper(tree, name, value):
                self.noted += changes  # It is a helper or a cache, which the class has to create again.
            else:
                yield from changes

    def _built(self, tree: Tree, given: Any, received: Any, place: Place) -> Iterator[Change]:
        """Check a record that was built from a dictionary, a tuple or an object of an unrelated class."""
        name, is_dict = tree.cls.__name__, tree.record.style is Style.TYPED_DICT
        what = f"{type(given).__name__} would become {name}"
        change = Change(place.path, what, f"pass {name}", is_replaced=True)
        fields = _fields_of(tree, given)
        if self._strict and not self._is_result:
            yield from _lost_in_argument(tree, given, received, change)
        if _is_root_model(tree.cls):
            yield from self._rows_inside(given, received, place)
        if fields is None and tree.is_model:
            self.built = True  # The model has parsed it, as a `RootModel` does.
            return
        is_sliced = not is_dict and isinstance(given, tree.cls)
        if fields is None or is_sliced or (is_model(type(given)) and tree.is_model and not self._is_result):
            yield change._replace(advice=f"annotate it as {type(given).__name__}")
            return
        self.built |= not is_dict
        names = (each for each, _ in tree.fields.values())
        yield from self._related_rows(tree.cls, names, given, received, place)
        if not isinstance(given, dict | tuple | list):
            self.noted.append(change)
        arrived = tree.record.read(received)
        for key, value in fields.items():
            below = place.below(f".{key}")
            inner = tree.fields[key][1] if key in tree.fields else _ANY
            if tree.is_model:
                yield from self._rows_inside(value, arrived.get(key), below)
            elif key not in arrived:
                self.noted.append(Change(below.path, "the value would be lost", f"{name} has no such field"))
            elif inner.has_untyped or not tree.record.has_code:
                yield from self.unlisted(inner, value, arrived[key], below)

    def _rows_inside(self, given: Any, received: Any, place: Place) -> Iterator[Change]:
        """Find the related rows that a field of a built model loses. The model may convert all else.

        This runs for each item of a result, so it only follows the values: `tree_of` would be too slow.
        """
        cls = type(received)
        if cls in ATOMS or (type(given) is cls and is_model(cls)) or not _has_objects(given):
            return
        if isinstance(given, list | tuple) and isinstance(received, list | tuple):
            for number, (value, copy) in enumerate(zip(given, received, strict=False)):
                yield from self._rows_inside(value, copy, place.below(f"[{number}]"))
        elif isinstance(given, dict) and isinstance(received, dict):
            for key, value in given.items():
                yield from self._rows_inside(value, received.get(key), place.below(f"[{key!r:.40}]"))
        elif _is_root_model(cls):
            content = given.root if _is_root_model(type(given)) else given
            yield from self._rows_inside(content, received.root, place)
        elif style_of(cls) and id(received) not in self._searched:
            self._searched[id(received)] = received
            fields = given if isinstance(given, dict) else attributes(given)
            arrived = self._declared_attributes(received)
            yield from self._related_rows(cls, arrived, given, received, place)
            for name, copy in arrived.items():
                if type(copy) not in ATOMS and name in fields:
                    yield from self._rows_inside(fields[name], copy, place.below(f".{name}"))

    def _declared_attributes(self, record: Any) -> dict[str, Any]:
        """Return a record's declared fields, without what its code adds, such as a link to a parent."""
        cls = type(record)
        if cls not in self._field_names:
            tree = tree_of(cls)
            self._field_names[cls] = tree.record.names if tree.kind is Kind.RECORD else frozenset()
        return {name: each for name, each in attributes(record).items() if name in self._field_names[cls]}

    def _related_rows(
        self, cls: type, names: Iterable[str], given: Any, received: Any, place: Place
    ) -> Iterator[Change]:
        """Find the fields that get their defaults, because a SQLModel has them as relationships."""
        if not is_sqlmodel(type(given)):
            return
        filled = getattr(received, "model_fields_set", ())  # A serializer or a validator can do that.
        for name in names:
            if is_relationship(type(given), name) and name not in filled and has_related_rows(given, name):
                advice = f"build it with `{cls.__name__}.model_validate(row)` while the session is open"
                yield Change(place.below(f".{name}").path, "the related rows would be lost", advice)


_RULES: dict[Kind, Callable[[Conversions, Tree, Any, Any, Place], Iterator[Change]]] = {
    Kind.LEAF: Conversions._leaf,
    Kind.UNTYPED: Conversions._untyped,
    Kind.ITEMS: Conversions._items,
    Kind.PLACES: Conversions._items,
    Kind.PAIRS: Conversions._pairs,
    Kind.CHOICE: Conversions._choice,
    Kind.RECORD: Conversions._record,
}


def _lost_in_argument(tree: Tree, given: Any, received: Any, replaced: Change) -> Iterator[Change]:
    """Find what a built record ignores of a dictionary or a tuple, or that it replaces another record."""
    if isinstance(given, tuple | list) and tree.record.by_position:
        if len(given) > len(tree.fields) + bool(tree.record.own_tag):
            yield replaced._replace(what=f"{replaced.what}, which has fewer fields")
    elif isinstance(given, dict) or style_of(type(given)) is None:
        for path, label in unknown_keys(tree, given, received, replaced.path):
            yield Change(path, "the value would be lost", f"{label} has no such field")
    elif tree.cls not in type(given).__mro__:
        # A module that is imported under two names, or reloaded, defines the same class twice.
        is_namesake = type(given).__name__ == tree.cls.__name__
        if not (is_namesake and (_fields_of(tree, given) or {}).keys() <= tree.fields.keys()):
            yield replaced


def _own_attributes(given: Any, received: Any, place: Place) -> list[Change]:
    """Compare what a container has beside its items, such as `maxlen`, if it has kept its class."""
    is_kept = type(given) is type(received) and type(given) not in (list, tuple, dict)
    return _compared(attributes(given), attributes(received), place) if is_kept else []


def _is_helper(tree: Tree, name: str, value: Any) -> bool:
    if not name.startswith("_") or tree.is_model:
        return False
    return name not in tree.record.names or not is_encodable(value)


def _like(untyped: Tree, container: Any) -> Tree:
    """Return the type of a container in an untyped place."""
    is_dict = isinstance(container, dict)
    tree = Tree(untyped.annotation, Kind.PAIRS if is_dict else Kind.ITEMS, type(container))
    tree.inner = [untyped] * (1 + is_dict)
    return tree


def _compared(given: Any, received: Any, place: Place) -> list[Change]:
    found = Comparison().differences(given, received)
    changes = [_change(each, given, received, place) for each in found if not each.is_sharing]
    if place.in_union_with_any:  # The usual advice may name a type that the union has already.
        return [each._replace(advice=UNION_ADVICE) if each.is_replaced else each for each in changes]
    return changes


def _change(difference: Difference, given: Any, received: Any, place: Place) -> Change:
    path = f"{place.path}.{difference.path}" if difference.path else place.path
    if difference.classes is not None:
        old, new = (each.__name__ for each in difference.classes)
        return Change(path, difference.what, f"annotate it as {old}, or pass {new}", is_replaced=True)
    if layout(type(given)).kind is not LEAF:
        return Change(path, difference.what, _advice(place))
    if isinstance(given, datetime | time) and given.tzinfo is not None:
        advice = f"annotate it as {type(given).__name__}, or pass it in UTC"
        what = f"{given} would become {received}"
        return Change(path, what, advice, _time_change(given, received), is_replaced=True)
    # The values themselves may be secrets.
    return Change(path, "the value would change", _advice(place))


def _time_change(given: Any, received: Any) -> TimeChange | None:
    if given.isoformat() == received.isoformat():
        return TimeChange.ZONE
    is_same = isinstance(given, datetime) and received.tzinfo and given.timestamp() == received.timestamp()
    return TimeChange.OFFSET if is_same else None


def _advice(place: Place) -> str:
    return _CODE_ADVICE if place.under_code else "annotate it with its type, or pass plain data"


def _is_convertible(given: Any, received: Any) -> bool:
    """Whether a scalar may be converted to the class that it has after its trip."""
    if layout(type(given)).kind is not LEAF and not isinstance(given, memoryview):
        return False
    if isinstance(given, enum.Enum) and isinstance(received, enum.Enum):
        return given.name == received.name
    if type(given) is int and type(received) is float:
        return False  # The comparison accepts it, unless the float is another number.
    return not (type(given) is Decimal and type(received) in (int, float))


def _as_annotated(tree: Tree, value: Any) -> Any:
    try:
        return Reader().read(tree, encode_value(Tagger(None).visit(tree, value)))
    except (TypeError, *DECODE_ERRORS):
        return value


def _identity(tree: Tree, item: Any) -> Any:
    """Return what an item of a set has in common with its decoded copy."""
    if layout(type(item)).kind is not OBJECT and not isinstance(item, (datetime, *SEQUENCES, dict)):
        return item if item == item else "NaN"
    try:
        return encode_value(Tagger(None).visit(tree, item))
    except (TypeError, *DECODE_ERRORS):
        return item


def _fields_of(tree: Tree, value: Any) -> dict[Any, Any] | None:
    """Return what a value that stands for a record says about its fields, or None if it is no record."""
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, tuple | list) and tree.record.by_position:
        return dict(zip(tree.fields, value[len(tree.record.own_tag or ()) // 2 :], strict=False))
    other = tree_of(type(value))
    return other.record.read(value) if other.kind is Kind.RECORD else None


def _has_objects(value: Any) -> bool:
    """Whether a value is or contains an object with attributes, which could be a row of an ORM."""
    if type(value) in ATOMS or isinstance(value, enum.Enum):
        return False
    if isinstance(value, dict | list | tuple):
        return any(map(_has_objects, value.values() if isinstance(value, dict) else value))
    return hasattr(value, "__dict__") or style_of(type(value)) is not None


def _is_root_model(cls: type) -> bool:
    return getattr(cls, "__pydantic_root_model__", False)


def _has_factory(value: Any) -> bool:
    return getattr(value, "default_factory", None) is not None


def _is_equal(given: Any, received: Any) -> bool:
    try:
        return bool(given == received)
    except TypeError, ValueError:  # Arrays compare element by element.
        return False


def _encodes_alike(given: Any, received: Any) -> bool:
    try:
        return encode_value(given) == encode_value(received)
    except (TypeError, *DECODE_ERRORS):
        return False
