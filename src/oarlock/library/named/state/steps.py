"""Runs a transaction on a member: its *steps* are calls of the ordinary commands and queries.

All steps are first rehearsed on a `Draft` (`oarlock.library.named.state.rehearsal`), which raises whatever
they would raise. Only then do they run, so a transaction that fails has changed nothing. A *condition* is a
step with an expected result.
"""

from collections.abc import Callable, Collection, Hashable, Sequence
from typing import Any, NamedTuple

import msgspec

from oarlock.errors import DECODE_ERRORS, UsageError
from oarlock.library.named.state.kinds import Keyed, Structure
from oarlock.library.named.state.operations import Rehearsal, rehearsal_of
from oarlock.library.named.state.registry import Registry
from oarlock.library.named.state.rehearsal import Change
from oarlock.machine.declare import kind_of, level_of
from oarlock.machine.levels import Since
from oarlock.machine.topics import scope_of
from oarlock.machine.values.calls import Call, MethodSignature, decode_call, is_too_deep, spec_of

STEPS_MAX = 2000
"""Limit on the steps of a transaction, which blocks the members while it runs."""
RESULTS_BYTES_MAX = 16 << 20
"""Limit on the values that the steps of a transaction return, which every member keeps for a retry."""


class LoggedStep(msgspec.Struct, array_like=True, frozen=True):
    """One step of a transaction, as the log stores it. A field that is added later needs a default."""

    call: bytes
    """An encoded `Call` of a method whose `operation` is a `step`."""
    expected: bytes | None = None
    """For a condition: the encoded result that the call must have."""


class Outcome(msgspec.Struct, array_like=True, frozen=True):
    """The result of a transaction. One of the fields is empty."""

    results: list[bytes]
    """The encoded result of each step. That of a condition is left empty, because the caller knows it."""
    unmet: list[tuple[int, bytes]]
    """The position and the encoded result of each condition that does not hold."""


class Draft:
    """The rehearsed effect of some commands on all structures."""

    def __init__(self, machine: Registry) -> None:
        self.machine = machine
        self._changes: dict[tuple[type[Structure], str], Change[Any]] = {}
        self._created: dict[str, Structure] = {}

    def of[S: Structure](self, kind: type[S], name: str, *, creates: bool = False) -> Change[S]:
        """Return the change of one structure. Raises what a command raises if it cannot use that name."""
        machine = self.machine
        if name in self._created and not isinstance(self._created[name], kind):
            raise self._created[name].wrong_kind(kind.kind, name)
        if (change := self._changes.get((kind, name))) is None:
            found = machine._find(kind, name) or machine._new(kind, name)
            change = self._changes[kind, name] = Change(found)
        if creates and name not in machine._structures and name not in self._created:
            machine._need_name(len(self._created))
            self._created[name] = change.found
        return change

    def _read_keys[K: Keyed](self, kind: type[K], name: str, keys: Collection[str]) -> K:
        """Stand in for `Registry._read_keys`, in a method that is its own rehearsal."""
        return self.of(kind, name).excerpt(keys)

    def _change_keys[K: Keyed, R](
        self,
        kind: type[K],
        name: str,
        keys: Collection[str],
        change: Callable[[K], R],
        *,
        grows: bool,
        creates: bool = False,
    ) -> R:
        """Stand in for `Registry._change_keys`, in a method that is its own rehearsal."""
        return self.of(kind, name, creates=grows or creates).on_keys(keys, change)

    @property
    def growth(self) -> int:
        """By how many bytes all structures together would grow."""
        return sum(each.growth for each in self._changes.values())

    def check_budgets(self) -> None:
        """Raise `Full` if a structure, or all of them together, would grow at a limit."""
        for (_, name), change in self._changes.items():
            change.found.need_room(name, change.growth)
        self.machine._need_total_room(self.growth)


class Prepared(NamedTuple):
    """A decoded step."""

    method: Callable[..., Any]
    rehearsal: Rehearsal
    spec: MethodSignature
    arguments: list[Any]
    expected: bytes | None


