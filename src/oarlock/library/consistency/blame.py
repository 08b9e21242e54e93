"""`Blame`: finds the command that has made the states differ, and has its new calls refused.

No search of the code finds every command that is not deterministic. Once the states differ without a
majority, nobody can be repaired, and each further call may give an answer that a lost disk takes back.

All members can refuse a command at once, so in doubt, none is blamed. Results alone prove nothing: a command
that returns a set as a list has different results, and does no harm. Nor do states alone: a command may store
that list, or how long it took. So a command is blamed if both differ, or if the field that differs has a
random default, which only this command can have used.

A deployment that no member notices, such as that of a library, looks the same. But it needs a restart. So the
states must have been equal since the last one, and a refusal ends with the next one, unless two versions of
the code cannot explain it.
"""

import logging
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from oarlock.library.consistency.checksum_messages import ResultChecksums
from oarlock.library.consistency.randomness_in_commands import HOW_TO_EXEMPT
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import Program, is_known_library
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.sources import Default, random_defaults
from oarlock.machine.analysis.uses import CONSTRUCTORS, Uses
from oarlock.machine.declare import kind_of, options_of
from oarlock.machine.fingerprints import conflicts
from oarlock.machine.snapshots.state_sums import SumKey
from oarlock.machine.versions import BUILT_IN
from oarlock.raft import NodeId

_log = logging.getLogger("oarlock.library")


_NO_COMMAND = ""
"""Stands for the other code that can reach the state: constructors, `restore`, upgrades and queries."""


class _Code(NamedTuple):
    """What a command, and all that it may call, visibly does."""

    uses: Uses
    reached: list[Any]
    """See `Reach.code`."""
    defaults: list[Default]
    """See `random_defaults`."""


class _Suspect(NamedTuple):
    first: int
    """Where the command's results have first differed since the states were equal."""
    results: set[bytes]
    """The checksums of those that differ from this member's."""


class _Cause(NamedTuple):
    command: str
    evidence: str
    is_lasting: bool
    """False if a deployment that is under way would give the same evidence."""


