"""Resolves type variables in generic state machines: in ``Dict[str, int]()``, values are integers."""

from __future__ import annotations

import typing
from collections.abc import Callable
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine.direct_calls import original_function


class GenericMachine:
    """Base class of generic state machines that validate values against their type arguments.

    For example, ``Dict[str, int]()`` only accepts integers as values. Without this base class, a generic
    state machine would accept any plain data.
    """


def hints_of(function: Callable[..., Any], machine: object) -> dict[str, Any]:
    """Return the annotations of a method as types.

    Args:
        machine: The state machine. The type arguments of a `GenericMachine` are substituted into the
            annotations.

    Raises:
        UsageError: An annotation cannot be evaluated.
    """
    try:
        hints = typing.get_type_hints(function, include_extras=True)
    except NameError as error:
        raise UsageError(
            f"{function.__qualname__}: {error}: annotations are evaluated at run time, so import their "
            "types outside `if TYPE_CHECKING`"
        ) from None
    if not isinstance(machine, GenericMachine):
        return hints
    plain = getattr(function, "__func__", function)
    found = type_arguments(machine)
    for base in type(machine).__mro__:
        if original_function(base.__dict__.get(plain.__name__)) is plain:
            return {name: _replace(hint, found.get(base, {})) for name, hint in hints.items()}
    return hints


def type_arguments(machine: object) -> dict[type, dict[Any, Any]]:
    """Return the type variable bindings of the machine's class and its base classes."""
    found: dict[type, dict[Any, Any]] = {}

    def visit(hint: Any, outer: dict[Any, Any]) -> None:
        kind = typing.get_origin(hint) or hint
        if not isinstance(kind, type) or kind in found:
            return
        given = (_replace(each, outer) for each in typing.get_args(hint))
        found[kind] = dict(zip(getattr(kind, "__parameters__", ()), given, strict=False))
        for base in kind.__dict__.get("__orig_bases__", kind.__bases__):
            visit(base, found[kind])

    visit(getattr(machine, "__orig_class__", type(machine)), {})
    return found


def _replace(hint: Any, known: dict[Any, Any]) -> Any:
    """Substitute type variables in an annotation.

    Unbound type variables are left in place, and match any value.
    """
    if isinstance(hint, typing.TypeVar):
        return known.get(hint, hint)
    variables = getattr(hint, "__parameters__", ())
    if not variables or typing.get_origin(hint) is None:
        return hint
    return hint[tuple(known.get(each, each) for each in variables)]
