"""`ChangingVariables`: finds the queries that read a variable whose value a reader may not share.

The database is the only state. But a program may keep a cache or a setting in a global or a class attribute,
which works as long as one process runs all methods. In doubt, a query stays in the member.
"""

import sys
from collections.abc import Iterable
from inspect import getattr_static
from operator import is_
from typing import Any, NamedTuple

from oarlock.library.context.listeners import listeners_of_reads, listeners_on, registry
from oarlock.machine.analysis.contents import (
    Program,
    describe,
    is_collection,
    is_machine,
    is_mutable,
    items_of,
    walk,
)
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import Uses
from oarlock.machine.declare import kind_of
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.graph import OBJECT, layout

_VALUES_MAX = 1000
"""Up to this size, a variable is compared with its initial contents for each heavy query."""

_Contents = list[tuple[Any, list[Any]]]
"""Each mutable object in a value, with what it holds."""


class _Verdict(NamedTuple):
    """Why a query has to stay in the member, or else the variables that must not have changed."""

    obstacle: str
    watched: list[tuple[str, _Contents]]


class ChangingVariables:
    """Create it right after the split, when the variables still have the values that readers inherit."""

    def __init__(self, machine: object) -> None:
        self._machine, self._program = machine, Program(type(machine).__mro__)
        members = (original_function(getattr_static(type(machine), name)) for name in dir(type(machine)))
        self._methods = {each.__name__: each for each in members if kind_of(each)}
        self._verdicts: dict[str, _Verdict] = {}
        self._modules = 0
        self._uses: Uses
        self._initial: dict[int, tuple[Any, _Contents]] = {}
        """The values are kept, so that no other object can get their IDs."""
        self._failure = ""
        try:
            for _, value in self._data_of(self._reach_of_all()):
                if (contents := self._contents_of(value)) is not None:
                    self._initial[id(value)] = value, contents
        except Exception as error:  # Looking at an object can run any code of its class.
            self._failure = _unchecked(error)

    def obstacle_to(self, query: str) -> str:
        """Return why a reader may have another result for a query than the member, or ""."""
        if len(sys.modules) != self._modules:  # A method may have imported more of the program.
            self._verdicts.clear()
        try:
            verdict = self._verdicts.get(query) or self._verdicts.setdefault(query, self._judge(query))
        except Exception as error:
            return _unchecked(error)
        for name, contents in verdict.watched:
            if not all(_are_same(items_of(holder), items) for holder, items in contents):
                return _changing(name)
        return verdict.obstacle

    def _judge(self, query: str) -> _Verdict:
        if self._failure:
            return _Verdict(self._failure, [])
        if not self._verdicts:
            self._uses, self._modules = self._reach_of_all().uses(), len(sys.modules)
        reach, watched = self._reach([self._methods[query], *listeners_of_reads()]), []
        fields = {name for each in reach.code() for name in getattr_static(each, "__dataclass_fields__", ())}
        for name, value in self._data_of(reach):
            # An assignment to a record's field, or to a model's column, leaves the class as it is.
            is_field = name in fields or hasattr(type(value), "__set__")
            if name in self._uses.assigned_globals or (name in self._uses.assigned and not is_field):
                return _Verdict(_changing(name), [])
            if hasattr(type(value), "cache_clear") and self._uses.mentions(["cache_clear"]):
                return _Verdict(_changing(name), [])
            if id(value) in self._initial:
                watched.append((name, self._initial[id(value)][1]))
            elif self._contents_of(value) != [] and not self._uses.only_reads(name, value):
                return _Verdict(_changing(name), [])
        return _Verdict("", [each for each in watched if each[1]])

    def _reach_of_all(self) -> Reach:
        listeners = listeners_on({key[1] for key in registry().copy()})
        return self._reach([*self._methods.values(), *(each for _, each in listeners)])

    def _reach(self, functions: Iterable[Any]) -> Reach:
        return Reach(self._program, [type(self._machine), *functions], self._attributes().items())

    def _attributes(self) -> dict[str, Any]:
        return dict(getattr(self._machine, "__dict__", {}))

    def _data_of(self, reach: Reach) -> list[tuple[str, Any]]:
        uses = reach.uses()
        return [*reach.data, *(each for each in self._attributes().items() if uses.mentions([each[0]]))]

    def _contents_of(self, value: Any) -> _Contents | None:
        """Return None if a comparison would take long, or prove nothing."""
        contents, size = [], 0
        for holder in walk([value], lambda each: items_of(each) if self._is_data(each) else []):
            if self._is_data(holder) and is_mutable(holder):
                contents.append((holder, items := items_of(holder)))
                size += len(items)
                # An empty container may be a cache, which readers fill while the member clears its own.
                if size > _VALUES_MAX or (not items and is_collection(holder)):
                    return None
        return contents

    def _is_data(self, value: Any) -> bool:
        """Whether a value is the program's own, unlike a library's session, client or logger."""
        cls = type(value)
        if is_machine(value) or issubclass(cls, type):
            return False
        if layout(cls).kind is not OBJECT or self._program.has(cls.__module__):
            return True
        return is_collection(value) and not hasattr(cls, "__getattr__")  # A proxy has a length, too.


def _are_same(these: list[Any], those: list[Any]) -> bool:
    return len(these) == len(those) and all(map(is_, these, those))


def _changing(name: str) -> str:
    return f"it uses {name}, which may change in the member: keep that in a table, or make it immutable"


def _unchecked(error: Exception) -> str:
    return f"the variables that it uses cannot be checked ({describe(error)})"
