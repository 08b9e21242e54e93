"""Finds the attributes for which `__init__` visibly uses randomness or the clock.

Such a value, like a salt or a start time, would differ after each restart. So it is state, although no
command changes it. In doubt, a value counts as drawn.
"""

from collections.abc import Iterator
from types import FunctionType
from typing import Any

from oarlock.machine.analysis.contents import Program
from oarlock.machine.analysis.reach import Reach, default_factories
from oarlock.machine.analysis.source_names import FUNCTIONS, MODULES
from oarlock.machine.analysis.uses import CONSTRUCTORS, assignments_in, called_as, codes_in


def drawn_attributes(cls: type) -> set[str]:
    """Return the attributes and other names in a class's constructors that use randomness or the clock."""
    constructors = [vars(base)[name] for base in cls.__mro__ for name in CONSTRUCTORS if name in vars(base)]
    factories = dict(default_factories(cls))
    functions = Reach(Program([cls]), [cls, *constructors, *factories.values()]).functions
    drawn, size = {*MODULES, *FUNCTIONS}, 0
    for function in functions:  # as after `from random import choice`
        drawn.update(name for name in _names_of(function) if _is_source(function.__globals__.get(name)))
    while size < (size := len(drawn)):
        for function in functions:
            drawn.update([*_drawn_by(function, drawn)])
    return drawn | {name for name, each in factories.items() if _is_source(each) or _name(each) in drawn}


def _name(function: Any) -> str:
    return str(getattr(function, "__name__", ""))


def _is_source(value: Any) -> bool:
    """Whether a module, a class or a function of a library gives random values or the time."""
    if type(value).__module__ != "builtins":  # any other object may be a proxy
        return False
    modules = (getattr(value, "__module__", None), type(getattr(value, "__self__", None)).__module__)
    return _name(value) in MODULES | FUNCTIONS or not MODULES.isdisjoint(modules)


def _names_of(function: FunctionType) -> set[str]:
    return {name for code in codes_in(function.__code__) for name in code.co_names}


def _drawn_by(function: FunctionType, drawn: set[str]) -> Iterator[str]:
    """Yield the name by which a function is called, if it draws, and the attributes that this affects."""
    if drawn.isdisjoint(_names_of(function)):
        return
    yield called_as(function)
    variables: set[str] = set()
    for names, attributes in assignments_in(function.__code__):
        if names & (drawn | variables):
            # A statement such as `random.shuffle(self.deck)` changes what it only loads.
            variables |= names - {*function.__code__.co_varnames[:1]}
            yield from attributes
