"""`ReplayCheck`: decides whether a replay has reproduced what was acknowledged.

A member that starts *replays* the log since its last snapshot, with its current code. If the code has
changed, old commands may have another effect, and acknowledged writes would silently be lost. A comparison
with other members would not show that, because all of them may have restarted with the same new code.

So the invariant is that **changed code goes on from a replay only if that has the outcome of the previous
run**. The evidence is what that run has recorded: a checksum of each result, checksums of the state at some
indexes, and its `Code`. An equal state confirms all entries before it, so the check only has to judge those
after the last such index, `equal_at`. A replay that is *refused* halts the member, and leaves the log from
which the previous code can rebuild the state. One that is *reported* goes on, and logs an error.

| evidence | changed code | unchanged code |
|---|---|---|
| the state differs | refused | reported |
| a result differs, but a later state is equal | accepted | accepted |
| a result differs | refused | refused, unless `Excuses` has one; then reported |
| no complete checksum of the state follows a changed command | refused | |

A refusal can halt all members at once, and unchanged code has no previous version to return to. So it is only
refused for a result, which a caller may have had. A state can differ harmlessly. A canary that returns to the
majority's code is never refused: see `RecordedChecksums.canary_of`.

Logged statements do not depend on the code. Their replay is only verified with another version of SQLite.
"""

import logging
from collections.abc import Sequence
from contextlib import closing

from oarlock.errors import DECODE_ERRORS
from oarlock.host.advice import wording
from oarlock.host.clock import monotonic
from oarlock.library.consistency.checksum_files import RecordedChecksums
from oarlock.library.consistency.excuses import Excuses
from oarlock.library.consistency.extension_checksums import extension_sums
from oarlock.library.consistency.randomness_in_commands import HOW_TO_EXEMPT
from oarlock.library.versions.code_identity import Code, had_same_files
from oarlock.library.versions.code_rules import ReplayDiffers
from oarlock.machine import CaptureFailed, Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.built_in.extensions import ENABLE
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.compatibility import SILENT, may_be_silent, mismatches
from oarlock.machine.fingerprints import SUM_BYTES, conflicts
from oarlock.machine.snapshots.state_sums import LIVE, LOSSY, StateSums, comparable, parse_sums, paths_of
from oarlock.machine.values.calls import decode_call

_log = logging.getLogger("oarlock.library")

_STATES_MAX = 16
"""Maximum number of state checksums verified during replay. More checksums narrow down a mismatch better."""
_STATE_SECONDS = 1.0
"""Time budget for verifying state checksums during replay. The last checksum is always verified."""
NAMES_MAX = 5
"""Maximum number of commands or attributes that the report of a mismatch lists."""


