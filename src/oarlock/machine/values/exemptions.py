"""Recognizes the values that the gate leaves to msgspec's own conversions, although they may not be exact.

An example is a tuple in the place of a list. These rules must not change: they decide which calls have
details, and what a battery accepts in a logged command.
"""

import enum
import typing
from collections import Counter, defaultdict
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from oarlock.machine.encoding.atoms import FLOAT_INTEGER_MAX
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.renames import has_renames
from oarlock.machine.encoding.round_trip import is_plain
from oarlock.machine.encoding.rows import plain_class
from oarlock.machine.encoding.type_tree import Kind, Tree

Test = Callable[[Any], bool]
_SCALARS = (type(None), bool, int, str, bytes)
_LOSSLESS = (Decimal, UUID, date, timedelta, bytearray)
_DICTIONARIES = (dict, Counter, defaultdict)
"""The dictionaries whose order msgspec gets right. It ignores `move_to_end` of an `OrderedDict`."""


def exemption_test(tree: Tree, *, trusts_unions: bool = False) -> Test | None:
    """Return a function that recognizes the values of a type that need neither a tag nor a comparison.

    Return None if no value needs them. That is so for scalars, and for lists, tuples and sets of them:
    whatever decodes as such a type is the value itself, or a listed conversion.

    Args:
        trusts_unions: Whether the alternatives of a union with `Any` count, although msgspec ignores them.
    """
    return _never if tree.native is None or has_renames(tree) else _test(tree, {}, trusts_unions)


def _never(value: Any) -> bool:
    return False


def _test(tree: Tree, records: dict[Tree, Test], trusts_unions: bool) -> Test | None:
    if tree.kind is Kind.LEAF:
        return _leaf_test(tree)
    if tree.kind is Kind.UNTYPED or (tree.is_union_with_any and not trusts_unions):
        return is_plain
    if tree.kind is Kind.RECORD:
        return records.get(tree) or _record_test(tree, records, trusts_unions)
    if tree.cls is FrozenDict:
        return _never
    tests = [_test(each, records, trusts_unions) for each in tree.inner]
    if not any(tests) and tree.kind is not Kind.PAIRS:
        return None
    if tree.kind is Kind.CHOICE:
        return _choice_test(tree, tests)
    return _container_test(tree, tests)


def _leaf_test(tree: Tree) -> Test | None:
    cls = tree.cls
    if cls in _SCALARS or typing.get_origin(tree.annotation) is typing.Literal:
        return None
    if cls is float:
        return lambda value: type(value) is float or (type(value) is int and abs(value) <= FLOAT_INTEGER_MAX)
    if cls in (datetime, time):
        return lambda value: type(value) is cls and (value.tzinfo is None or value.tzinfo is UTC)
    if cls in _LOSSLESS or isinstance(cls, enum.EnumType):
        return lambda value: type(value) is cls
    return _never


def _choice_test(tree: Tree, tests: list[Test | None]) -> Test:
    free = {each.cls for each, test in zip(tree.inner, tests, strict=True) if test is None}
    others = [test for test in tests if test is not None]
    if len(others) == 1:
        [only] = others
        return lambda value: type(value) in free or only(value)
    return lambda value: type(value) in free or any(test(value) for test in others)


def _container_test(tree: Tree, tests: list[Test | None]) -> Test:
    cls = tree.cls
    if tree.kind is Kind.ITEMS:
        alike = (list, tuple) if cls in (list, tuple) else (cls,)
        item = typing.cast(Test, tests[0])
        return lambda value: plain_class(type(value)) in alike and all(map(item, value))
    if tree.kind is Kind.PLACES:
        places = [(place, test) for place, test in enumerate(tests) if test]
        return lambda value: (
            plain_class(type(value)) is tuple
            and len(value) == len(tests)
            and all(test(value[n]) for n, test in places)
        )
    key, item_or_none = tests
    return lambda value: (
        type(value) in _DICTIONARIES
        and (key is None or all(map(key, value)))
        and (item_or_none is None or all(map(item_or_none, value.values())))
    )


def _record_test(tree: Tree, records: dict[Tree, Test], trusts_unions: bool) -> Test:
    record, cls = tree.record, tree.cls
    if record.has_code or (record.style is Style.ATTRS and any(name[0] == "_" for name in record.names)):
        return _never
    tests: list[tuple[str, Test]] = []
    names, has_dict = record.names, bool(cls.__dictoffset__)

    def is_exempt_dict(value: Any) -> bool:
        if type(value) is not dict or not value.keys() <= names:
            return False
        return all(test(value[name]) for name, test in tests if name in value)

    def is_exempt_object(value: Any) -> bool:
        if type(value) is not cls or (has_dict and not names.issuperset(value.__dict__)):
            return False
        for name, test in tests:  # noqa: SIM110 (A generator would double the time.)
            if not test(getattr(value, name, _never)):
                return False
        return True

    # The test is registered first, because the class may be recursive.
    records[tree] = is_exempt_dict if record.style is Style.TYPED_DICT else is_exempt_object
    tests += [
        (name, test) for name, inner in tree.fields.values() if (test := _test(inner, records, trusts_unions))
    ]
    return records[tree]
