"""`LossSearch`: finds what was stored, but is missing from the value that a class has loaded.

The search compares the stored data with the encoding of the loaded value, and skips all that is equal. So it
need not know which edit, validator or option has caused a difference. The loaded objects tell it what data
cannot: which class a union has chosen, and whether a list stands for a set.

This module is frozen: it gets no further rule that takes a difference for harmless, because a wrong guess
loses data in silence. When in doubt, it reports a loss, and the application writes an `upgrade` method.
"""

import enum
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from itertools import chain, repeat
from typing import Any, NamedTuple

from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.converters import is_passed_on
from oarlock.machine.encoding.mappings import MAPPINGS
from oarlock.machine.encoding.places import Converter, Place
from oarlock.machine.encoding.pydantic_models import fields_of, from_fields
from oarlock.machine.encoding.spelling import NUMBERS, TIMES, number_in, sketch, spells
from oarlock.machine.encoding.tags import SEQUENCES, TAG
from oarlock.machine.encoding.type_tree import Kind, Tree

ABSENT: Any = object()
"""Stands for an encoding that a value does not have, or for an object that only a serializer knows."""
_PADDED_NUMBER = re.compile(r"\+|-?0\d")
"""The start of a text such as a postal code or a telephone number, which a number would not keep."""
_MASK = "**********"
"""What Pydantic writes in place of a secret."""


class Cause(enum.Enum):
    UNKNOWN = "the record has no such field"
    CHANGED = "the value is another one, or lacks items"
    ROUNDED = "a float cannot hold the number"
    REINTERPRETED = "a number has become a time, or a padded text a number"
    TRIMMED = 'a text has become a number that is printed differently, as "3.10" is'
    REORDERED = "the items of a sequence have moved"
    SHORTENED = "a conversion from another type has left fewer items, which may be its purpose"
    EXTENDED = "a container has further items"
    WITHHELD = "the value is loaded, but its model would not write it again"


DESTRUCTIVE = (Cause.CHANGED, Cause.ROUNDED, Cause.REINTERPRETED)
"""The causes that certainly destroy a value for which the class has a field."""


class Loss(NamedTuple):
    """A stored value that has not been loaded as it is."""

    cause: Cause
    place: Place
    stored: Any
    loaded: type = object
    """The class of what the value has become."""

    @property
    def problem(self) -> str:
        """Says what the type does to the value, or is "" if the cause may be a validator."""
        if self.cause is Cause.ROUNDED:
            return f"the number {self.stored!s:.50} would be rounded"
        if self.cause in (Cause.REINTERPRETED, Cause.TRIMMED):
            return (
                f"a stored {type(self.stored).__name__} would get another meaning as {self.loaded.__name__}, "
                'unless a validator with mode="before" converts it'
            )
        if self.cause is Cause.WITHHELD:
            return "Pydantic omits an excluded field and masks a secret, so no snapshot could keep it"
        return ""


class Versions(NamedTuple):
    """One value, before and after it was loaded."""

    place: Place
    stored: Any
    again: Any
    """The plain data of the loaded value."""
    loaded: Any


_Steps = Generator[Versions, list[Loss], list[Loss]]
"""Yields the values inside one, is sent their losses, and returns those of the whole."""


