"""`sets_before_reading`: finds out whether a query gives a context variable its value itself.

That is how a value reaches a query in another process, so such a query must not be refused. But a query that
only sets the variable for one of its statements, or only under a condition, still depends on its caller.
"""

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from oarlock.machine.analysis.uses import codes_in
from oarlock.machine.instructions import Bypass, Mention, Place, bypass_of, mentions_in

_RUNS_STATEMENTS = frozenset(["execute", "exec", "scalars", "scalar", "query", "get", "get_one", "refresh"])
"""The methods of a session that call the ORM's listeners."""
_END: Place = (sys.maxsize, 0)
_DEPTH_MAX = 50


class Names(NamedTuple):
    """The names by which some code gets to one variable."""

    direct: set[str]
    indirect: set[str]
    """Those of other objects that lead to it, such as its method `get`."""


class _Effect(NamedTuple):
    """What a call of a function does with the variable."""

    reads: bool = False
    """Whether it may read the value of its caller."""
    sets: bool = False
    provides: bool = False
    """Whether its caller has the new value afterwards, or inside its `with` block."""


class _Setting(NamedTuple):
    """The part of a function in which the variable has the value from one call."""

    start: Place
    until: Place
    bypass: Bypass

    def covers(self, place: Place) -> bool:
        return self.start < place <= self.until and place not in self.bypass.places


def sets_before_reading(
    query: Callable[..., Any], functions: list[FunctionType], names: Names, *, has_listener: bool
) -> bool:
    """Whether a query sets a variable, and only reads it while that setting lasts.

    Args:
        functions: The application's functions that the query reaches.
        has_listener: Whether a listener of the ORM reads the variable.
    """
    effects = _Effects(functions, names, has_listener)
    effect = effects.of_all(effects.behind(query))
    return effect.sets and not effect.reads


class _Effects:
    """Follows calls by their names, as `Reach` does."""

    def __init__(self, functions: list[FunctionType], names: Names, has_listener: bool) -> None:
        self._functions, self._names, self._has_listener = set(functions), names, has_listener
        self._by_name: dict[str, list[FunctionType]] = {}
        for each in functions:
            self._by_name.setdefault(each.__name__, []).append(each)
        self._known: dict[FunctionType, _Effect] = {}
        self._depth = 0

    def behind(self, value: Any) -> list[FunctionType]:
        """Return the application's functions that a call of a function or a class begins with."""
        if issubclass(type(value), type):
            found = [vars(base).get(name) for base in value.__mro__ for name in ("__init__", "__enter__")]
            return [each for each in found if type(each) is FunctionType and each in self._functions]
        for _ in range(_DEPTH_MAX):
            if type(value) is FunctionType and value in self._functions:
                return [value]
            if (value := inspect.getattr_static(value, "__wrapped__", None)) is None:
                break
        return []

    def of_all(self, functions: list[FunctionType]) -> _Effect:
        effects = [self._of(each) for each in functions]
        return _Effect(*map(any, zip(*effects, strict=True)))

    def _of(self, function: FunctionType) -> _Effect:
        if self._depth >= _DEPTH_MAX:
            return _Effect(reads=True)
        if function not in self._known:
            self._known[function] = _Effect()  # A recursive call adds nothing.
            self._depth += 1
            self._known[function] = self._analyze(function)
            self._depth -= 1
        return self._known[function]

    def _analyze(self, function: FunctionType) -> _Effect:
        reads: list[Place] = []
        settings: list[_Setting] = []
        sets = False
        for code in codes_in(function.__code__):
            mentions = mentions_in(code)
            resets = [each.place for each in mentions if self._is_call_of(each, "reset")]
            end = _END if code is function.__code__ or not mentions else max(each.place for each in mentions)
            for mention, effect in self._effects_in(function, mentions):
                sets |= effect.sets and not effect.provides
                reads += [mention.place] if effect.reads else []
                if effect.provides and mention.called_until:
                    until = min([end, *(each for each in resets if each > mention.place)])
                    sets |= not bypass_of(code, mention, with_handlers=False).hands_back
                    bypass = bypass_of(code, mention)
                    settings.append(_Setting(mention.called_until, mention.entered_until or until, bypass))
        # A conditional setting only counts with a read in sight: an operator or a library may read anywhere.
        sets |= any(each.covers(read) for each in settings for read in reads)
        lasts = _outlasts(function.__code__, settings)
        return _Effect(any(not any(each.covers(read) for each in settings) for read in reads), sets, lasts)

    def _effects_in(
        self, function: FunctionType, mentions: list[Mention]
    ) -> Iterator[tuple[Mention, _Effect]]:
        names, code = self._names, function.__code__
        parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        for before, mention in zip([None, *mentions], mentions, strict=False):
            is_attribute = before is not None and before.attribute == mention.name
            if before is not None and is_attribute and before.name in names.direct:
                is_set = mention.name == "set"
                yield mention, _Effect(not is_set and mention.name != "reset", is_set, is_set)
            elif mention.name in parameters and not is_attribute:
                continue  # A parameter may have the name of the variable.
            elif mention.name in names.direct:
                yield mention, _Effect(reads=not mention.attribute)
            elif mention.name in names.indirect or self._runs_statement(before, mention):
                yield mention, _Effect(reads=True)
            else:
                yield mention, self.of_all(self._callees(function, mention, is_attribute))

    def _runs_statement(self, before: Mention | None, mention: Mention) -> bool:
        is_plain_sql = before is not None and before.name == "db" and before.attribute == "execute"
        return self._has_listener and mention.name in _RUNS_STATEMENTS and not is_plain_sql

    def _is_call_of(self, mention: Mention, method: str) -> bool:
        return mention.name in self._names.direct and mention.attribute == method

    def _callees(self, function: FunctionType, mention: Mention, is_attribute: bool) -> list[FunctionType]:
        value = None if is_attribute else function.__globals__.get(mention.name)
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # It is not assigned yet.
                value = cell.cell_contents if name == mention.name and not is_attribute else value
        if value is None:
            return self._by_name.get(mention.name, [])
        return [] if mention.attribute else self.behind(value)


def _outlasts(code: CodeType, settings: list[_Setting]) -> bool:
    """Whether a function surely leaves the variable set for its caller."""
    certain = [each for each in settings if not each.bypass.hands_back]
    return any(each.until == _END or _is_generator(code) for each in certain)


def _is_generator(code: CodeType) -> bool:
    return bool(code.co_flags & inspect.CO_GENERATOR)
