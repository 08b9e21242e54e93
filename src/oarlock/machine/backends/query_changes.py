"""`QueryChanges`: undoes what a query has done to the attributes that commands use.

A query runs on one member, so its changes would make later commands have other effects there. Looking for
them costs time in every query. So only the attributes themselves and the sizes of plain containers are
compared, and nothing inside them.

A query's changes belong together, like a table and the flag that says that it is built. So either all of
them are undone, including those to caches and local attributes, or none is. A query that has emptied a queue
may also have added to totals, whose size is the same. So before an undo, the query's code has to show that
the comparison has missed nothing.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from functools import partial
from inspect import getattr_static
from itertools import islice
from operator import is_
from types import FunctionType
from typing import Any, NamedTuple

from oarlock.errors import UsageError
from oarlock.machine.analysis.contents import Program, is_immutable
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.writes import UNKNOWN, written_attributes
from oarlock.machine.declare import StateMachine, kind_of, queries_of
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.former_names import former_names
from oarlock.machine.encoding.graph import caches_of
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, own_attributes
from oarlock.machine.parts import is_annotated, parts_by_path
from oarlock.machine.snapshots.advice import declare_cache
from oarlock.machine.snapshots.settings import Changes
from oarlock.machine.snapshots.state_sums import StateSums, SumKey, parse_key

_CONTAINERS = (dict, list, set, deque)
_ABSENT = object()
_UNKNOWN_WRITE = "its code also changes an object in place"
_Outline = tuple[dict[str, Any], dict[str, int]]
"""What is cheap to see of a state machine: its attributes, and the sizes of those that are containers."""


class _Change(NamedTuple):
    """An attribute that a query has changed, with the path and the former outline of its state machine."""

    path: str
    name: str
    before: _Outline


class QueryChanges:
    """Runs the queries of a state machine, which must still be in its initial state when this is created.

    An attribute is *local* if this member leaves it out of its checksums. Otherwise, a query that changes
    it would have the member repaired again and again, until it halts.

    Args:
        parts: The parts with a `snapshot` of their own that is encoded all at once, by their paths.
        commands: See `analyze_commands`.
        classes: The classes that the state may contain.
        surprises: Receives the warnings.
        can_repair: Whether a member that differs could take a peer's snapshot.
    """

    def __init__(
        self,
        machine: StateMachine,
        parts: Mapping[str, StateMachine],
        commands: Changes | None,
        classes: Sequence[type],
        surprises: dict[str, str],
        *,
        can_repair: bool,
    ) -> None:
        annotated = {path: each for path, each in parts_by_path(machine).items() if is_annotated(each)}
        owners = {"": machine, **parts, **annotated}
        self._owners, self._surprises, self._can_repair = owners, surprises, can_repair
        self._caches = {path: caches_of(type(owner)) for path, owner in owners.items()}
        self._internals = {path: _internals_of(owner) for path, owner in owners.items()}
        self._commands, self._classes = commands, classes
        self._written: dict[tuple[Any, ...], set[str]] = {}
        """The result of `written_attributes` for the queries that have needed an undo."""
        self._local: set[str] = set()
        """The local attributes, by the paths under which they are stored, such as "till.memo"."""
        self._touched: set[tuple[str, str]] = set()
        """The path and the name of each attribute that commands use, and that a query has changed."""

    def run[T](self, query: Callable[[], T]) -> T:
        """Run a query. Raises `UsageError` if it has changed the state in a way that cannot be undone."""
        outlines = [(path, owner, _outline(owner)) for path, owner in self._owners.items()]
        try:
            return query()
        finally:
            changes: list[_Change] = []
            for path, owner, before in outlines:
                if not _is_unchanged(owner, before):
                    names = _changed_names(owner, before) - self._internals[path]
                    changes += [_Change(path, name, before) for name in sorted(names)]
            if changes:
                self._settle(changes, query)

    def _settle(self, changes: list[_Change], query: Callable[[], Any]) -> None:
        """Undo a query's changes if commands may depend on one of them, or else keep them."""
        stored = [(path, name) for path, name, _ in changes if name not in self._caches[path]]
        shared = [(path, name) for path, name in stored if self._commands_could_use(name)]
        self._touched.update(shared)
        if not self._can_repair:
            self._local.update(self._stored(path, name) for path, name in shared)
        written = self._written_by(query) if shared else set()
        obstacle = self._obstacle(changes, written)
        undone = [each for each in changes if shared and (not obstacle or _is_lookup(each, changes, written))]
        for change in undone:
            if (change.path, change.name) in shared:
                self._warn_of_assignment(change)
            _undo(self._owners[change.path], change)
        gone = {(path, name) for path, name, _ in undone}
        stored, shared = ([each for each in names if each not in gone] for names in (stored, shared))
        self._keep(stored, shared, obstacle)

    def _keep(self, stored: list[tuple[str, str]], shared: list[tuple[str, str]], obstacle: str) -> None:
        """Make the attributes that stay changed local, and fail the query if commands depend on one."""
        # A command that computes names could use any attribute, which is no reason to fail a query.
        named = [(path, name) for path, name in shared if self._commands_name(name)]
        if obstacle == _UNKNOWN_WRITE:  # That object is often new, as in a cache that commands invalidate.
            named = [(path, name) for path, name in named if not self._commands_only_reset(name)]
        for path, name in stored:
            if (path, name) not in named:
                self._make_local(path, name)
        if named:
            self._fail(*named[0], obstacle)

    def _written_by(self, query: Callable[[], Any]) -> set[str]:
        owners = [*map(type, self._owners.values())]
        methods = _methods_in(query) or tuple(each for cls in owners for each in queries_of(cls))
        if methods not in self._written:
            helpers = [type(each) for owner in self._owners.values() for each in vars(owner).values()]
            functions = Reach(Program(owners), [*methods, *owners, *helpers, *self._classes]).functions
            # `Reach` goes by names, but a query cannot call a command.
            functions = [each for each in functions if kind_of(each) != "command"]
            names = {base.__qualname__ for cls in owners for base in cls.__mro__}
            self._written[methods] = written_attributes(functions, names)
        return self._written[methods]

    def _obstacle(self, changes: list[_Change], written: set[str]) -> str:
        """Return why an undo might leave a part of a query's changes behind, or ""."""
        for change in changes:
            if not _can_undo(change):
                return f"the size of {_label(change.path, change.name)} cannot be restored"
        # Undoing the only change leaves no attribute out of step with another.
        restored = {each.name for each in changes if len(changes) == 1 or self._is_replaced(each)}
        for name in sorted(written - restored, reverse=True):
            values = (getattr_static(owner, name, None) for owner in self._owners.values())
            if name != UNKNOWN and not all(map(_has_no_contents, values)):
                return f"its code also changes {name} in place"
        return _UNKNOWN_WRITE if UNKNOWN in written else ""

    def _is_replaced(self, change: _Change) -> bool:
        """Whether an undo discards all that the attribute holds now."""
        path, name, (values, sizes) = change
        return sizes.get(name) == 0 or vars(self._owners[path]).get(name) is not values.get(name, _ABSENT)

    def _warn_of_assignment(self, change: _Change) -> None:
        """Unlike a key that a `defaultdict` adds, an assignment is deliberate, and may be relied on."""
        path, name, (values, _) = change
        owner = self._owners[path]
        if vars(owner).get(name, _ABSENT) is not values.get(name, _ABSENT):
            self._surprises.setdefault(
                f"{path}.{name}",
                f"a query assigns the attribute {_label(path, name)}, which commands use, so the member "
                f"undoes that each time: move it to a command, or {declare_cache(type(owner), name)}",
            )

    def _commands_could_use(self, name: str) -> bool:
        return self._commands is None or self._commands_name(name) or self._commands.computes_own_names()

    def _commands_name(self, name: str) -> bool:
        commands = self._commands
        return commands is not None and (name in commands.uses.assigned or commands.uses.mentions([name]))

    def _commands_only_reset(self, name: str) -> bool:
        return self._commands is not None and self._commands.uses.only_resets(name)

    def _fail(self, path: str, name: str, obstacle: str) -> None:
        problem = (
            f"query has changed {_label(path, name)}, which commands use, and that cannot be undone, because "
            f"{obstacle}: move the change to a command. If {name} is not state, "
            f"{declare_cache(type(self._owners[path]), name)}"
        )
        self._surprises[f"{path}.{name}"] = f"a {problem}"
        raise UsageError(f"the {problem}")

    def note_outvoted(self, keys: Sequence[SumKey]) -> None:
        """Stop comparing the differing attributes that queries have changed, perhaps deep inside, too."""
        for path, name in sorted(self._touched):
            if any(_covers(key, self._stored(path, name)) for key in keys):
                self._make_local(path, name)

    def _make_local(self, path: str, name: str) -> None:
        if (stored := self._stored(path, name)) not in self._local:
            self._local.add(stored)
            self._surprises[f"{path}.{name}"] = (
                f"a query changes the attribute {_label(path, name)}, so the members do not compare it: let "
                f"queries only read it, or {declare_cache(type(self._owners[path]), name)}"
            )

    def _stored(self, path: str, name: str) -> str:
        return _label(path, former_names(type(self._owners[path])).get(name, name))

    def without_local(self, sums: StateSums) -> StateSums:
        """Remove the checksums of the local attributes."""
        kept: StateSums = {}
        for text, each in sums.items():
            key = parse_key(text)
            if not any(_covers(key, stored) for stored in self._local):
                kept[text] = each
            elif key.column is None:
                kept[f"{text}:{each:x}"] = 1  # A sum of the whole part can only show that states are equal.
        return kept


