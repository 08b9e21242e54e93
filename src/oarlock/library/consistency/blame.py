"""`Blame`: finds the command that has made the states differ, and has its new calls refused.

No search of the code finds every command that is not deterministic. Once the states differ without a
majority, nobody can be repaired, and each further call may give an answer that a lost disk takes back.

All members can refuse a command at once, so in doubt, none is blamed. Results alone prove nothing: a command
that returns a set as a list has different results, and does no harm.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence

from oarlock.library.consistency.checksum_messages import ResultChecksums
from oarlock.library.consistency.randomness_in_commands import HOW_TO_EXEMPT
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import Program, is_known_library
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import Uses
from oarlock.machine.declare import options_of
from oarlock.machine.fingerprints import conflicts
from oarlock.machine.snapshots.state_sums import SumKey
from oarlock.raft import NodeId

_log = logging.getLogger("oarlock.library")


class Blame:
    """Of the commands that use an attribute that differs, blames the first whose results differed."""

    def __init__(self, adapter: MachineAdapter) -> None:
        self._adapter = adapter
        self._scanned: dict[NodeId, int] = {}
        """Up to which index each member's results have been compared."""
        self._suspects: dict[str, int] = {}
        """The first index at which each command's results have differed since the states were equal."""
        self._harmless: set[str] = set()
        """The commands whose results have differed while the states stayed equal."""
        self._equal_at = 0
        self._differing_at = 0
        """The first index after `_equal_at` at which the states differed, or 0."""
        self._uses: dict[str, Uses] = {}

    def note_results(self, received: Mapping[NodeId, Collection[ResultChecksums]]) -> None:
        """Compare the results that have arrived, as far as this member has applied the log."""
        own = self._adapter.fingerprints
        self._scanned = {member: self._scanned.get(member, 0) for member in received}
        for member, messages in received.items():
            for theirs in messages:
                first = max(theirs.first, own.first, self._scanned[member] + 1, self._equal_at + 1)
                last = min(theirs.last, own.last)
                if (ours := own.between(first, last)) is None:
                    continue
                self._scanned[member] = last
                for place in conflicts(ours, theirs.between(first, last)):
                    for name in own.names(index := first + place, index):
                        self._suspects[name] = min(index, self._suspects.get(name, index))

    def note_equal_states(self, index: int) -> None:
        if index < max(self._equal_at, self._differing_at):
            return
        cleared = [name for name, first in self._suspects.items() if first <= index]
        if not self._differing_at:  # Otherwise, a repair has made the states equal.
            self._harmless.update(cleared)
        for name in cleared:
            del self._suspects[name]
        self._equal_at, self._differing_at = index, 0

    def note_different_states(self, index: int) -> None:
        if index > self._equal_at:
            self._differing_at = min(index, self._differing_at or index)

    def refuse_cause(self, differing: Sequence[SumKey]) -> None:
        """Refuse new calls of the command that has left the states without a majority, if that is known."""
        commands = self._adapter.commands
        if (name := self._cause(differing)) is None or name in commands.refused:
            return
        refusal = (
            f"the command {name} is refused, because it had different results at index "
            f"{self._suspects[name]}, and no majority of the members has the same state. This command is not "
            "deterministic, or reads what such a command has stored. Correct that, and restart the members. "
            f"To allow the command, declare it with {HOW_TO_EXEMPT}"
        )
        _log.error("%s", refusal)
        commands.refused |= {
            each: refusal for each, command in commands.by_name.items() if command.name == name
        }

    def _cause(self, differing: Sequence[SumKey]) -> str | None:
        adapter, commands = self._adapter, self._adapter.commands.by_name
        if not adapter.execution.replay_runs_code or adapter.replaced_at > self._equal_at:
            return None  # The states may have differed in the snapshot that this member has loaded.
        ran = [
            name for name, index in adapter.last_run.items() if index > self._equal_at and name in commands
        ]
        if any(options_of(commands[name].method).is_exempt for name in ran):
            return None  # An exempt command may have changed the state, without a sign in its result.
        suspects = [
            (first, name)
            for name, first in self._suspects.items()
            if first <= self._differing_at and name not in self._harmless and self._touches(name, differing)
        ]
        if not suspects:
            return None
        name = min(suspects)[1]
        # A battery's command only shows what another command has done.
        return None if is_known_library(commands[name].method.__module__) else name

    def _touches(self, name: str, differing: Sequence[SumKey]) -> bool:
        """Whether a command may use an attribute that differs. A checksum of a whole part may hide any."""
        if (command := self._adapter.commands.by_name.get(name)) is None:
            return False
        if is_known_library(command.method.__module__):  # `Reach` only reads the application's code.
            return True
        if name not in self._uses:
            classes = [type(each) for each in (self._adapter.backend.machine, *self._adapter.parts)]
            self._uses[name] = Reach(Program(classes), [command.method, *classes]).uses()
        uses, names = self._uses[name], {each for key in differing for each in key.path.split(".")}
        is_named = uses.mentions(names) or not uses.assigned.isdisjoint(names)
        return is_named or any(key.column is None for key in differing)
