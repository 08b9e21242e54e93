"""Reads annotations, and expands their `type` aliases.

An alias remains if it refers to itself, and in an attribute whose type has a container such as a `deque`
(`_attribute_hint`). So a walk over an annotation uses `parts_of` or `expanded`, or follows `value_of`.

Some annotations cannot be evaluated, because only type checkers import their types.
"""

import inspect
import operator
import re
import typing
from annotationlib import Format, get_annotations
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from types import GenericAlias
from typing import Any, Literal, NamedTuple, NewType, TypeVar, TypeVarTuple, Union, get_args, get_origin

TYPE_CHECKING_ADVICE = (
    "annotations are evaluated at run time, so import their types outside `if TYPE_CHECKING`"
)
_MARKED = (deque, Counter, OrderedDict, defaultdict)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, but an undefined name in an annotation is no error."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def type_hints(annotated: Any) -> dict[str, Any]:
    """Return the expanded annotations of a class or a function. Raises `NameError` or `TypeError`."""
    hints = typing.get_type_hints(annotated, include_extras=True)
    return {name: expanded(hint) for name, hint in hints.items()}


def attribute_hints(cls: type) -> dict[str, Any]:
    """Return the expanded type of each annotated attribute of a class, or the exception of evaluating it."""
    try:
        hints = typing.get_type_hints(cls, include_extras=True)
        return {name: _attribute_hint(hint) for name, hint in hints.items()}
    except Exception:
        return {
            name: _evaluate(annotation, base)
            for base in reversed(cls.__mro__)
            for name, annotation in get_annotations(base, format=Format.FORWARDREF).items()
        }


def _attribute_hint(hint: Any) -> Any:  # compat-data: 0.11
    """Expand an annotation, unless it has a container that would then be stored in another way.

    A snapshot describes a `deque` in an attribute's annotation as a list, and marks each value that is a
    `deque`. Behind an alias, the type is kept and the values have no mark, so they would load as lists.
    """
    plain = expanded(hint)
    has_container = any((get_origin(each) or each) in _MARKED for each in parts_of(plain))
    return hint if has_container else plain


def _evaluate(annotation: Any, owner: type) -> Any:
    if re.match(r"(\w+\.)?ClassVar\b", str(annotation)):
        return typing.ClassVar
    holder = type(owner.__name__, (), {"__annotations__": {"value": annotation}})
    variables = {each.__name__: each for each in owner.__type_params__}
    names = {**vars(owner), **getattr(inspect.getmodule(owner), "__dict__", {}), **variables}
    try:
        return _attribute_hint(typing.get_type_hints(holder, names, {}, include_extras=True)["value"])
    except Exception as error:
        return error


@lru_cache(maxsize=4096)
def _annotated_names(cls: Any) -> frozenset[str]:
    hints = attribute_hints(cls).items()
    return frozenset(name for name, hint in hints if (get_origin(hint) or hint) is not typing.ClassVar)


annotated_names: Callable[[Any], frozenset[str]] = _annotated_names
"""Returns the attributes of its instances that a class annotates."""


# ---- Aliases


class Swap(NamedTuple):
    """An alias with its type arguments, and two readings of it."""

    written: Any
    meant: Any
    former: Any
    """What msgspec makes of it, as Oarlock 0.11 did."""


swapped: dict[str, Swap] = {}  # compat-data: 0.11
"""The uses of aliases in this program that Oarlock 0.11 took for other types, and so stored as those."""


def expanded(hint: Any, *, for_pydantic: bool = False) -> Any:
    """Return an annotation as it would be written without `type` aliases, `NewType` and `ReadOnly`.

    An annotation that has none of them is returned itself. An alias that refers to itself has no such form,
    and stays: `parts_of` looks into it. The fields of a class are not a part of the annotation that names it.

    Args:
        for_pydantic: Whether Pydantic decodes the values. It reads aliases correctly, so none is `swapped`.

    Raises:
        NameError: An alias names something that is not defined.
        TypeError: The type arguments of an alias do not match its parameters.
    """
    return _expanded(hint, value_of if for_pydantic else partial(_noted_value_of, swapped))


def swaps_in(hint: Any) -> list[Swap]:  # compat-data: 0.11
    """Return what one annotation adds to `swapped`."""
    found: dict[str, Swap] = {}
    _expanded(hint, partial(_noted_value_of, found))
    return [*found.values()]


def _expanded(hint: Any, read: Callable[[Any], Any]) -> Any:
    if isinstance(hint, NewType):
        return _expanded(hint.__supertype__, read)
    if getattr(get_origin(hint), "_name", "") == "ReadOnly":  # It may come from `typing_extensions`.
        return _expanded(get_args(hint)[0], read)
    if (alias := alias_of(hint)) is not None:
        return hint if _is_recursive(alias) else _expanded(read(hint), read)
    if isinstance(hint, TypeVar):
        with suppress(NameError):  # Only type checkers may know the bound.
            if _names_alias(hint.__bound__):
                return _expanded(substituted(hint.__bound__, {hint: Any}), read)
    return with_arguments(hint, [_expanded(each, read) for each in arguments_of(hint)])


def _names_alias(hint: Any) -> bool:
    return alias_of(hint) is not None or any(map(_names_alias, arguments_of(hint)))


def is_misread(hint: Any) -> bool:
    """Whether msgspec would take an annotation for another type, or reject one of its aliases."""
    if alias_of(hint) is not None and _is_recursive(alias_of(hint)):
        return bool(_value_in_msgspec(hint) != value_of(hint))
    try:
        return bool(_expanded(hint, _value_in_msgspec) != _expanded(hint, value_of))
    except TypeError:
        return True