def prepare(machine: Registry, call: Call, expected: bytes | None = None) -> Prepared:
    """Decode the arguments of a step, and add the defaults. Raises `UsageError`."""
    method: Any = getattr(type(machine), call.name, None)
    # Until the cluster has the level of a method, a member may lack it, and all have to fail alike.
    is_enabled = level_of(method) <= max(machine._level, Since.TRANSACTIONS)
    if (rehearsal := rehearsal_of(method)) is None or not is_enabled:
        raise UsageError(f"{call.name!r:.100} cannot be a step of a transaction")
    spec = spec_of(method, machine)
    arguments = spec.logged_arguments(call, Since.TRANSACTIONS)
    if len(arguments) < len(spec.names):
        arguments += (spec.signature.parameters[name].default for name in spec.names[len(arguments) :])
    return Prepared(method, rehearsal, spec, arguments, expected)


def prepare_all(machine: Registry, steps: Sequence[LoggedStep]) -> list[Prepared]:
    """Decode the steps of a transaction. Raises `UsageError`."""
    check_count(len(steps))
    return [prepare(machine, _decode(each.call), each.expected) for each in steps]


def check_count(steps: int) -> None:
    if steps > STEPS_MAX:
        raise UsageError(
            f"a transaction can have at most {STEPS_MAX:,} steps: set several keys in one step with `update`"
        )


def _decode(call: bytes) -> Call:
    # Admission has only seen bytes. Deep nesting could exhaust the stack of every member.
    if is_too_deep(msgspec.Raw(call)):
        raise UsageError("a step of the transaction is nested too deeply")
    try:
        return decode_call(call)
    except DECODE_ERRORS as error:
        raise UsageError(f"a step of the transaction is not an encoded call: {error}") from None


def rehearse_all(steps: Sequence[Prepared], draft: Draft) -> list[tuple[int, bytes]]:
    """Rehearse the steps in order, and return `Outcome.unmet`.

    It goes on after a condition that does not hold, because the client may find that the value is equal
    although its bytes are not. The client then needs only one more attempt for all such conditions.
    """
    unmet: list[tuple[int, bytes]] = []
    size = 0
    for place, each in enumerate(steps):
        try:
            result = each.rehearsal(draft, *each.arguments)
            size += len(result) if type(result) is bytes else 0
            if size > RESULTS_BYTES_MAX:
                raise UsageError(f"the steps of a transaction can read at most {RESULTS_BYTES_MAX:,} bytes")
        except MemoryError, RecursionError:
            raise
        except Exception:
            if unmet:  # The condition may be there to prevent this very error.
                break
            raise
        if each.expected is not None and (found := each.spec.results.encode(result)) != each.expected:
            unmet.append((place, found))
    return unmet


def run_all(machine: Registry, steps: Sequence[Prepared]) -> list[bytes]:
    """Run steps that have been rehearsed, and return `Outcome.results`."""
    results = []
    for each in steps:
        result = each.method(machine, *each.arguments)
        results.append(each.spec.results.encode(result) if each.expected is None else b"")
    return results


def rehearse_size(kind: type[Structure]) -> Rehearsal:
    """Return the rehearsal of the query for the number of items."""

    def rehearse(draft: Draft, name: str) -> int:
        change = draft.of(kind, name)
        return len(change.found.battery) + change.items

    return rehearse


def commands_among(steps: Sequence[Prepared]) -> list[Prepared]:
    return [each for each in steps if kind_of(each.method) == "command"]


def topics_of(machine: Registry, steps: Sequence[Prepared]) -> list[Hashable] | None:
    """Return the topics that steps have changed, or None for all: see `oarlock.machine.topics`."""
    changed: dict[Hashable, None] = {}
    scopes = {name: scope_of(machine, name) for name in dict.fromkeys(each.spec.name for each in steps)}
    for each in commands_among(steps):
        scope = scopes[each.spec.name]
        if scope is None or (topics := scope(machine, each.arguments)) is None:
            return None
        changed.update(dict.fromkeys(topics))
    return list(changed)