class LossSearch:
    """Compares stored values with loaded ones.

    Args:
        read_bare: Returns what each type of a place makes of plain data, if it needs no validator for that.
    """

    def __init__(self, read_bare: Callable[[Place, Any], list[Any]]) -> None:
        self._read_bare = read_bare

    def losses(self, whole: Versions) -> list[Loss]:
        # A recursion could fail for a value that its writer could still store.
        stack = [self._compare(whole)]
        found: Any = None
        while stack:
            try:
                stack.append(self._compare(stack[-1].send(found)))
                found = None
            except StopIteration as end:
                stack.pop()
                found = end.value
        return list(found)

    def _compare(self, value: Versions) -> _Steps:
        place, stored, again, loaded = value
        if _is_equal(stored, again):
            return []
        if (record := place.record_of(loaded)) is not None:
            return (yield from self._record(value, record))
        form = loaded if again is ABSENT else again
        if isinstance(stored, dict) and isinstance(form, MAPPINGS):
            return (yield from self._dictionary(value))
        if isinstance(stored, list | tuple) and isinstance(form, SEQUENCES):
            return (yield from self._collection(value))
        return self._scalar(value)

    def _changed(self, value: Versions, cause: Cause = Cause.CHANGED) -> list[Loss]:
        if value.place.converter.has_run and self._is_converted(value, cause):
            if not _is_shorter(value.stored, value.again):
                return []
            cause = Cause.SHORTENED
        return [Loss(cause, value.place, value.stored, type(value.loaded))]

    def _is_converted(self, value: Versions, cause: Cause) -> bool:
        """Whether the application converts a value from a type that its field no longer has."""
        place, stored, again, loaded = value
        if cause is Cause.ROUNDED:
            return False
        if not (bare := self._read_bare(place, stored)):
            return True
        if cause is not Cause.CHANGED:  # The type alone may have done this, beside code for other fields.
            return place.converter is Converter.OWN or loaded not in bare
        if isinstance(loaded, set | frozenset) and loaded in bare and _is_shorter(stored, again):
            return place.converter is Converter.OWN  # Only duplicates are gone.
        if type(stored) in ATOMS and not any(spells(stored, each) for each in bare):
            return True
        may_stay = type(stored) in ATOMS and type(loaded) in ATOMS and type(stored) in map(type, bare)
        if may_stay or stored is None or any(each.kind is Kind.UNTYPED for each in place.trees):
            return False
        return again not in (None, ABSENT) and type(again) is not type(stored)

    def _scalar(self, value: Versions) -> list[Loss]:
        place, stored, again, loaded = value
        if hasattr(loaded, "get_secret_value") and again == _MASK:
            return [Loss(Cause.WITHHELD, place, stored)]
        # Without its converter, a value may seem to be what it is not, like cents or an encrypted text.
        is_bypassed = place.converter is Converter.BYPASSED and again is not ABSENT
        if is_bypassed and (type(stored) is not type(again) or not spells(again, loaded)):
            return self._changed(value)
        if spells(stored, again if loaded is ABSENT else loaded):
            return []
        return self._changed(value, _cause_of(stored, loaded))

    def _record(self, value: Versions, record: Tree) -> _Steps:
        place, stored, again, loaded = value
        if again is ABSENT and record.is_model:
            with suppress(Exception):  # A serializer can raise anything. The objects are compared instead.
                again = fields_of(loaded)
        if (before := by_key(record, stored)) is None:  # Only the class's own code knows this form.
            return (yield Versions(place.field(record, ""), stored, again, ABSENT))
        after, found = by_key(record, again) or {}, []
        differing = [key for key, each in before.items() if not _is_equal(each, after.get(key, ABSENT))]
        own = _fields_in(record, loaded) if differing else {}
        for key in differing:
            inner = place.field(record, key)
            is_excluded = key in own and key not in after and _is_excluded(record, key)
            if is_excluded and not _comes_back(loaded, key):
                found.append(Loss(Cause.WITHHELD, inner, before[key]))
            elif is_excluded and _has_moved(key, before, after, loaded):
                continue
            elif key in after or key in own:
                field = Versions(inner, before[key], after.get(key, ABSENT), own.get(key, ABSENT))
                found += yield from self._field(field, before, place)
            elif key in record.fields:
                found.append(Loss(Cause.CHANGED, inner, before[key]))
            elif not inner.converter.has_run or not _has_moved(key, before, after, loaded):
                found.append(Loss(Cause.UNKNOWN, inner, before[key]))
        return found

    def _field(self, field: Versions, stored_record: dict[str, Any], outer: Place) -> _Steps:
        found = yield field
        # Code outside the record may have converted the field before the record's own validators saw it.
        if outer.converter is Converter.NONE and (cause := _coercion_of(field, stored_record, found)):
            return [Loss(cause, field.place, field.stored, type(field.loaded))]
        if found and (converted := field.place.converted_in(stored_record)) is not None:
            return (yield field._replace(place=converted))
        return found

    def _dictionary(self, value: Versions) -> _Steps:
        place, stored, again, loaded = value
        again = dict.fromkeys(loaded, ABSENT) if again is ABSENT else again
        gone = [key for key in stored if key not in again and key != TAG]
        new = [key for key in again if key not in stored]
        if len(gone) > len(new):
            return self._changed(value)
        found = [Loss(Cause.EXTENDED, place, stored)] * (len(gone) < len(new))
        # A key that is spelled differently, or that is a record, is recognized by its position.
        heirs, (of_keys, of_values) = dict(zip(gone, new, strict=False)), place.pair()
        own = _pairs_by_plain_key(again, loaded)
        for key, each in stored.items():
            if (heir := heirs.get(key, key)) not in again:
                continue
            if key in heirs:
                found += yield Versions(of_keys, key, ABSENT if again[heir] is ABSENT else heir, own[heir][0])
            if not _is_equal(each, again[heir]):
                found += yield Versions(of_values, each, again[heir], own[heir][1])
        return found

    def _collection(self, value: Versions) -> _Steps:
        place, stored, again, loaded = value
        again = [ABSENT] * len(loaded) if again is ABSENT else again
        has_objects = isinstance(loaded, SEQUENCES) and len(loaded) == len(again)
        is_ordered = has_objects and not isinstance(loaded, set | frozenset)
        if not is_ordered and _is_shuffled(stored, again):
            return []
        items = list(zip(again, loaded if has_objects else repeat(ABSENT), strict=False))
        if not is_ordered:
            return (yield from self._in_any_order(value, items))
        if len(stored) != len(items):
            return (yield from self._among_others(value, items))
        found = []
        for position, (each, item) in enumerate(zip(stored, items, strict=True)):
            if not _is_equal(each, item[0]):
                found += yield Versions(place.item(position), each, *item)
        return [Loss(Cause.REORDERED, place, stored)] if found and _is_shuffled(stored, again) else found

    def _among_others(self, value: Versions, items: list[tuple[Any, Any]]) -> _Steps:
        """Find the stored items, in their order, in a sequence of another length."""
        found, left = [Loss(Cause.EXTENDED, value.place, value.stored)], enumerate(items)
        for each in value.stored:
            for position, item in left:
                if not is_destructive(inner := (yield Versions(value.place.item(position), each, *item))):
                    found += inner
                    break
            else:
                return self._changed(value)
        return found

    def _in_any_order(self, value: Versions, items: list[tuple[Any, Any]]) -> _Steps:
        """Find each stored item in a set. The items that resemble it come first, so that this is linear."""
        before, after = [*map(sketch, value.stored)], [sketch(again) for again, _ in items]
        common = set(chain.from_iterable(before)).intersection(chain.from_iterable(after))
        alike = defaultdict[Any, dict[int, None]](dict)
        for position, each in enumerate(after):
            alike[each & common][position] = None
        found = [Loss(Cause.EXTENDED, value.place, value.stored)] * (len(before) < len(after))
        # An item that omits its defaults would also match the counterpart of one that does not.
        for stored, marks in sorted(zip(value.stored, before, strict=True), key=lambda pair: -len(pair[1])):
            for position in chain(alike.get(marks & common, ()), chain.from_iterable(alike.values())):
                if not is_destructive(
                    inner := (yield Versions(value.place.item(0), stored, *items[position]))
                ):
                    break
            else:
                return self._changed(value)
            found += inner
            # Items that only differ in a retired field become one.
            if not (len(after) < len(before) and any(each.cause is Cause.UNKNOWN for each in inner)):
                del alike[group := after[position] & common][position]
                if not alike[group]:
                    del alike[group]
        return found