def _covers(key: SumKey, attribute: str) -> bool:
    """Whether a checksum is that of a whole part with an attribute, or of something in that attribute."""
    if key.column is None:
        return not key.part or attribute.startswith(f"{key.part}.")
    return f"{key.path}.".startswith(f"{attribute}.")


def _internals_of(machine: StateMachine) -> frozenset[str]:
    """Return the attributes that the queries of a battery maintain."""
    if not issubclass(type(machine), CopyOnWriteMachine):
        return frozenset()
    return frozenset(vars(machine).keys() - own_attributes(machine) - caches_of(type(machine)))


def _label(path: str, name: str) -> str:
    return f"{path}.{name}".lstrip(".")


def _outline(machine: StateMachine) -> _Outline:
    values = vars(machine).copy()
    # `isinstance` would wake a lazy proxy.
    sizes = {name: len(each) for name, each in values.items() if issubclass(type(each), _CONTAINERS)}
    return values, sizes


def _is_unchanged(machine: StateMachine, before: _Outline) -> bool:
    now, (values, sizes) = vars(machine), before
    if len(now) != len(values) or not all(map(is_, now.values(), values.values())):
        return False
    for name, size in sizes.items():  # noqa: SIM110 (a generator is slower)
        if len(values[name]) != size:
            return False
    return True


