"""`InitialState`: provides the fresh instance into which a snapshot is loaded.

`__init__` may take arguments, so a fresh instance is a copy of the state machine as it was handed over. A
trial restore uses such a copy, the *twin*. The program keeps references to the state machine itself and to
its parts, so a real restore gives that object the attributes of a fresh instance instead.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from oarlock.machine.analysis.contents import (
    Program,
    all_attributes,
    describe,
    is_immutable,
    is_larger,
    is_machine,
    is_self_contained,
    items_of,
    outside_machines,
    walk,
)
from oarlock.machine.declare import hooks_of
from oarlock.machine.encoding.graph import LEAF, OBJECT, Difference, attributes, caches_of, layout
from oarlock.machine.snapshots.anchors import Anchors, set_attributes
from oarlock.machine.snapshots.copies import copy_of
from oarlock.machine.snapshots.settings import COMMANDS, Changes, mutable_ids
from oarlock.machine.snapshots.stand_ins import Trial

_COPIED_MAX = 10_000
"""A cache with more values than this is only copied for code that could change it."""


class InitialState:
    """Keeps a copy of a state machine as it was before its first command.

    Args:
        constants: The names of the attributes that are neither stored in snapshots nor declared as caches.
        doubtful: The names of the constants that a command might change nevertheless. They are never copied.
        facilities: The loggers and similar objects inside the constants. They belong to this process, so the
            copy shares them with the original, as it does a connection inside a cache.
        copied: Whether to make the copy. A plain battery needs none, as it has nothing to verify or to reset.

    Attributes:
        copy: A copy of the state machine, which nothing may change. It shares what cannot be copied.
        has_twins: Whether twins can be made. They cannot if an attribute other than a cache holds a resource,
            such as a client, or an object that cannot be copied.
        resources: The names of the attributes that hold such resources.
        problem: Why the attributes could not be examined or copied, or "" if they could. After a problem, a
            restore only resets the plain caches.
    """

    def __init__(
        self,
        machine: Any,
        constants: Collection[str] = (),
        doubtful: Collection[str] = (),
        facilities: Iterable[Any] = (),
        *,
        copied: bool = True,
    ) -> None:
        self._machine, self._constants = machine, constants
        self._caches = caches_of(type(machine))
        self._program = Program([type(machine)])
        self._anchors = Anchors(machine, {*self._caches, *constants})
        self._live_anchors = self._anchors.of(machine)
        self._initial_names = {*all_attributes(machine)}
        self._untouched: dict[str, Any] = {}
        """The large caches that a twin does not need a copy of."""
        self._tables: set[str] = set()
        """The large caches that nothing changes, such as a catalogue."""
        self._connections = [*facilities]
        """The objects in caches and constants that belong to this process, and are never copied."""
        self._shared: list[Any] = []
        self.copy: Any = None
        self.has_twins, self._is_copy_needed = False, copied
        self.resources: list[str] = []
        self.problem = ""
        try:
            self._examine(doubtful)
        except Exception as error:  # Looking at an object can run any code of its class.
            self.copy, self.has_twins = None, False
            self.problem = (
                f"the attributes of {type(machine).__name__} could not be checked ({describe(error)})"
            )
        self._plain_caches = self._copy_plain_caches() if copied and self.copy is None else {}

    def _copy_plain_caches(self) -> dict[str, Any]:
        """Copy the caches that can be reset without a copy of the whole state machine."""
        machine, plain = self._machine, {}
        for name, each in all_attributes(machine).items():
            with suppress(Exception):  # Looking at an object can run any code of its class.
                if (
                    name in self._caches - self._tables
                    and layout(type(each)).kind is not OBJECT
                    and self._anchors.is_independent(each, [machine])
                    and self._is_copied(each)
                ):
                    plain[name] = each
        return self._try_copy(plain, [machine]) or {}

    def _examine(self, doubtful: Collection[str]) -> None:
        """Classify the caches, and make the copy."""
        machine, own = self._machine, all_attributes(self._machine)
        caches = {name: each for name, each in own.items() if name in self._caches}
        self._untouched = self._unchanged_by(["hook"], self._large_among(caches))
        tables = self._unchanged_by([*COMMANDS, "query"], self._untouched)
        caches = {name: each for name, each in caches.items() if name not in tables}
        self._tables = {*tables}
        self._connections += [each for cache in caches.values() for each in self._connections_in(cache)]
        self._shared = [*self._connections, *tables.values(), *(own[name] for name in doubtful)]
        if self._is_copy_needed:
            self._copy_machine(is_whole=not doubtful)
        objects = {name: each for name, each in caches.items() if layout(type(each)).kind is OBJECT}
        self._memos = _memos_among(objects, machine) if objects else set()

    @property
    def machine(self) -> Any:
        """The state machine itself."""
        return self._machine

    @property
    def anchors(self) -> list[Any]:
        """The objects of the state to which caches and constants refer."""
        return [*self._live_anchors.values()]

    @property
    def has_resources(self) -> bool:
        """Whether the state machine began with an object that belongs to this process."""
        return bool(self._connections) or (self._is_copy_needed and not self.has_twins)

    def _large_among(self, caches: dict[str, Any]) -> dict[str, Any]:
        """Return the large caches that do not lead to the state."""
        return {
            name: each
            for name, each in caches.items()
            if is_larger(each, _COPIED_MAX) and self._anchors.is_independent(each, machines_in(self._machine))
        }

    def _unchanged_by(self, kinds: list[str], caches: dict[str, Any]) -> dict[str, Any]:
        """Return the caches that neither `restore` nor the methods of some kinds could change."""
        if not caches:
            return {}
        methods = [getattr(type(self._machine), name, None) for name in ("snapshot", "restore")]
        try:
            changes = Changes(self._machine, kinds, methods)
            return {name: each for name, each in caches.items() if changes.leaves_alone(name, each)}
        except Exception:  # In doubt, the code changes all of them.
            return {}

    def _connections_in(self, cache: Any) -> Iterator[Any]:
        def is_container(value: Any) -> bool:
            return layout(type(value)).kind not in (OBJECT, LEAF)

        for each in walk([cache], lambda value: items_of(value) if is_container(value) else ()):
            if not (is_container(each) or self._is_copied(each)):
                yield each

    def _is_copied(self, value: Any) -> bool:
        if not is_self_contained(value, self._program):
            return False
        try:
            copy = copy_of(value, [(each, each) for each in machines_in(self._machine)])
        except Exception:
            return False
        return copy is not value or is_machine(value) or is_immutable(value)

    def _copy_machine(self, *, is_whole: bool) -> None:
        """Set `copy`. Even without twins, a restore needs it to reset the caches."""
        machine = self._machine
        if hasattr(type(machine), "__del__"):
            return
        own = [each for each in attributes(machine).values() if not self._is_shared(each)]
        resources = [*filter(self._is_client, own)]
        if (copy := self._try_copy(machine, resources)) is None:
            resources += [each for each in own if self._try_copy([each], [*resources, machine]) is None]
            copy = self._try_copy(machine, resources)
        if copy is None:
            self._note_uncopyable_cache([*resources, machine])
        self._shared += resources
        self.resources = [
            name for name, value in attributes(machine).items() if any(value is each for each in resources)
        ]
        self.copy, self.has_twins = copy, is_whole and copy is not None and not resources

    def _note_uncopyable_cache(self, kept: list[Any]) -> None:
        for name, each in all_attributes(self._machine).items():
            if name in self._caches and self._try_copy([each], kept) is None:
                self.problem = f"`copy.deepcopy` fails for a container in the cache {name} (use a plain one)"

    def _is_shared(self, value: Any) -> bool:
        return any(value is each for each in self._shared)

    def _try_copy(self, value: Any, kept: list[Any]) -> Any:
        try:
            return copy_of(value, [(each, each) for each in (*self._shared, *kept)])
        except Exception:
            return None

    def _is_client(self, value: Any) -> bool:
        """Whether a copy of an attribute could close or use a connection of the original."""
        if hasattr(type(value), "__del__"):
            return True

        def unshared(holder: Any) -> list[Any]:
            return [each for each in outside_machines(holder) if not self._is_shared(each)]

        inside = walk(unshared(value), unshared)
        has_lock = any(type(each).__module__ == "_thread" for each in inside)
        return has_lock and not is_self_contained(value, self._program)

    # ---- Trial restores

    def twin(self, trial: Trial | None = None) -> Any:
        """Return a fresh instance that can be restored without affecting the state machine.

        Return None if no such twin can be made.
        """
        if not self.has_twins:
            return None
        trial, blank = trial or Trial(), all_attributes(self.copy)
        stand_ins = [(each, trial.stand_in_for(each)) for each in self._connections]
        try:
            return copy_of(self.copy, [*((blank[name],) * 2 for name in self._untouched), *stand_ins])
        except Exception:
            return None

    def detached(self, twin: Any = None) -> Iterator[Difference]:
        """Yield the caches that a restore would connect to the state, although they no longer are.

        Args:
            twin: A restored twin, which shows whether the hooks have rebuilt such a cache.
        """
        anchors, machine = self._anchors, self._machine
        for name, path in anchors.detached(machine, self._live_anchors):
            if twin is None or anchors.held_by(machine, name) != anchors.held_by(twin, name):
                place = ".".join(map(str, path))
                what = f"a reference to the initial {place}, which was replaced, would be lost"
                yield Difference(name, what)

    # ---- Restores

    def attributes_for(self, machine: Any) -> dict[str, Any]:
        """Return new initial values for the state of the state machine or of a twin."""
        kept = [(self.copy, machine), *((each, each) for each in self._shared)]
        state = {name: each for name, each in attributes(self.copy).items() if name not in self._constants}
        return dict(copy_of(state, kept))

    @contextmanager
    def restoring(self, twin: Any = None) -> Iterator[None]:
        """Let the caches of the state machine or of a twin refer to the state that is restored meanwhile."""
        anchors = self._live_anchors if twin is None else self._anchors.of(twin)
        yield
        self._anchors.attach(self._machine if twin is None else twin, anchors)

    def reset_caches(self) -> list[str]:
        """Reset the caches, because they describe a state that is being replaced.

        Returns:
            The caches that may be stale, but are kept because they hold connections or callbacks. A class
            with a hook takes care of those itself.
        """
        machine, own = self._machine, all_attributes(self._machine)
        for name in (self._caches & own.keys()) - self._initial_names:
            object.__delattr__(machine, name)
        if self.copy is None:
            for name, each in copy_of(self._plain_caches, [(machine, machine)]).items():
                object.__setattr__(machine, name, each)
            return []
        blank = all_attributes(self.copy)
        blank = {name: blank[name] for name in blank if name in self._caches - self._tables}
        stale = [name for name in blank if name not in own or self._is_stale(name, own[name], blank[name])]
        kept = [name for name in stale if self._is_connected(own.get(name), blank[name])]
        self._reset({name: blank[name] for name in stale if name not in kept})
        for name in kept[:]:
            if hasattr(type(own.get(name)), "cache_clear"):  # a function of `functools.cache`
                own[name].cache_clear()
                kept.remove(name)
        objects = [name for name in kept if layout(type(own.get(name))).kind is OBJECT]
        return [] if hooks_of(type(machine)) else objects

    def _is_stale(self, name: str, value: Any, initial: Any) -> bool:
        if layout(type(initial)).kind is not OBJECT or hasattr(type(value), "cache_clear"):
            return True
        return name in self._memos or self._anchors.holds_other_state(self._machine, value)

    def _is_connected(self, cache: Any, initial: Any) -> bool:
        if any(initial is each for each in self._connections):
            return True
        return layout(type(initial)).kind is OBJECT and not is_self_contained(cache, self._program)

    def _reset(self, initial: dict[str, Any]) -> None:
        """Give attributes their initial values. The program's objects stay, because others may hold it."""
        own, blank = all_attributes(self._machine), all_attributes(self.copy)
        refilled = [name for name in initial if self._can_refill(own.get(name), initial[name])]
        others = [name for name in (*self._caches, *self._constants) if name not in initial]
        staying = [
            (blank[name], own[name])
            for name in (*refilled, *others)
            if name in own and not is_immutable(blank.get(name))
        ]
        wanted = {name: all_attributes(each) if name in refilled else each for name, each in initial.items()}
        for name, each in self._fresh(wanted, staying).items():  # all at once, because they may share objects
            if name in refilled:
                set_attributes(own[name], each)
            else:
                object.__setattr__(self._machine, name, each)

    def _can_refill(self, value: Any, initial: Any) -> bool:
        cls = type(value)
        return (
            cls is type(initial) and layout(cls)[:2] == (OBJECT, True) and self._program.has(cls.__module__)
        )

    def _fresh(self, initial: Any, staying: Iterable[tuple[Any, Any]] = ()) -> Any:
        """Copy an initial value, so that it refers to the state machine itself and to its anchors."""
        anchors = [(each, self._live_anchors[path]) for path, each in self._anchors.of(self.copy).items()]
        kept = [(each, each) for each in self._shared]
        return copy_of(initial, [(self.copy, self._machine), *anchors, *kept, *staying])


def _memos_among(caches: dict[str, Any], machine: Any) -> set[str]:
    """Return those caches that commands or queries could both change and consult."""
    try:
        changes = Changes(machine, (*COMMANDS, "query"))
        state = mutable_ids(attributes(machine).values())
        return {
            name
            for name, each in caches.items()
            if name in changes.uses.assigned
            or (changes.uses.consults(name) and changes.could_change(name, each, state))
        }
    except Exception:  # In doubt, a cache is reset, which its commands have to tolerate at any time.
        return {*caches}


def machines_in(machine: Any) -> list[Any]:
    """Return a state machine and those that are nested in it, each before its owner."""

    def nested(owner: Any) -> list[Any]:
        caches = caches_of(type(owner))
        return [
            each for name, each in all_attributes(owner).items() if is_machine(each) and name not in caches
        ]

    return [*walk([machine], nested)][::-1]


def run_hooks(machine: Any) -> None:
    """Call the methods with `after_restore`, first those of nested state machines."""
    for each in machines_in(machine):
        for name in hooks_of(type(each)):
            getattr(each, name)()