def _value_in_msgspec(hint: Any) -> Any:
    """Like `value_of`, but without defaults, and with the parameters in the order in which they are used."""
    alias = alias_of(hint)
    return alias.__value__ if hint is alias else alias.__value__[get_args(hint)]


def _noted_value_of(found: dict[str, Swap], hint: Any) -> Any:  # compat-data: 0.11
    value = value_of(hint)
    with suppress(TypeError):  # That release has refused the alias, so it has stored nothing.
        if alias_of(hint).__type_params__ and _value_in_msgspec(hint) != value:
            meant, former = _expanded(hint, value_of), _expanded(hint, _value_in_msgspec)
            # Without arguments, it took any plain data, and a value of these types is just that.
            given = _bindings(hint, None).values() if hint is alias_of(hint) else [None]
            if meant != former and any(each not in (bool, int, str, bytes) for each in given):
                found[f"{meant} {former}"] = Swap(hint, meant, former)
    return value


def parts_of(hint: Any) -> Iterator[Any]:
    """Yield an annotation and all that is inside it, such as type arguments and the items of `Annotated`.

    Aliases are expanded, also those that refer to themselves. One that cannot be evaluated is left out.
    """
    left, seen = [hint], set[Any]()
    while left:
        each = left.pop()
        with suppress(NameError, TypeError):
            each = _expanded(each, value_of)
        if (alias := alias_of(each)) is None:
            yield each
            left += [each.__supertype__] if isinstance(each, NewType) else get_args(each)
            continue
        left += get_args(each)
        if alias not in seen:
            seen.add(alias)
            with suppress(NameError, TypeError):
                left.append(value_of(alias))


def alias_of(hint: Any) -> Any:
    """Return the alias that an annotation names, with or without type arguments, or None."""
    alias = get_origin(hint) or hint
    return alias if type(alias).__name__ == "TypeAliasType" else None  # `typing_extensions` has its own.


def value_of(hint: Any) -> Any:
    """Return what an alias stands for, with its type arguments in the places of its parameters."""
    alias = alias_of(hint)
    given = None if hint is alias else get_args(hint)
    return substituted(_evaluated(alias), _bindings(alias, given))


def substituted(hint: Any, known: dict[Any, Any]) -> Any:
    """Substitute type variables in an annotation. Unbound ones are left in place, and match any value.

    Args:
        known: The type for each variable, or a tuple of types for a `TypeVarTuple`.
    """
    if isinstance(hint, TypeVar):
        return known.get(hint, hint)
    if isinstance(hint, type):  # Pydantic makes a class of `Page[T]`.
        generic = getattr(hint, "__pydantic_generic_metadata__", {})
        if generic.get("origin") is None or known.keys().isdisjoint(generic["parameters"]):
            return hint
        return typing.cast(Any, hint)[tuple(known.get(each, each) for each in generic["parameters"])]
    arguments: list[Any] = []
    for each in arguments_of(hint):
        variable = get_args(each)[0] if get_origin(each) is typing.Unpack else None
        is_spread = isinstance(variable, TypeVarTuple) and variable in known
        arguments += known[variable] if is_spread else [substituted(each, known)]
    return with_arguments(hint, arguments)


def arguments_of(hint: Any) -> tuple[Any, ...]:
    """Return the types directly inside an annotation, without the values of `Literal` and `Annotated`."""
    return () if get_origin(hint) in (None, Literal) else getattr(hint, "__args__", ())


def with_arguments(hint: Any, arguments: list[Any]) -> Any:
    """Return an annotation with other `arguments_of`, or itself if they are the same."""
    own, origin = arguments_of(hint), get_origin(hint)
    if len(own) == len(arguments) and all(map(operator.is_, own, arguments)):
        return hint
    if origin is Union:
        return typing.cast(Any, Union)[tuple(arguments)]
    if not isinstance(hint, GenericAlias):
        return hint.copy_with(tuple(arguments))  # The cache of `[]` confuses `int | str` with `str | int`.
    return GenericAlias(origin, tuple(arguments))


@lru_cache(maxsize=4096)
def _evaluated(alias: Any) -> Any:
    """Return the value of an alias, in which names in quotes are evaluated too."""
    holder = type(alias.__name__, (), {"__annotations__": {"value": alias.__value__}})
    names = getattr(inspect.getmodule(alias), "__dict__", {})
    variables = {each.__name__: each for each in alias.__type_params__}
    return typing.get_type_hints(holder, names, variables, include_extras=True)["value"]


def _bindings(alias: Any, arguments: tuple[Any, ...] | None) -> dict[Any, Any]:
    """Pair the parameters of an alias with its arguments, in the order of its declaration."""
    parameters = alias.__type_params__
    left = [type(None) if each is None else each for each in arguments or ()]
    known: dict[Any, Any] = {}
    for place, parameter in enumerate(parameters):
        if isinstance(parameter, TypeVarTuple):
            count = max(len(left) - len(parameters[place + 1 :]), 0)
            if arguments is not None:
                known[parameter], left = tuple(left[:count]), left[count:]
        elif left:
            known[parameter] = left.pop(0)
        elif parameter.has_default():
            default = parameter.__default__
            known[parameter] = type(None) if default is None else substituted(default, known)
        elif arguments is not None:
            raise TypeError(f"the alias {alias.__name__} needs a type argument for {parameter.__name__}")
    if left:
        raise TypeError(f"the alias {alias.__name__} has more type arguments than parameters")
    return known


@lru_cache(maxsize=4096)
def _is_recursive(alias: Any) -> bool:
    left, seen = [_evaluated(alias)], set[Any]()
    while left:
        left += arguments_of(hint := left.pop())
        if isinstance(hint, NewType):
            left.append(hint.__supertype__)
        elif (inner := alias_of(hint)) is not None and inner not in seen:
            seen.add(inner)
            left.append(_evaluated(inner))
    return alias in seen