class Blame:
    """Blames the command whose results differed first, or else the one whose random default differs."""

    def __init__(self, adapter: MachineAdapter) -> None:
        self._adapter = adapter
        self._scanned: dict[NodeId, int] = {}
        """Up to which index each member's results have been compared."""
        self._suspects: dict[str, _Suspect] = {}
        self._harmless: set[str] = set()
        """The commands whose results have differed while the states stayed equal."""
        self._equal_at = 0
        self._differing_at = 0
        """The first index after `_equal_at` at which the states differed, or 0."""
        self._restarted_at: int | None = None
        """The index at which a member may have restarted, unless the states have been equal since."""
        self._lost: set[NodeId] = set()
        """The peers to which this member has ever lost its connection."""
        self._provisional: list[str] = []
        """The refusals that the next restart ends."""
        self._codes: dict[str, _Code] = {}

    def note_connection(self, peer: NodeId, is_connected: bool) -> None:
        """Note that a connection was established or lost. A peer that returns may run other code."""
        if not is_connected:
            self._lost.add(peer)
        if peer in self._lost:  # Its reports may arrive before this member has connected to it again.
            self._restarted_at = self._adapter.applied_index
        while is_connected and peer in self._lost and self._provisional:
            name = self._provisional.pop()
            del self._adapter.commands.refused[name]
            _log.warning("the command %s is allowed again, because a member may have new code", name)

    def note_results(self, received: Mapping[NodeId, Collection[ResultChecksums]]) -> None:
        """Compare the results that have arrived, as far as this member has applied the log."""
        own = self._adapter.fingerprints
        self._scanned = {member: self._scanned.get(member, 0) for member in received}
        for member, messages in received.items():
            for theirs in messages:
                start = max(self._scanned[member], self._equal_at) + 1
                first = max(theirs.first, own.first, start)
                last = min(theirs.last, own.last)
                if (ours := own.between(first, last)) is None:
                    continue
                self._scanned[member] = last
                if not self._equal_at and self._may_have_commands(start, first - 1):
                    self._restarted_at = first  # This member has only replayed what the peer ran earlier.
                for place in conflicts(ours, theirs.between(first, last)):
                    self._note_conflict(first + place, theirs.between(first + place, first + place))

    def _may_have_commands(self, first: int, last: int) -> bool:
        own = self._adapter.fingerprints
        return first < own.first or any(not name.startswith(BUILT_IN) for name in own.names(first, last))

    def _note_conflict(self, index: int, result: bytes) -> None:
        for name in self._adapter.fingerprints.names(index, index):
            if name not in self._suspects or index < self._suspects[name].first:
                self._suspects[name] = _Suspect(index, set())
            if index == self._suspects[name].first:
                self._suspects[name].results.add(result)

    def note_equal_states(self, index: int) -> None:
        if index < max(self._equal_at, self._differing_at):
            return
        cleared = [name for name, each in self._suspects.items() if each.first <= index]
        if not self._differing_at:  # Otherwise, a repair has made the states equal.
            self._harmless.update(cleared)
        for name in cleared:
            del self._suspects[name]
        self._equal_at, self._differing_at = index, 0
        if self._restarted_at is not None and self._restarted_at <= index:
            self._restarted_at = None

    def note_different_states(self, index: int) -> None:
        if index > self._equal_at:
            self._differing_at = min(index, self._differing_at or index)

    def refuse_cause(self, differing: Sequence[SumKey]) -> None:
        """Refuse new calls of the command that has left the states without a majority, if that is known."""
        commands = self._adapter.commands
        if (cause := self._cause(differing)) is None or cause.command in commands.refused:
            return
        name, evidence, is_lasting = cause
        refusal = (
            f"the command {name} is refused, because {evidence}, and no majority of the members has the same "
            "state. This command is not deterministic, or reads what such a command has stored. Correct "
            f"that, and restart the members. To allow the command, declare it with {HOW_TO_EXEMPT}"
        )
        _log.error("%s", refusal)
        names = [each for each, command in commands.by_name.items() if command.name == name]
        commands.refused |= dict.fromkeys(names, refusal)
        if not is_lasting:
            self._provisional += names

    def _cause(self, differing: Sequence[SumKey]) -> _Cause | None:
        adapter, commands = self._adapter, self._adapter.commands.by_name
        if not adapter.execution.replay_runs_code or adapter.replaced_at > self._equal_at:
            return None  # The states may have differed in the snapshot that this member has loaded.
        if self._restarted_at is not None:
            return None
        ran = [
            name for name, index in adapter.last_run.items() if index > self._equal_at and name in commands
        ]
        if any(options_of(commands[name].method).is_exempt for name in ran):
            return None  # An exempt command may have changed the state, without a sign in its result.
        suspects = [
            (first, name)
            for name, (first, _) in self._suspects.items()
            if first <= self._differing_at and name not in self._harmless and self._touches(name, differing)
        ]
        if not suspects:
            return self._user_of_random_default(ran, differing)
        first, name = min(suspects)
        # A battery's command only shows what another command has done.
        if is_known_library(commands[name].method.__module__):
            return None
        has_three_results = len(self._suspects[name].results) > 1
        return _Cause(name, f"it had different results at index {first}", is_lasting=has_three_results)

    def _user_of_random_default(self, ran: list[str], differing: Sequence[SumKey]) -> _Cause | None:
        """Return the command that alone can have filled a differing field, and with a random default."""
        in_time = self._adapter.fingerprints.names(self._equal_at + 1, self._differing_at)
        for name in (each for each in ran if each in in_time):
            code = self._code_of(name)
            for record, field, *_ in code.defaults:
                keys = [key for key in differing if field in key.path.split(".")[1:]]
                if record not in code.reached or not self._touches(name, keys):
                    continue
                others = [self._code_of(each) for each in (*ran, _NO_COMMAND) if each != name]
                is_assigned = any(field in each.uses.assigned for each in (code, *others))
                if not is_assigned and not any(record in each.reached for each in others):
                    evidence = f"the default of {record.__name__}.{field} has another value on each member"
                    return _Cause(name, evidence, is_lasting=True)
        return None

    def _touches(self, name: str, differing: Sequence[SumKey]) -> bool:
        """Whether a command may use an attribute that differs. A checksum of a whole part may hide any."""
        if (command := self._adapter.commands.by_name.get(name)) is None:
            return False
        if is_known_library(command.method.__module__):  # `Reach` only reads the application's code.
            return True
        uses, names = self._code_of(name).uses, {each for key in differing for each in key.path.split(".")}
        is_named = uses.mentions(names) or not uses.assigned.isdisjoint(names)
        return is_named or any(key.column is None for key in differing)

    def _code_of(self, name: str) -> _Code:
        if name not in self._codes:
            adapter = self._adapter
            classes = [type(each) for each in (adapter.backend.machine, *adapter.parts)]
            roots = [adapter.commands.by_name[name].method] if name else _other_methods(classes)
            program, defaults = Program(classes), []
            reach = Reach(program, [*roots, *classes])
            with suppress(Exception):  # Looking at a program can run any of its code, and only proof counts.
                defaults = [each for found in reach.functions for each in random_defaults(found, program)]
            self._codes[name] = _Code(reach.uses(), reach.code(), defaults)
        return self._codes[name]


def _other_methods(classes: Sequence[type]) -> list[Any]:
    members = (item for cls in classes for base in cls.__mro__ for item in vars(base).items())
    names = (*CONSTRUCTORS, "restore")
    return [each for name, each in members if name in names or kind_of(each) not in (None, "command")]
