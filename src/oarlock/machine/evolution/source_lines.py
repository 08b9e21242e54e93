"""Finds how the application has written a default, so that a suggested line can keep it."""

import ast
import inspect
import textwrap
from typing import Any


def default_of_field(cls: type, name: str) -> str:
    """Return the end of the line that annotates a field or an attribute, such as " = None", or ""."""
    for base in cls.__mro__:
        for each in getattr(_definition(base), "body", ()):
            if isinstance(each, ast.AnnAssign) and ast.unparse(each.target) == name:
                return _assigned(each.value)
    return ""


def default_of_parameter(function: Any, name: str) -> str:
    """Return what follows the annotation of a parameter, such as " = 1", or ""."""
    if not isinstance(definition := _definition(function), ast.FunctionDef):
        return ""
    given = definition.args
    positional = reversed([*given.posonlyargs, *given.args])
    pairs = [*zip(positional, reversed(given.defaults), strict=False)]
    defaults = [*pairs, *zip(given.kwonlyargs, given.kw_defaults, strict=True)]
    return next((_assigned(value) for each, value in defaults if each.arg == name), "")


def _assigned(value: ast.expr | None) -> str:
    return "" if value is None else f" = {ast.unparse(value)}"


def _definition(owner: Any) -> ast.stmt | None:
    try:
        return ast.parse(textwrap.dedent(inspect.getsource(owner))).body[0]
    except OSError, TypeError, SyntaxError, IndexError:  # It has no source, as in an interactive session.
        return None
