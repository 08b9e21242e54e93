"""`OutsideState`: finds what commands depend on, although a derived snapshot would not hold it."""

import enum
import gc
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, lru_cache, partial
from inspect import getattr_static
from itertools import count, islice
from typing import Any

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import (
    Program,
    all_attributes,
    describe,
    facilities_in,
    is_collection,
    is_immutable,
    is_machine,
    is_self_contained,
    items_of,
    outside_machines,
    owner_of,
    walk,
)
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import Uses, codes_in, names_in
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.encoding.facilities import LAZY_SETTINGS, facility_of
from oarlock.machine.encoding.graph import OBJECT, Checksums, caches_of, layout
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.snapshots.advice import declare_cache
from oarlock.machine.snapshots.census import weight
from oarlock.machine.snapshots.derived import DerivedPair
from oarlock.machine.snapshots.settings import methods_of, reads_metrics

_VALUES_MAX = 10_000
"""Up to this size, the objects of a global are walked. A larger one is only encoded."""
_HELPER_VALUES_MAX = 1000
"""Up to this size, an attribute is searched for code before each snapshot, which blocks the event loop."""
_CACHED_FUNCTION: Any = type(cache(len))
_STREAMS = ("_io", "_queue", "queue", "sqlite3")
"""The modules whose objects give a command back what earlier ones have put in, and cannot be compared."""