def is_destructive(losses: Iterable[Loss]) -> bool:
    return any(each.cause in DESTRUCTIVE for each in losses)


def by_key(tree: Tree, plain: Any) -> dict[Any, Any] | None:
    """Return the fields in a record's plain data by their current keys, or None if it has another form."""
    record, is_tagged = tree.record, isinstance(plain, dict) and TAG in plain
    if tree.is_model and tree.cls.__pydantic_root_model__ and not is_tagged:
        return {"root": plain}
    if isinstance(plain, dict):
        if not (is_tagged or record.current_keys):
            return plain
        names = {stored: key for stored, key in record.current_keys.items() if key not in plain}
        return {names.get(key, key): each for key, each in plain.items() if key != TAG}
    if isinstance(plain, list | tuple) and record.by_position:
        keys = [*(record.own_tag or ())[:1], *tree.fields]
        return dict(zip([*keys, *(f"#{n}" for n in range(len(keys), len(plain)))], plain, strict=False))
    return None


def _fields_in(tree: Tree, loaded: Any) -> dict[Any, Any]:
    if tree.is_model:  # Reading a deprecated field as an attribute would warn.
        return {key: each for key, each in vars(loaded).items() if key in tree.fields} | (
            loaded.__pydantic_extra__ or {}
        )
    return tree.record.read(loaded) | dict(filter(None, [tree.record.own_tag]))