class ReplayCheck:
    """Verifies the entries that are applied from now on. Its methods raise `ReplayDiffers`.

    Args:
        code: The running code. None is for a trial of new code: every difference is refused.
        directory: Where the checksums are, for messages.

    Attributes:
        last: The index of the last recorded result or state, at which `reached` gives the verdict.
        stops: The indexes at which `reached` has to be called.
        equal_at: The last index at which the state was known to be right.
        problem: What is wrong with a replay that was accepted nevertheless, or "".
    """

    def __init__(
        self,
        adapter: MachineAdapter,
        recorded: RecordedChecksums,
        code: Code | None = None,
        directory: str = "",
    ) -> None:
        self._adapter, self._results, self._directory = adapter, recorded.results, directory
        self._code, self._earlier = code, recorded.code
        self.is_unchanged = bool(code and recorded.code and code.whole == recorded.code.whole)
        self.is_changed = recorded.code is not None and not self.is_unchanged
        self._is_edited = _has_other_files(code, recorded.code, adapter)
        indexes = sorted(index for index in recorded.states if index > adapter.applied_index)
        self._states = {
            index: recorded.states[index] for index in indexes[:: -(len(indexes) // _STATES_MAX + 1)]
        }
        self.last = max([recorded.last, *indexes])
        self.stops = [index for index in sorted({*self._states, self.last}) if index > adapter.applied_index]
        self.problem = ""
        self._seconds = 0.0
        self._lossy = bool(indexes) and not {LOSSY, LIVE}.isdisjoint(recorded.states[indexes[-1]])
        """Whether a clean stop of the previous code would not have written a snapshot."""
        may_contradict = self.is_unchanged and directory and isinstance(adapter.backend, ObjectBackend)
        self._excuses = Excuses(adapter) if may_contradict and self.stops else None
        ours, theirs = adapter.schema.parameters, recorded.code.parameters if recorded.code else {}
        adapter.commands.other_versions.learn(ours, theirs)
        self._reshaped = {
            name: (ours[name], each, checksum(each))
            for name, each in theirs.items()
            if name in ours and may_be_silent(ours[name], each)
        }
        self.restart()

    def restart(self) -> None:
        """Note that the current state is right."""
        self.equal_at = self._adapter.applied_index
        self._states = {index: each for index, each in self._states.items() if index > self.equal_at}
        self._other_result: tuple[str, int] | None = None
        self._contradiction: tuple[str, int] | None = None
        """The first other result of unchanged code for which there is no excuse."""

    @property
    def is_acceptable(self) -> bool:
        """Whether the code is unchanged, and no result so far would have it refused."""
        return self.is_unchanged and self._contradiction is None

    def note_other_build(self) -> None:
        """Note that the entries are another automatic build's, which covers settings that `Code` does not."""
        # Another revision of the analysis can give the same program another build.
        if self._code and self._earlier and self._code.revision == self._earlier.revision:
            self.is_unchanged = False

    def observe_results(self) -> None:
        """Look at the results of the replay, if their values can matter."""
        self._adapter.fingerprints.observe(None if self._excuses is None else self._note_result)

    def _note_result(self, index: int, result: object) -> None:
        fingerprints = self._adapter.fingerprints
        if index >= self.last:
            fingerprints.observe(None)
        for start, sums in self._results:
            if start > index:
                break
            theirs = bytes(sums[SUM_BYTES * (index - start) : SUM_BYTES * (index + 1 - start)])
            if theirs and self._excuses and theirs != fingerprints.between(index, index):
                self._excuses.note_other_result(index, result, theirs)

    def check_meaning(self, commands: Sequence[Command], inherited_at: int = 0) -> None:
        """Refuse the calls of the previous code that this code would decode differently.

        Args:
            inherited_at: See `BuildTracker`.
        """
        for command in commands if self._reshaped and self._adapter.execution.replay_runs_code else ():
            try:
                call = decode_call(command.data)
                ours, theirs, shape = self._reshaped[call.name]
            except (KeyError, *DECODE_ERRORS):
                continue
            tenure = self._adapter.extensions.tenure
            is_inherited = command.index <= inherited_at and not tenure.voids(call.tenure)
            if tenure.stamp and self._directory and not is_inherited:
                continue  # On a member, the other calls of another build are void, or never get here.
            if command.index <= self.last or (call.shape == shape and not call.original):
                for each in mismatches(encode_value(call.arguments), ours, theirs):
                    if each.problem in SILENT:
                        text = f"this code would misread the command {call.name} at index {command.index}"
                        raise ReplayDiffers(f"{text}: {each.text}", index=command.index)

    def check_results(self, first: int, sums: bytes) -> None:
        recorded, end = self._results, first + len(sums) // SUM_BYTES
        while recorded and recorded[0][0] < end:
            start, expected = recorded[0]
            low = max(first, start)
            theirs = bytes(expected[SUM_BYTES * (low - start) : SUM_BYTES * (end - start)])
            for place in conflicts(sums[SUM_BYTES * (low - first) :][: len(theirs)], theirs):
                self._note_conflict(low + place)
            if start + len(expected) // SUM_BYTES > end:
                break
            recorded.popleft()
        if not self._states:  # No checksum can confirm the replay any more.
            self._refuse_contradiction()

    def _note_conflict(self, index: int) -> None:
        name = "".join(self._adapter.fingerprints.names(index, index))
        subject = f"the command {name or 'in a session'} at index {index}"
        found = f"{subject} has another result than when it was first applied", index
        self._other_result = self._other_result or found
        if self._code is None:
            self._differs(*found)
        if self._excuses is not None and not self._excuses.covers(name, index):
            self._contradiction = self._contradiction or found

    def _refuse_contradiction(self) -> None:
        if self._contradiction is None or not (
            self.is_unchanged and self._adapter.execution.replay_runs_code
        ):
            return
        text, index = self._contradiction
        self._blame_validators(text, index)
        raise ReplayDiffers(
            f"{text}, although the code is unchanged: it is not deterministic",
            "To keep what was acknowledged, restore what the command depends on, such as a file, or start a "
            f"member that still has the state. To accept the new outcome instead, {self._how_to_accept()}. "
            f"Then correct the command, or if its result may differ, declare it with {HOW_TO_EXEMPT}",
            index,
        )

    def reached(self) -> None:
        index = self._adapter.applied_index
        expected = self._states.pop(index, None)
        if expected is not None and not self._states and not self._adapter.snapshots_enabled:
            self._lossy = False  # A checksum from before the first feature level has its marks for any class.
        if self.is_certain:
            self.restart()
        elif expected is not None and (self._seconds <= _STATE_SECONDS or not self._states):
            self._check_state(expected)
        if not self._states:
            self._refuse_contradiction()
        if index < self.last:
            return
        if self._other_result is not None:
            self._differs(*self._other_result)
        elif changed := self._changed():
            text = (
                f"the code of {', '.join(changed[:NAMES_MAX])} has changed, and no checksum shows that the "
                f"entries from index {self.equal_at + 1} to {index} still have the same effect"
            )
            if (
                self._is_edited
                and self._adapter.snapshots_enabled
                and self._adapter.has_sums
                and not self._lossy
            ):
                self._differs(text)
            self._report(text)  # The previous code cannot write the snapshot that a refusal would ask for.
        elif not self.needs_no_code:
            self._warn_of_other_python()
        elif (keeper := self._adapter.backend.keeper) and keeper.changed_at > self.equal_at:
            # Without code, this is a tool that computes the past, which no clean stop protects.
            needed = engine_in(self.earlier_python) if self._code is None else ""
            warn_of_other_sqlite(self.equal_at + 1, index, self._adapter.backend.engine, needed)

    @property
    def earlier_python(self) -> str:
        """The `Code.python` of the previous run, or "" if that has left no record."""
        return "" if self._earlier is None else self._earlier.python

    @property
    def needs_no_code(self) -> bool:
        """Whether only logged statements have changed the state since it was last known to be right."""
        execution = self._adapter.execution
        return not execution.replay_runs_code and execution.code_needed_until <= self.equal_at

    @property
    def is_certain(self) -> bool:
        """Whether, in addition, they have run on the same SQLite before."""
        is_same = self._earlier is None or self._earlier.python.endswith(self._adapter.backend.engine)
        return self.needs_no_code and is_same

    def _warn_of_other_python(self) -> None:
        """Say so if a command may have been edited, but its bytecode cannot show that."""
        code, earlier = self._code, self._earlier
        if code is None or earlier is None or code.python == earlier.python:
            return
        if self._is_edited and (names := self.ran()):
            _log.warning(
                "the source files may have changed, and bytecode of %s cannot be compared with that of %s: "
                "the entries from index %d to %d have the same results, but an edit of %s would go "
                "unnoticed. Stop a member cleanly before you change its Python",
                earlier.python,
                code.python,
                self.equal_at + 1,
                self.last,
                ", ".join(names[:NAMES_MAX]),
            )

    def ran(self) -> list[str]:
        """Return the commands that have run since the state was last known to be right."""
        return [
            name for name, index in self._adapter.last_run.items() if index > self.equal_at and name != ENABLE
        ]

    def _changed(self) -> list[str]:
        return self._code.changed(self._earlier, self.ran()) if self._code and self._earlier else []

    def _check_state(self, recorded: StateSums) -> None:
        began, index = monotonic(), self._adapter.applied_index
        try:
            sums = state_sums(self._adapter)
        except CaptureFailed:
            return  # The next attempt to write a snapshot reports this failure.
        self._seconds += monotonic() - began
        stated = {0: parse_sums(recorded), 1: parse_sums(sums)}
        before, now = comparable(stated, ordered=bool(self._changed())).values()
        if keys := [key for key, value in before.items() if now.get(key, value) != value]:
            if LIVE in recorded and not (self._is_edited and self._changed()):
                return  # These checksums include caches, which a query may have filled.
            where = ", ".join(paths_of(keys)[:NAMES_MAX])
            names = ", ".join(self.ran()[:NAMES_MAX])
            text = (
                f"the commands from index {self.equal_at + 1} to {index} ({names}) leave another state than "
                f"when they were first applied{where and f', in {where}'}"
            )
            self._differs(*(self._other_result or (text, 0)))
        elif before and before.keys() <= now.keys():
            complete = before.keys() == now.keys() or not self._changed()
            if complete and (self._other_result is None or LOSSY not in recorded):
                self.restart()
        elif before and self._earlier is None:  # compat-data: 0.2
            self._report("the type of the state has changed, so the checksums of Oarlock 0.2 do not cover it")

    def _blame_validators(self, text: str, index: int) -> None:
        if self.is_unchanged and self._adapter.has_skipped_validators:
            # A command that runs such a validator itself now fails, which would undo what was acknowledged.
            text += ", probably because it runs a validator that now rejects a stored value"
            advice = "Let that validator accept the value, for example by checking dates only in the caller"
            raise ReplayDiffers(text, f"{advice}. To accept the new outcome, {self._how_to_accept()}", index)

    def _differs(self, text: str, index: int = 0) -> None:
        self._blame_validators(text, index)
        if self.is_unchanged:
            self._report(f"{text}, although the code is unchanged: it is not deterministic")
        elif self._corrects_lost_anchors():
            self._report(f"{text}: Oarlock 0.3 had cut a cache off from the state, so the new outcome stands")
        else:
            raise ReplayDiffers(text, self._advice(), index)

    def _corrects_lost_anchors(self) -> bool:  # compat-data: 0.3
        """Whether the recorded run has lost writes in a cache, which its commands now put into the state.

        To refuse would send the operator back to 0.3, whose next snapshot would lose them for good.
        """
        code, earlier, adapter = self._code, self._earlier, self._adapter
        if code is None or earlier is None or earlier.keeps_anchors:
            return False
        is_same = all(code.commands.get(name) == earlier.commands.get(name) for name in self.ran())
        return is_same and adapter.replaced_at > 0 and adapter.backend.has_anchors

    def _report(self, problem: str) -> None:
        if not self.problem:
            self.problem = problem
            _log.error("the replay of the log is not verified: %s", problem)

    def _advice(self) -> str:
        if self._code is None:
            return ""
        cause = "The code has changed, or is not deterministic"
        if self._earlier is not None and self._earlier.python != self._code.python:
            cause += f"; it ran on {self._earlier.python}, and now runs on {self._code.python}"
        first = "start the previous code and stop it cleanly, which writes a snapshot"
        if self.needs_no_code:
            return (
                "SQLite has changed. To keep what was acknowledged, start the members with the previous "
                "SQLite, wait until they are healthy, and stop them cleanly. To accept the new outcome "
                f"instead, {self._how_to_accept()}"
            )
        if not self._adapter.can_snapshot:
            first = "annotate the attributes in the body of the previous class, run it, and stop it cleanly"
        elif not self._adapter.snapshots_enabled:
            first = (
                f"start the previous code, {wording().how_to_upgrade}, and stop it cleanly, which writes a "
                "snapshot"
            )
        elif self._lossy or self._earlier is None:
            first = (
                "start the previous code, correct what its snapshots omit unless that is a cache, call "
                "`snapshot()`, and stop it"
            )
        return (
            f"{cause}. To keep what was acknowledged, {first}, and then deploy again; or let old entries "
            "run as they did, with oarlock.machine_version(). To accept the new outcome instead, "
            f"{self._how_to_accept()}"
        )

    def _how_to_accept(self) -> str:
        return (
            f"stop this member, remove {self._directory} and start it again. Do the same on every other "
            "member that says so"
        )


def _has_other_files(code: Code | None, earlier: Code | None, adapter: MachineAdapter) -> bool:
    if code is None or earlier is None:
        return False
    return code.sources != earlier.sources and not had_same_files(earlier, adapter)


def warn_of_other_sqlite(first: int, last: int, engine: str, needed: str = "") -> None:
    advice = "Before you change SQLite, stop all members cleanly"
    if needed:
        advice = f"To get the values of that time, use a Python with {needed}"
    _log.warning(
        "the entries from index %d to %d were logged with another SQLite, and no checksum shows that %s "
        "computes the same values from them. %s",
        *(first, last, engine, advice),
    )


def engine_in(python: str) -> str:
    """Return the SQLite that `Code.python` names, or ""."""
    return python.partition(" with ")[2]


def state_sums(machine: MachineAdapter) -> StateSums:
    """Compute the checksums of the current state. This call blocks. Raises `CaptureFailed`."""
    sums: StateSums = {}
    if (capture := machine.capture_state()) is not None:
        sums = extension_sums(machine)
        with closing(capture):
            for _ in capture.add_checksums(sums):
                pass
    return machine.without_local(sums)