class OutsideState:
    """Notices state in the globals and class attributes that commands use, such as a counter of IDs.

    A replay of the whole log rebuilds such state, but a derived snapshot would lose it. The same goes for
    the identity of a *sentinel*: an object outside the state, to which the state refers, and which commands
    could tell from its copy.

    Attributes:
        problem: Why `check` has last objected to a snapshot, or "".
    """

    def __init__(self, adapter: MachineAdapter) -> None:
        self._adapter, self.problem = adapter, ""
        self._changed = ""
        self._initial: dict[str, set[object]] | None = None
        backend = adapter.backend
        if not (isinstance(backend, ObjectBackend) and backend.is_derived and backend.methods.derived):
            return
        self._pair: DerivedPair = backend.methods.derived
        try:
            self._note_initial_state()
        except Exception as error:  # Looking at an object can run any code of its class.
            self.problem = self._unchecked("", describe(error))

    def _note_initial_state(self) -> None:
        adapter, backend = self._adapter, self._adapter.backend
        commands = adapter.commands.by_name.values()
        classes = [type(each) for each in (backend.machine, *adapter.parts)]
        classes += [*backend.classes(), *(cls for each in commands for cls in each.spec.classes)]
        self._program, self._caches = Program(classes), caches_of(type(backend.machine))
        helpers = {  # The subscribers of a cache are no part of a command.
            name: each
            for name, each in all_attributes(backend.machine).items()
            if name not in self._caches or is_self_contained(each, self._program)
        }
        self._helpers = {name: id(each) for name, each in helpers.items()}
        """A reference to these objects would keep the state that a snapshot has replaced."""
        methods = [*(each.method for each in commands), *(each for _, each in adapter.commands.upgrades)]
        self._roots = [*methods, *classes, *Reach(self._program, helpers.values()).code()]
        self._initial = self._describe(reach := self._reach())
        with suppress(Exception):  # This is only advice, which must not end the snapshots.
            self._warn_of_queried_outlets(reach, self._initial)

    def _warn_of_queried_outlets(self, reach: Reach, fingerprints: dict[str, set[object]]) -> None:
        """Warn if queries read what commands only write to. `check` allows that, since it may be a mirror."""
        adapter, uses = self._adapter, reach.uses()
        outlets = [
            (name, value)
            for name, value in reach.data
            if name in fingerprints and not uses.consults(name) and self._hides_changes(value)
        ]
        if not outlets:
            return
        machines = (adapter.backend.machine, *adapter.parts)
        queries = Reach(self._program, [root for each in machines for root in methods_of(each, ["query"])])
        for name, value in outlets:
            if any(each is value and queries.uses().consults(alias) for alias, each in queries.data):
                adapter.backend.surprises[f"global {name}"] = (
                    f"commands change {name} and queries read it, but it is not an attribute of "
                    f"{adapter.commands.label}, so snapshots omit it, and a restarted or new member may lack "
                    "its contents. If it is state, keep the data in an annotated attribute. "
                    f"{self._as_cache(name)}"
                )

    def _hides_changes(self, value: Any) -> bool:
        """Whether a value is or holds a connection, or a container that `_fingerprint` does not compare."""
        if self._is_foreign(value) and (is_collection(value) or _is_hash(value)):
            return True
        held = islice(walk([value], self._inside), _VALUES_MAX)
        return any(
            _is_stream(each) or (self._is_foreign(each) and hasattr(type(each), "close")) for each in held
        )

    def _reach(self) -> Reach:
        """Follow the commands. An attribute that has grown large only adds the code that it had at first."""
        own = all_attributes(self._adapter.backend.machine)
        helpers = [
            (name, each)
            for name, each in own.items()
            if id(each) == self._helpers.get(name) and _is_small(each)
        ]
        return Reach(self._program, self._roots, helpers)

    def check(self) -> Callable[[], str]:
        """Look for changes. Return a function that also looks for sentinels, and returns `problem`.

        That function may walk the whole state, so it is left to the child that captures a large one.
        """
        if self._initial is None:
            return lambda: self.problem
        try:
            reach = self._reach()
            now = self._describe(reach)
            changed = [name for name in self._initial if now.get(name) != self._initial[name]]
            changed += self._new_state(reach, self._initial, now)
        except Exception as error:
            self.problem = self._unchecked("", describe(error))
            return lambda: self.problem
        for name in changed[:1]:
            self._changed = (
                f"commands use {name}, which is not an attribute of {self._adapter.commands.label}, but "
                "changes or cannot be checked, so no snapshot is written. If it is state, make it an "
                f"annotated attribute. {self._as_cache(name)}"
            )
        unchecked = (
            self._unchecked(*each) for each in reach.unchecked.items() if each[0] not in self._caches
        )
        if problem := next(unchecked, self._changed):
            self.problem = problem
            return lambda: problem
        return partial(self._conclude, reach)

    def _conclude(self, reach: Reach) -> str:
        try:
            self.problem = self._sentinel_problem(reach)
        except MemoryError:
            raise
        except Exception as error:
            self.problem = self._unchecked("", describe(error))
        return self.problem

    def _unchecked(self, name: str, error: str) -> str:
        """Describe a failure to examine what a name refers to, or the commands as a whole."""
        outcome = f"could not be checked ({error}), so no snapshot is written"
        if name:
            return f"commands use {name}, which {outcome}. {self._as_cache(name)}"
        return (
            f"whether commands keep state outside {self._adapter.commands.label} {outcome}: give it the "
            "methods `snapshot` and `restore`"
        )

    def _as_cache(self, name: str) -> str:
        return f"If it is not state, {declare_cache(type(self._adapter.backend.machine), name)}"

    def _new_state(
        self, reach: Reach, initial: Collection[str], now: dict[str, set[object]]
    ) -> Iterator[str]:
        """Yield the names that did not exist at the start, unless they are constants of a late import."""
        uses = reach.uses()
        for name, value in self._data_of(reach):
            if name not in initial and not now.get(name, set()) <= {None, False}:
                is_assigned = name in uses.assigned or name in uses.assigned_globals
                if is_assigned or not uses.only_reads(name, value):
                    yield name

    def _describe(self, reach: Reach) -> dict[str, set[object]]:
        uses, found = reach.uses(), dict[str, set[object]]()
        for name, value in self._data_of(reach):
            found.setdefault(name, set()).add(self._fingerprint(name, value, uses))
        return found

    def _data_of(self, reach: Reach) -> list[tuple[str, Any]]:
        """Return the values to watch. Each of Django's settings that commands name counts as a global."""
        data = [each for each in reach.data if each[0] not in self._caches and each[0] not in reach.unchecked]
        held = [each for _, value in data for each in facilities_in([value], _VALUES_MAX)]
        for each in {id(each): each for each in [*held, *self._pair.facilities]}.values():
            if facility_of(type(each)) == LAZY_SETTINGS:
                data += [item for item in _named_settings(each, reach) if item[0] not in self._caches]
        return data

    def _fingerprint(self, name: str, value: Any, uses: Uses) -> object:
        """Return something that is equal for two calls in one process only if the value has not changed."""
        if type(value) is _CACHED_FUNCTION:
            return None if _has_fixed_results(name, value, uses) else object()
        if type(value) is ContextVar:
            return uses.calls(name, "get") and self._adapter.context.has_changed(value)
        if (owner := owner_of(value)) is not None:
            value = owner
        if is_machine(value) or facility_of(type(value)):
            return None
        if any(_is_stream(each) for each in islice(walk([value], self._inside), _VALUES_MAX)) and (
            uses.consults(name) or _is_iterator(value)
        ):
            return object()
        if self._is_foreign(value):
            if _is_hash(value) and uses.consults(name):
                return _digest(value)
            is_random = "random" in str(type(value).__module__).split(".")
            if not (is_random or (is_collection(value) and uses.consults(name))):
                return None  # a client or a metric of some library
        facilities = facilities_in([value], _VALUES_MAX)
        return _checksum(value, [] if reads_metrics(uses, facilities) else facilities)

    def _inside(self, value: Any) -> list[Any]:
        """Return what a value holds, unless it is a state machine or a library's object."""
        return [] if self._is_foreign(value) else outside_machines(value)

    def _is_foreign(self, value: Any) -> bool:
        return _is_object(type(value)) and not self._program.has(type(value).__module__)

    def _sentinel_problem(self, reach: Reach) -> str:
        machine, pair = self._adapter.backend.machine, self._pair
        own = [
            (name, each)
            for name, each in all_attributes(machine).items()
            if name in pair.settings | pair.constants
        ]
        state = {name: each for name, each in pair.snapshot(machine).items() if name not in pair.settings}
        data = [(name, each) for name, each in reach.data if name not in reach.unchecked]
        sentinels = dict(self._sentinels([*data, *own], reach.uses()))
        for attribute, value in state.items() if sentinels else ():
            for holder in walk([[value]]):
                for name in filter(None, map(sentinels.get, map(id, items_of(holder)))):
                    return (
                        f"in the attribute {attribute}, {name} would become a copy, which commands could "
                        "tell from the original, so no snapshot is written: use an enum member or None, or "
                        "compare values with =="
                    )
        return ""

    def _sentinels(self, data: list[tuple[str, Any]], uses: Uses) -> Iterator[tuple[int, str]]:
        """Yield the ID and the name of each object whose identity may matter."""
        anchors = set(map(id, self._pair.initial.anchors))

        def outside(value: Any) -> list[Any]:
            return [each for each in self._inside(value) if id(each) not in anchors]

        for name, value in data:
            if id(value) in anchors:
                continue
            if name in uses.identical and not _is_unique(value):
                yield id(value), name
            for each in walk([value], outside):
                cls = type(each)
                if _is_object(cls) and not (is_machine(each) or facility_of(cls)):
                    is_identified = not any("__eq__" in vars(base) for base in cls.__mro__[:-1])
                    if is_identified or (uses.compares_identity and is_immutable(each)):
                        yield id(each), name