def _pairs_by_plain_key(again: dict[Any, Any], loaded: Any) -> dict[Any, tuple[Any, Any]]:
    if not isinstance(loaded, MAPPINGS) or len(loaded) != len(again):
        return dict.fromkeys(again, (ABSENT, ABSENT))
    if again.keys() == loaded.keys():  # The encoding of an `OrderedDict` may have another order.
        return dict(zip(loaded, loaded.items(), strict=True))
    return dict(zip(again, loaded.items(), strict=True))


def _coercion_of(field: Versions, stored_record: dict[str, Any], found: list[Loss]) -> Cause | None:
    """Recognize padding or duplicates that a field's type drops, while its validator converts nothing."""
    place, stored, again, loaded = field
    if place.converter is not Converter.OWN or place.record is None or not place.record.is_model:
        return None
    if type(again) in NUMBERS and _cause_of(stored, again) is Cause.REINTERPRETED:
        cause = Cause.REINTERPRETED
    elif isinstance(loaded, set | frozenset) and any(each.cause is Cause.SHORTENED for each in found):
        cause = Cause.CHANGED
    else:
        return None
    return cause if is_passed_on(place.record.cls, stored_record, place.key) else None


def _is_excluded(record: Tree, key: str) -> bool:
    return record.is_model and key in record.fields and bool(record.cls.model_fields[key].exclude)


def _comes_back(model: Any, key: str) -> bool:
    """Whether a field that is not stored gets its value again, from its default or from the model's code."""
    try:
        restored = vars(from_fields(type(model), fields_of(model)))[key]
    except Exception:  # A validator can raise anything. A start then builds the model without it.
        field = type(model).model_fields[key]
        restored = field.get_default(call_default_factory=True, validated_data=vars(model))
    return _is_equal(restored, vars(model)[key])


def _has_moved(key: str, before: dict[Any, Any], after: dict[Any, Any], loaded: Any) -> bool:
    """Whether a validator has put the value of an unknown field into a field that is not stored."""
    given = getattr(loaded, "__pydantic_fields_set__", after)
    wanted = {each for _, each in sketch(before[key])}
    heirs = (after[name] for name in after if name not in before and name in given)
    return any(wanted <= {each for _, each in sketch(heir)} for heir in heirs)


def _is_equal(stored: Any, again: Any) -> bool:
    try:
        return bool(stored == again)
    except RecursionError:  # The search compares the values inside them.
        return False


def _is_shorter(stored: Any, again: Any) -> bool:
    return type(stored) in (list, dict) and type(again) is type(stored) and len(again) < len(stored)


def _is_shuffled(stored: Any, again: Any) -> bool:
    if len(stored) != len(again):
        return False
    if ATOMS.issuperset(map(type, chain(stored, again))) and len(distinct := set(stored)) == len(stored):
        return distinct == set(again)
    try:
        return Counter(map(repr, stored)) == Counter(map(repr, again))
    except RecursionError:
        return False


def _cause_of(stored: Any, loaded: Any) -> Cause:
    """Tell the conversions of a scalar that a type makes by itself from all other changes."""
    if (number := number_in(stored)) is None:
        return Cause.CHANGED
    if isinstance(loaded, TIMES):
        return Cause.REINTERPRETED
    if type(stored) is str and type(loaded) in NUMBERS and number == number_in(loaded):
        if _PADDED_NUMBER.match(stored):
            return Cause.REINTERPRETED
        # A `Decimal` keeps its trailing zeros, unless a validator changes them.
        return Cause.TRIMMED if type(loaded) in (int, float) or str(number) == str(loaded) else Cause.CHANGED
    return Cause.ROUNDED if type(loaded) is float and float(number) == loaded else Cause.CHANGED
