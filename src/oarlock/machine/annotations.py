"""Reads annotations of which some cannot be evaluated, because only type checkers import their types."""

from __future__ import annotations

import inspect
import re
import typing
from annotationlib import Format, get_annotations
from collections.abc import Callable
from functools import lru_cache
from typing import Any

TYPE_CHECKING_ADVICE = (
    "annotations are evaluated at run time, so import their types outside `if TYPE_CHECKING`"
)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, but an undefined name in an annotation is no error."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def attribute_hints(cls: type) -> dict[str, Any]:
    """Return the type of each attribute that a class annotates, or the exception of evaluating it."""
    try:
        return typing.get_type_hints(cls, include_extras=True)
    except Exception:
        return {
            name: _evaluate(annotation, base)
            for base in reversed(cls.__mro__)
            for name, annotation in get_annotations(base, format=Format.FORWARDREF).items()
        }


def _evaluate(annotation: Any, owner: type) -> Any:
    if re.match(r"(\w+\.)?ClassVar\b", str(annotation)):
        return typing.ClassVar
    holder = type(owner.__name__, (), {"__annotations__": {"value": annotation}})
    variables = {each.__name__: each for each in owner.__type_params__}
    names = {**vars(owner), **getattr(inspect.getmodule(owner), "__dict__", {}), **variables}
    try:
        return typing.get_type_hints(holder, names, {}, include_extras=True)["value"]
    except Exception as error:
        return error


@lru_cache(maxsize=4096)
def _annotated_names(cls: Any) -> frozenset[str]:
    hints = attribute_hints(cls).items()
    return frozenset(name for name, hint in hints if (typing.get_origin(hint) or hint) is not typing.ClassVar)


annotated_names: Callable[[Any], frozenset[str]] = _annotated_names
"""Returns the attributes of its instances that a class annotates."""