def _changed_names(machine: StateMachine, before: _Outline) -> set[str]:
    now, (values, sizes) = vars(machine), before
    resized = {name for name, size in sizes.items() if len(values[name]) != size}
    names = now.keys() | values.keys()
    return resized | {name for name in names if _differ(now.get(name, _ABSENT), values.get(name, _ABSENT))}


def _differ(one: Any, other: Any) -> bool:
    is_equal_scalar = type(one) is type(other) and type(one) in ATOMS and one == other
    return one is not other and not is_equal_scalar


def _methods_in(query: Callable[[], Any]) -> tuple[Any, ...]:
    """Return the method with `@query` that a prepared call runs, if the call plainly holds it."""
    held: list[Any] = []
    if type(query) is partial:
        held = [item for each in query.args for item in (each if isinstance(each, tuple) else [each])]
    elif type(query) is FunctionType:
        held = [cell.cell_contents for cell in query.__closure__ or ()]
    return tuple(each for each in held if kind_of(each) == "query")


def _has_no_contents(value: Any) -> bool:
    """Whether nothing can have changed inside an attribute. A property or a method may lead anywhere."""
    if issubclass(type(value), _CONTAINERS):
        return not value
    return not hasattr(type(value), "__get__") and is_immutable(value)


def _is_lookup(change: _Change, changes: list[_Change], written: set[str]) -> bool:
    """Whether a `defaultdict` has only grown because it was read. Nothing relies on such keys."""
    _, name, (values, sizes) = change
    if name in written or not issubclass(type(values.get(name)), defaultdict):
        return False
    added = [*islice(reversed(values[name].values()), max(len(values[name]) - sizes[name], 0))]
    # The query may have filled the table through a variable, and have noted that in another attribute.
    may_be_filled = UNKNOWN in written and len(changes) > 1 and not all(map(_is_empty, added))
    return bool(added) and not may_be_filled


def _is_empty(value: Any) -> bool:
    return (type(value) in ATOMS or issubclass(type(value), (*_CONTAINERS, Decimal))) and not value


def _can_undo(change: _Change) -> bool:
    """Only a dictionary knows which of its items are the newest. A list may have grown at any position."""
    values, sizes = change.before
    if not (size := sizes.get(change.name)):
        return True
    value = values[change.name]
    return len(value) >= size if issubclass(type(value), dict) else len(value) == size


def _undo(machine: StateMachine, change: _Change) -> None:
    """Give an attribute its former value."""
    _, name, (values, sizes) = change
    if name not in values:
        del vars(machine)[name]
        return
    value = vars(machine)[name] = values[name]
    if (size := sizes.get(name)) is None:
        return
    if not size:
        value.clear()
    for _ in range(len(value) - size):
        if type(value) in (dict, defaultdict, Counter):
            value.popitem()
        else:  # Its `popitem` may follow an order of its own.
            del value[next(reversed(dict.keys(value)))]
