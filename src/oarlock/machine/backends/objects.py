"""`ObjectBackend`: keeps the state in the attributes of a `StateMachine`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from oarlock.errors import UsageError, invariant
from oarlock.machine.analysis.contents import all_attributes
from oarlock.machine.annotations import annotated_names
from oarlock.machine.backends.base import Backend
from oarlock.machine.backends.originals import Originals
from oarlock.machine.backends.query_changes import QueryChanges
from oarlock.machine.built_in.extensions import Extensions
from oarlock.machine.built_in.sessions import Sessions
from oarlock.machine.context import DecimalSettings
from oarlock.machine.declare import StateMachine
from oarlock.machine.encoding.former_names import DECLARATION, check_former_names
from oarlock.machine.evolution.nodes import Types, is_listed
from oarlock.machine.levels import Since
from oarlock.machine.parts import by_prefix, replaced_attributes
from oarlock.machine.ports import Capture, CaptureFailed
from oarlock.machine.snapshots.advice import declare_cache
from oarlock.machine.snapshots.census import Stepwise, finish
from oarlock.machine.snapshots.format import DecodedSnapshot
from oarlock.machine.snapshots.initial import machines_in
from oarlock.machine.snapshots.methods import SnapshotMethods
from oarlock.machine.snapshots.reader import StateReader
from oarlock.machine.snapshots.settings import analyze_commands
from oarlock.machine.snapshots.state_sums import (
    LIVE,
    LIVE_VALUES_MAX,
    Checkable,
    KnownSums,
    StateSums,
    SumKey,
    columns_of,
)
from oarlock.machine.snapshots.undo import resetting_changes
from oarlock.machine.snapshots.writer import StateWriter
from oarlock.machine.values.generics import GenericMachine

_BUILT_IN_PACKAGES = ("oarlock.batteries.", "oarlock.library.")


class ObjectBackend(Backend):
    """A state in memory, with the class's own `snapshot` and `restore`, derived ones, or none.

    Raises:
        UsageError: `machine` is not a state machine, or its state cannot be serialized.
    """

    def __init__(self, machine: StateMachine) -> None:
        if not isinstance(machine, StateMachine):
            what = f"the class {machine.__name__}" if isinstance(machine, type) else repr(machine)[:100]
            raise UsageError(f"a state machine must be an instance of a StateMachine subclass, not {what}")
        super().__init__(machine, machine)
        _check_renames(machine)
        methods = SnapshotMethods.of(machine)
        self._initial_sums: dict[str, int] = {}
        if methods is None:
            try:
                methods = SnapshotMethods.derive(machine)
            except UsageError as error:
                self.no_snapshots = str(error)
        if methods is not None and methods.derived is not None:
            self.no_snapshots = methods.derived.doubt
        for initial in methods.initial_states() if methods is not None else ():
            if initial.problem:
                self.surprises[initial.problem] = (
                    f"{initial.problem}, so snapshots are not verified, and loading one resets only plain "
                    "caches: rebuild the others in a method with @oarlock.after_restore"
                )
        self._loader = None if methods is None else StateReader(methods)
        self._methods = None if self.no_snapshots else methods
        """The methods, if they may also write a snapshot."""
        commands = analyze_commands(machine, self.classes())
        self._writer = None
        if self._loader is not None and self._methods is not None:
            self._writer = StateWriter(self._loader, commands)
            self.may_omit_state = _may_omit_state(self._methods)
        self._derived = None if self._methods is None else self._methods.derived
        self._has_loaded = False
        if self._derived is not None:
            self._derived.check_types()
            self.is_derived = True
            for name in self._derived.popped_sets:
                self.surprises[f"{name}.pop"] = (
                    f"a command calls `pop` of the set {name}, which returns other items once a snapshot has "
                    "been loaded: if that matters, remove the `min` instead, or use a list"
                )
        self.surprises |= _replaced_batteries(machine)
        if methods is not None:
            self.surprises |= _retired_but_present(methods, 1)
        self.has_anchors = self._methods is not None and self._methods.has_anchors()
        self._originals = Originals(machine, self.surprises)
        with suppress(Exception):  # see `_live_sums`
            self._initial_sums = columns_of(machine, {}, LIVE_VALUES_MAX)
        parts = {} if self._methods is None else self._methods.whole_parts()
        self._query_changes = QueryChanges(
            machine, parts, commands, self.classes(), self.surprises, can_repair=self.can_snapshot
        )
        self._queried = False
        self._has_pure_queries = vars(type(machine)).get("__oarlock_pure_queries__", False)
        """Whether the class itself, not one of its bases, declares that no query changes an attribute."""

    @property
    def methods(self) -> SnapshotMethods:
        return self.writer.methods

    @property
    def writer(self) -> StateWriter:
        invariant(self.can_snapshot, "snapshot requested from a state machine without snapshot support")
        return self._writer  # type: ignore[return-value]

    @property
    def can_snapshot(self) -> bool:
        return self._methods is not None

    has_sums = can_snapshot

    @property
    def can_restore(self) -> bool:
        return self._loader is not None

    @property
    def snapshot_level(self) -> int:
        if self._derived is None:
            return 0
        # Once the cluster has a snapshot, a member that could not read the next one cannot run anyway.
        is_new = self._derived.is_new and not self._has_loaded
        return Since.MORE_DERIVED_SNAPSHOTS if is_new else Since.DERIVED_SNAPSHOTS

    def read[T](self, query: Callable[[], T]) -> T:
        self._queried = True
        return query() if self._has_pure_queries else self._query_changes.run(query)

    def without_local(self, sums: StateSums) -> StateSums:
        return self._query_changes.without_local(sums)

    def note_outvoted(self, keys: Sequence[SumKey]) -> None:
        self._query_changes.note_outvoted(keys)

    def capture(
        self,
        sessions: Sessions,
        version: int,
        extensions: Extensions,
        whole: bool,
        decimal: DecimalSettings | None,
    ) -> Capture:
        return finish(self.capture_steps(sessions, version, extensions, whole, decimal))

    def capture_steps(
        self,
        sessions: Sessions,
        version: int,
        extensions: Extensions,
        whole: bool,
        decimal: DecimalSettings | None,
    ) -> Stepwise[Capture]:
        """Return the steps of `capture`. What this method does before them is not lost in a forked child."""
        self._originals.check()
        return self.writer.capture(
            sessions, version, extensions, whole=whole, provisional=self.provisional, decimal=decimal
        )

    def capture_state(self, level: int) -> Checkable | None:
        return finish(self.capture_state_steps(level))

    def capture_state_steps(self, level: int) -> Stepwise[Checkable | None]:
        self._originals.check()
        return self._state_steps(level)

    def _state_steps(self, level: int) -> Stepwise[Checkable | None]:
        # compat-data: 0.3, in which all members compute only live checksums of such a class
        is_too_early = level < Since.MORE_DERIVED_SNAPSHOTS <= self.snapshot_level
        if self._methods is None or is_too_early:
            return self._live_sums()
        try:
            return (yield from self.writer.capture_state(level))
        except CaptureFailed as error:  # without snapshots, a replay needs checksums all the more
            if error.__cause__ is None or (sums := self._live_sums()) is None:
                raise
            return sums._replace(omissions=[str(error)])

    def _live_sums(self) -> KnownSums | None:
        try:
            columns = columns_of(self.machine, self._initial_sums, LIVE_VALUES_MAX)
        except Exception:  # too large, or it holds objects that other threads change
            return None
        return KnownSums(lambda: {f"|{name}": each for name, each in columns.items()} | {LIVE: 1})

    @property
    def loader(self) -> StateReader:
        invariant(self.can_restore, "snapshot given to a state machine without snapshot support")
        return self._loader  # type: ignore[return-value]

    def prepare(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        return self.loader.decode(chunks)

    def install(self, prepared: DecodedSnapshot, applied_index: int, *, used: bool) -> None:
        for name in self.loader.outdated_settings(prepared):
            self.surprises[f".{name}"] = (
                f"the attribute {name} has a new initial value, but keeps the stored one: if it is a "
                f"setting, {declare_cache(type(self.machine), name)}"
            )
        self.surprises |= _retired_but_present(self.loader.methods, prepared.version)
        stale = self.loader.restore(prepared, used=used or self._queried)
        self._has_loaded |= bool(applied_index)
        if (derived := self.loader.methods.derived) is None:
            return
        self.changed_settings = derived.changed_settings(prepared.settings)
        for name in stale:
            self.surprises[f".{name}"] = (
                f"a snapshot has replaced the state, but the cache {name} is kept, because it holds a "
                "connection or a callback: if it depends on the state, rebuild it in a method with "
                "@oarlock.after_restore"
            )
        if used and derived.doubt:
            self.surprises["doubt"] = f"a snapshot may not have replaced all state, because {derived.doubt}"

    @contextmanager
    def undoably(self) -> Iterator[None]:
        methods = self.loader.methods
        with ExitStack() as undoing:
            if methods.has_own_restore:
                if methods.initial.copy is None:
                    undoing.callback(self.reset)
                for each in methods.initial_states():
                    if each.copy is not None:
                        undoing.enter_context(resetting_changes(each))
            yield

    def leave_level(self, level: int) -> None:
        # Any member may have a snapshot with the settings, so all keep them, whatever they have loaded.
        if self._derived is not None and level >= self.snapshot_level:
            self._derived.stored_settings = self._derived.settings

    def note_stored(self, command: str, items: list[Any]) -> None:
        self._originals.add(command, items)

    def reset(self) -> None:
        self.install(self.loader.blank(), 0, used=True)

    def describe(self) -> tuple[dict[str, Types], list[tuple[str, str, str]]]:
        return ({}, []) if self._methods is None else (self._methods.types(), sorted(self._methods.names()))

    def classes(self) -> list[type]:
        return [] if self._methods is None else self._methods.classes()


def _may_omit_state(methods: SnapshotMethods) -> bool:
    """Whether the application has a part in the state. Our own commands only store what has passed a gate."""
    modules = (type(each).__module__ for each in machines_in(methods.machine))
    return methods.is_derived or not all(each.startswith(_BUILT_IN_PACKAGES) for each in modules)


def _check_renames(machine: StateMachine) -> None:
    """Raise `UsageError` if a state machine or a part has a faulty `__oarlock_was__`."""
    for each in by_prefix(machine).values():
        if not hasattr(type(each), DECLARATION):
            continue
        try:
            check_former_names(type(each), {*all_attributes(each), *annotated_names(type(each))})
        except TypeError as error:
            raise UsageError(str(error)) from None


def _retired_but_present(methods: SnapshotMethods, version: int) -> dict[str, str]:
    """Return a warning for each entry of `retired` that applies at a version, and names an existing field."""
    cls = type(methods.machine)
    entries = [
        each for each in methods.declared.retired_at(version) if not callable(getattr(cls, each, None))
    ]
    return {
        f"retired {entry}": (
            f'`retired` has the entry "{entry}", but {label}.{name} exists, and would lose its values if it '
            "were ever renamed or removed: delete the entry once every member has written a snapshot, or let "
            "it name only the class whose field is gone"
        )
        for label, name in (sorted(methods.labelled_fields()) if entries else ())
        for entry in entries
        if is_listed([entry], label, name)
    }


def _replaced_batteries(machine: StateMachine) -> dict[str, str]:
    """Return a warning for each battery that a method replaces, by its path."""
    return {
        f"{prefix}{name}=": (
            f"`{method}` assigns the attribute {prefix}{name}, but the calls of that battery are bound to "
            "the first object: if you submit or query it directly, change the battery itself, as with `clear`"
        )
        for prefix, owner in by_prefix(machine).items()
        for name, method in replaced_attributes(type(owner)).items()
        if issubclass(type(getattr(owner, "__dict__", {}).get(name)), GenericMachine)
    }