def _named_settings(settings: Any, reach: Reach) -> list[tuple[str, Any]]:
    """Return those of Django's settings that some code names. There are none until Django has loaded them."""
    names = {name for each in reach.functions for code in codes_in(each.__code__) for name in names_in(code)}
    loaded = settings._wrapped
    return [
        (name, getattr(loaded, name)) for name in sorted(names) if name.isupper() and hasattr(loaded, name)
    ]


def _is_object(cls: type) -> bool:
    return layout(cls).kind is OBJECT and cls is not FrozenDict


def _is_small(value: Any) -> bool:
    try:
        return weight([value], _HELPER_VALUES_MAX) <= _HELPER_VALUES_MAX
    except Exception:  # For example, another thread changes it.
        return False


def _is_unique(value: Any) -> bool:
    """Whether decoding gives back the very object."""
    if type(value) in (str, bytes, tuple):
        return not value
    is_small = type(value) is int and -5 <= value <= 256
    return is_small or value is None or issubclass(type(value), bool | enum.Enum)


def _is_iterator(value: Any) -> bool:
    cls = type(value)
    return hasattr(cls, "__next__") and cls.__module__ in ("builtins", "itertools") and cls is not count


def _is_hash(value: Any) -> bool:
    """Whether an object has the interface of `hashlib`, through which it reveals its state."""
    names = ("update", "copy", "digest", "digest_size")
    return all(getattr_static(value, name, None) is not None for name in names)


def _digest(value: Any) -> object:
    copy = value.copy()  # Some libraries refuse updates after a digest.
    return copy.digest() if copy.digest_size else copy.digest(32)  # SHAKE needs a length.


def _is_stream(value: Any) -> bool:
    """Whether an object has a position or contents that nothing reveals, like a generator."""
    return _is_iterator(value) or type(value).__module__ in _STREAMS


def _has_fixed_results(name: str, function: Any, uses: Uses) -> bool:
    """Whether no command can change what a cached function returns."""
    results = _cached_results(function)
    is_plain = all(map(is_immutable, results)) or uses.only_reads_results(name, results)
    return is_plain and _sees_cached_results()


def _cached_results(function: Any) -> list[Any]:
    """Return what a function of `functools.cache` remembers, which only the garbage collector can see."""
    held = [each for each in gc.get_referents(function) if each is not vars(function)]
    if function.cache_info().maxsize is None:
        return [result for each in held if type(each) is dict for result in each.values()]
    # A bounded cache reveals its keys and results directly. Its table and its marker for keywords follow.
    table = max((place for place, each in enumerate(held) if type(each) is dict), default=0)
    keys = set(map(id, held[table])) if table else set()
    return [each for each in held[:table] if id(each) not in keys]


@cache
def _sees_cached_results() -> bool:
    """Whether `_cached_results` works on this interpreter. If not, any cache might hold state."""
    for size in (None, 2):
        probe = lru_cache(size)(lambda number: [number])
        result = probe(1)
        if not any(each is result for each in _cached_results(probe)):
            return False
    return True


def _checksum(value: Any, opaque: list[Any]) -> object:
    with suppress(Exception):
        (sums := Checksums(_VALUES_MAX)).add([value], opaque)
        return tuple(sorted(sums.by_column().items()))
    with suppress(Exception):  # encoding sees less, but is fast enough for a large table
        return checksum(value)
    return object()
