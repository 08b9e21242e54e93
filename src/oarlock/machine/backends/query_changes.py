"""`QueryChanges`: undoes what a query has done to the attributes that commands use.

A query runs on one member, so its changes would make later commands have other effects there. Looking for
them costs time in every query. So only the attributes themselves and the sizes of plain containers are
compared, and nothing inside them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from operator import is_
from typing import Any, TypeVar

from oarlock.errors import UsageError
from oarlock.machine.declare import StateMachine
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.former_names import former_names
from oarlock.machine.encoding.graph import caches_of
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, own_attributes
from oarlock.machine.parts import is_annotated, parts_by_path
from oarlock.machine.snapshots.advice import declare_cache
from oarlock.machine.snapshots.settings import Changes
from oarlock.machine.snapshots.state_sums import StateSums, SumKey, parse_key

T = TypeVar("T")

_CONTAINERS = (dict, list, set)
_ABSENT = object()
_Outline = tuple[dict[str, Any], dict[str, int]]
"""What is cheap to see of a state machine: its attributes, and the sizes of those that are containers."""


class QueryChanges:
    """Runs the queries of a state machine, which must still be in its initial state when this is created.

    An attribute is *local* if this member leaves it out of its checksums. Otherwise, a query that changes
    it would have the member repaired again and again, until it halts.

    Args:
        parts: The parts with a `snapshot` of their own that is encoded all at once, by their paths.
        commands: See `analyze_commands`.
        surprises: Receives the warnings.
        can_repair: Whether a member that differs could take a peer's snapshot.
    """

    def __init__(
        self,
        machine: StateMachine,
        parts: Mapping[str, StateMachine],
        commands: Changes | None,
        surprises: dict[str, str],
        *,
        can_repair: bool,
    ) -> None:
        annotated = {path: each for path, each in parts_by_path(machine).items() if is_annotated(each)}
        owners = {"": machine, **parts, **annotated}
        self._owners, self._surprises, self._can_repair = owners, surprises, can_repair
        self._ignored = {path: _caches_and_internals(owner) for path, owner in owners.items()}
        self._commands = commands
        self._local: set[str] = set()
        """The local attributes, by the paths under which they are stored, such as "till.memo"."""
        self._touched: set[tuple[str, str]] = set()
        """The path and the name of each attribute that commands use, and that a query has changed."""

    def run(self, query: Callable[[], T]) -> T:
        """Run a query. Raises `UsageError` if it has changed the state in a way that cannot be undone."""
        outlines = [*map(_outline, self._owners.values())]
        try:
            return query()
        finally:
            problems: list[str] = []
            for (path, owner), before in zip(self._owners.items(), outlines, strict=True):
                if not _is_unchanged(owner, before):
                    problems += self._settle(path, before)
            if problems:
                raise UsageError(problems[0])

    def _settle(self, path: str, before: _Outline) -> list[str]:
        """Undo the changes to one state machine, or make them local. Describe those that need an error."""
        owner, commands, problems = self._owners[path], self._commands, []
        for name in sorted(_changed_names(owner, before) - self._ignored[path]):
            if commands is not None and not commands.could_use(name):
                self._make_local(path, name)
                continue
            self._touched.add((path, name))
            if not self._can_repair:
                self._local.add(self._stored(path, name))
            if _undo(owner, name, before):
                continue
            # A command that computes names could use any attribute, which is no reason to fail a query.
            if commands is not None and (name in commands.uses.assigned or commands.uses.mentions([name])):
                problems.append(
                    f"the query has changed {_label(path, name)}, which commands use, and that cannot be "
                    "undone: move the change to a command. If the attribute is not state, "
                    f"{declare_cache(type(owner), name)}"
                )
                self._surprises[f"{path}.{name}"] = problems[-1].replace("the query", "a query", 1)
            else:
                self._make_local(path, name)
        return problems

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


def _caches_and_internals(machine: StateMachine) -> frozenset[str]:
    """Return the attributes that a query may change. The queries of a battery maintain its internals."""
    caches = caches_of(type(machine))
    if not issubclass(type(machine), CopyOnWriteMachine):
        return caches
    return caches.union(vars(machine).keys() - own_attributes(machine))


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


def _undo(machine: StateMachine, name: str, before: _Outline) -> bool:
    """Give an attribute its former value, and return whether that has worked.

    Only a dictionary knows which of its items are the newest. A list may have grown at any position.
    """
    values, sizes = before
    if name not in values:
        del vars(machine)[name]
        return True
    value = vars(machine)[name] = values[name]
    if (size := sizes.get(name)) is None:
        return True
    if not size:
        value.clear()
    for _ in range(len(value) - size if issubclass(type(value), dict) else 0):
        if type(value) in (dict, defaultdict, Counter):
            value.popitem()
        else:  # Its `popitem` may follow an order of its own.
            del value[next(reversed(dict.keys(value)))]
    return len(value) == size
