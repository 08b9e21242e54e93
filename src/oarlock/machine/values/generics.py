"""Resolves type variables in generic state machines: in ``Dict[str, int]()``, values are integers."""

import typing
from collections.abc import Callable
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine.annotations import TYPE_CHECKING_ADVICE, expanded, substituted
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.type_variables import bindings_of


class GenericMachine:
    """Base class of generic state machines that validate values against their type arguments.

    For example, ``Dict[str, int]()`` only accepts integers as values. Without this base class, a generic
    state machine would accept any plain data.
    """


def hints_of(function: Callable[..., Any], machine: object) -> dict[str, Any]:
    """Return the annotations of a method as types, without aliases.

    Args:
        machine: The state machine. The type arguments of a `GenericMachine` are substituted into the
            annotations.

    Raises:
        UsageError: An annotation cannot be evaluated.
    """
    plain, name = getattr(function, "__func__", function), getattr(function, "__name__", "")
    bases = type(machine).__mro__
    owner = next((each for each in bases if original_function(vars(each).get(name)) is plain), None)
    # An annotation that is text cannot see the parameters of `class Box[T]` by itself.
    parameters = {each.__name__: each for each in getattr(owner, "__type_params__", ())}
    is_generic = owner is not None and isinstance(machine, GenericMachine)
    bindings = type_arguments(machine).get(typing.cast(type, owner), {}) if is_generic else {}
    try:
        hints = typing.get_type_hints(function, localns=parameters or None, include_extras=True)
        return {key: expanded(substituted(hint, bindings)) for key, hint in hints.items()}
    except NameError as error:
        raise UsageError(f"{function.__qualname__}: {error}: {TYPE_CHECKING_ADVICE}") from None
    except TypeError as error:
        raise UsageError(f"{function.__qualname__}: an annotation is not valid: {error}") from None


def type_arguments(machine: object) -> dict[type, dict[Any, Any]]:
    """Return the type variable bindings of the machine's class and its base classes."""
    return bindings_of(getattr(machine, "__orig_class__", type(machine)))
