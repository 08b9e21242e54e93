"""Looks into the statements and session factories of SQLAlchemy that the application has."""

import sys
from contextlib import suppress
from typing import Any

from oarlock.library.context.holders import globals_of_program
from oarlock.library.context.listeners import ids_of_own_engines
from oarlock.machine.analysis.contents import Program

_ELEMENTS = "sqlalchemy.sql.elements"


def code_in(value: Any) -> list[Any]:
    """Return the classes and functions that SQLAlchemy calls when a query uses an object."""
    if (maker := _maker_of(value)) is not None:
        return [*maker.class_.__mro__, maker.class_.get_bind, maker.kw.get("query_cls")]
    if _is_a(value, _ELEMENTS, "ClauseElement"):
        with suppress(Exception):  # The application can define elements of its own.
            inside = sys.modules["sqlalchemy.sql.visitors"].iterate(value)
            return [each.callable for each in inside if _is_a(each, _ELEMENTS, "BindParameter")]
    return []


def makers_of_other_databases(program: Program, used: list[Any]) -> set[int]:
    """Return the IDs of the global session factories that are bound to the engine of no state machine.

    Args:
        used: The values that a query names. It may give such a factory another engine.
    """
    spared, engines = {id(_maker_of(each)) for each in used}, ids_of_own_engines()
    return {
        id(each)
        for each in globals_of_program(program)
        if (maker := _maker_of(each)) is not None
        and id(maker) not in spared
        and (bind := maker.kw.get("bind")) is not None
        and id(bind) not in engines
    }


def _maker_of(value: Any) -> Any:
    """Return the `sessionmaker` that a value is or wraps, or None."""
    if _is_a(value, "sqlalchemy.orm.scoping", "scoped_session"):
        value = value.session_factory
    return value if _is_a(value, "sqlalchemy.orm.session", "sessionmaker") else None


def _is_a(value: Any, module: str, name: str) -> bool:
    """Like `isinstance`, without importing the class or waking a proxy."""
    return issubclass(type(value), getattr(sys.modules.get(module), name, ()))
