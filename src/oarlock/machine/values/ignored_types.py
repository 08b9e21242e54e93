"""Refuses a class that names a type where Oarlock reads `Any`, if the values of that type are no plain data.

There are two such places: a type argument of the application's state machine, and the `extra_items` of a
`TypedDict`. Decoding by these types would change what logged commands do. So `Store[int]` works, because an
integer needs no annotation, and `Store[Item]` is refused before its first call fails.
"""

import enum
import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, TypeVar
from uuid import UUID

import msgspec

from oarlock.errors import UsageError
from oarlock.machine.annotations import parts_of, substituted
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.type_tree import Kind, Tree, tree_of
from oarlock.machine.encoding.type_variables import bindings_of
from oarlock.machine.values.calls import MethodSignature
from oarlock.machine.values.generics import GenericMachine, type_arguments

_ONLY_IN_RESULTS = (Decimal, UUID, date, time, timedelta, tuple, set, frozenset, bytearray)
"""What only a result keeps under `Any`. A `datetime` is missing, because one in UTC is plain data."""


def check_method(machine: object, spec: MethodSignature) -> None:
    """Raise `UsageError` if a parameter or the result of a method would not keep its type."""
    owner, result = _owner(machine, spec.name, vars), spec.results.gate.codec.tree.annotation
    for name, hint in zip(spec.names, spec.annotations, strict=True):
        _check(machine, owner, hint, f"the parameter {name} of {spec.qualname}")
    _check(machine, owner, result, f"the result of {spec.qualname}", is_result=True)


def check_attribute(machine: object, name: str, hint: Any) -> None:
    """Raise `UsageError` if a snapshot would not keep the type of an attribute."""
    owner = _owner(machine, name, partial(get_annotations, format=Format.FORWARDREF))
    _check(machine, owner, hint, f"the attribute {name}")


def _owner(machine: object, name: str, names_of: Callable[[type], Container[str]]) -> type:
    return next((each for each in type(machine).__mro__ if name in names_of(each)), type(machine))


def _check(machine: object, owner: type, hint: Any, place: str, *, is_result: bool = False) -> None:
    tree = tree_of(hint)
    found = [*_extra_items(tree)]
    if not isinstance(machine, GenericMachine) and any(map(_is_open, tree.walk())):
        found += _type_arguments(machine, owner, hint)
    for ignored, what, way_out in found:
        if lost := _lost_class(ignored, is_result):
            raise UsageError(
                f"{type(machine).__qualname__}: {place} cannot hold a value of the type {lost.__name__}, "
                f"because Oarlock reads {what} as Any: {way_out}. If the values are plain data, write Any "
                f"in place of {_name(ignored)}"
            )


def _type_arguments(machine: object, owner: type, hint: Any) -> Iterator[tuple[Any, str, str]]:
    """Yield the type that each variable in an annotation stands for, its description, and the way out."""
    used, bindings = [*parts_of(hint)], type_arguments(machine).get(owner, {})
    for variable in getattr(owner, "__parameters__", ()):
        if isinstance(variable, TypeVar) and variable in used and _is_open(tree_of(variable)):
            given, name = _with_defaults(bindings.get(variable, variable)), variable.__name__
            way_out = (
                f"write {_name(given)} in place of {name}, or make it the bound, as in "
                f"`class {owner.__name__}[{name}: {_name(given)}]`"
            )
            yield given, f"the type parameter {name} of {owner.__name__}", way_out


def _with_defaults(hint: Any) -> Any:
    variables = [each for each in parts_of(hint) if isinstance(each, TypeVar) and each.has_default()]
    return substituted(hint, {each: each.__default__ for each in variables})


def _is_open(tree: Tree) -> bool:
    """Whether a type does not tell the class of a value. No tag can name a subclass of a library's base."""
    is_base = tree.cls is msgspec.Struct or (tree.is_model and tree.cls.__module__.startswith("pydantic."))
    return is_base or tree.kind is Kind.UNTYPED


def _extra_items(tree: Tree) -> Iterator[tuple[Any, str, str]]:
    """Like `_type_arguments`, for each `TypedDict` outside a model. Pydantic knows `extra_items`."""
    for each in filter(_is_typed_dict, tree.walk(into_models=False)):
        for base, bindings in bindings_of(each.annotation).items():
            extra = substituted(getattr(base, "__extra_items__", None), bindings)
            way_out = f"move those items into a field of the type dict[str, {_name(extra)}]"
            yield extra, f"the extra_items of {base.__name__}", way_out
            if getattr(base, "__closed__", False) or isinstance(extra, type):  # It narrows its bases.
                break


def _lost_class(hint: Any, is_result: bool) -> Any:
    """Return a class in a type whose instances do not survive under `Any`, or None."""
    with suppress(TypeError, NameError):  # Only type checkers may know the type.
        for each in tree_of(hint).walk():
            is_object = each.kind is Kind.RECORD and not _is_typed_dict(each)
            needs_annotation = each.cls in _ONLY_IN_RESULTS and not is_result
            if is_object or needs_annotation or isinstance(each.cls, enum.EnumType):
                return each.cls
    return None


def _is_typed_dict(tree: Tree) -> bool:
    return tree.kind is Kind.RECORD and tree.record.style is Style.TYPED_DICT


def _name(hint: Any) -> str:
    return hint.__name__ if isinstance(hint, type) else inspect.formatannotation(hint)
