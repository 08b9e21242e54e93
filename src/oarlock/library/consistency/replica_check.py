"""Consistency check: compares the results and the state of an application's replicas.

Twice a second, each member sends the others the checksums of its latest results. Every few seconds, and soon
after a mismatch, the leader picks an index, and all members exchange checksums of their state at that index.
Comparing results is not enough, because a command can change the state differently on two members and still
return the same result.

Each member determines independently which checksum has a majority (`oarlock.runtime.divergence`). If a
member's state checksum differs from the majority's, the member fetches the majority's state
(`oarlock.library.consistency.repair`). If one of a member's results differs from the majority's, queries on
that member wait until its state is verified. If no checksum has a majority, all members report the mismatch
and continue.

Members may run different code. They compare the attributes that both have
(`oarlock.machine.snapshots.state_sums`). A deployment that adds an attribute or changes a command leaves no
majority, because each member has run the new code since its own restart. If that explains a difference, they
follow the member that has run it longest.
"""

from __future__ import annotations

import asyncio
import logging
from array import array
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress

import msgspec

from oarlock.host.clock import monotonic
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.extension_checksums import extension_sums, mark_disabled
from oarlock.library.consistency.repair import Repair
from oarlock.library.consistency.replay_check import NAMES_MAX, state_sums
from oarlock.library.in_thread import in_thread
from oarlock.library.peer_messages import send, subscribe
from oarlock.machine import CaptureFailed
from oarlock.machine.fingerprints import REMEMBERED, SUM_BYTES, conflict, first_conflict
from oarlock.machine.snapshots.state_sums import LIVE, Checkable, StateSums, comparable, describe, part_of
from oarlock.raft import NodeId
from oarlock.runtime import Runtime
from oarlock.runtime.divergence import Verdict, agreed_value, judge
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.pacing import throttled
from oarlock.runtime.status import Difference

_log = logging.getLogger("oarlock.library")

INTERVAL = 0.5
"""Seconds between two comparisons of results."""
STATE_INTERVAL = 2.0
"""Minimum number of seconds between two comparisons of the state."""
_STATE_SHARE = 100
"""Checksums of the state take at most 1/_STATE_SHARE of a member's time, unless results differ."""
_URGENT_SHARE = 5
_SMALL_SECONDS = 0.05
"""A state is small if its checksums take no more CPU time than this."""
_DISPUTE_INTERVALS = 4
"""Number of check intervals for which a member waits for missing checksums after a result mismatch."""
_KEPT = 8
"""How many recent checksums are kept: messages per member for results, and log indexes for the state."""
_REPORTS_MAX = 20
"""Maximum number of commands for which a mismatch is logged."""


class ResultChecksums(msgspec.Struct, frozen=True, tag="results"):
    """An out-of-band message with the checksums of the results, starting at index `first`."""

    first: int
    sums: bytes

    def between(self, first: int, last: int) -> bytes:
        return self.sums[SUM_BYTES * (first - self.first) : SUM_BYTES * (last + 1 - self.first)]

    @property
    def last(self) -> int:
        return self.first + len(self.sums) // SUM_BYTES - 1


class ChecksumRequest(msgspec.Struct, frozen=True, tag="compare"):
    """The leader's out-of-band request for the checksums of the state at an index."""

    index: int


class StateChecksums(msgspec.Struct, frozen=True, tag="state"):
    """The response to a `ChecksumRequest`, which is broadcast to all members."""

    index: int
    sums: StateSums
    schema: int = 0
    since: int = 0
    """The index from which the sender has run new code; 0 if that cannot explain a difference."""
    sources: int = 0
    ran_new_logic: bool = False
    """Whether the sender has run a command that its latest deployment has changed."""


Message = ResultChecksums | ChecksumRequest | StateChecksums


class ReplicaCheck:
    """Compares one replica of a state machine with the others.

    Attributes:
        trusted: Cleared when one of this member's results differs from the majority's, until the state has
            been verified.
        restorable: The index of the latest change whose state is small, and would be restored exactly.
        holding: Holds requests back while this member follows another. A majority may follow at once.
    """

    def __init__(
        self,
        runtime: Runtime,
        machine: CheckedMachine,
        repair: Repair,
        pythons: Callable[[], str],
        cpu_time: Callable[[], float],
    ) -> None:
        self._pythons, self._cpu_time = pythons, cpu_time
        self._runtime = runtime
        self._checked = machine
        self._machine = machine.adapter
        self._repair = repair
        self._clock = asyncio.get_running_loop().time
        self.trusted = asyncio.Event()
        self.trusted.set()
        self.holding: Callable[[], AbstractAsyncContextManager[None]] = nullcontext
        self._sent = self._compared = 0
        """The last log index whose result checksum was sent, and the last one that was compared."""
        self._results: dict[NodeId, deque[ResultChecksums]] = {}
        self._waited = 0
        self._states: dict[int, dict[NodeId, StateSums]] = {}
        self._latest_of: dict[NodeId, StateChecksums] = {}
        self._equal_at = 0
        """The latest index at which all running members had the same state."""
        self._wanted = 0
        """The index at which the state is to be captured, or 0."""
        self._captured: asyncio.Queue[tuple[int, int, Checkable, StateSums]] = asyncio.Queue()
        self._summing = False
        self._summed_change = self._publish_at = 0
        """The latest change in the state that is being summed, and the index for which it was requested."""
        self._sums: tuple[int, StateSums] | None = None
        """The latest state checksums, with the index of the last state change that they include."""
        self._cost = 0.0
        """CPU seconds that the latest state checksums took."""
        self._requested_at = self._summed_at = self._clock()
        self.restorable = 0
        self._urgent = False
        self._unverified: tuple[int, float, list[NodeId]] | None = None
        """After a result mismatch: its index, the deadline for verifying the state, and the majority."""
        self._wrong: list[NodeId] = []
        """The members of the majority whose state checksum differs from this member's."""
        self._follows = False
        """Whether `_wrong` is no majority, but has run the new code for longer than this member."""
        self._awake = asyncio.Event()
        self._latest = ""
        self._known: set[str] = set()
        """Commands whose mismatch has been logged."""
        subscribe(runtime, Message, self._receive)

    async def run(self) -> None:
        """Compare checksums with peers, and repair this member if it diverges. Runs until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._sum_states())
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(INTERVAL):
                        await self._awake.wait()
                self._awake.clear()
                if self._runtime.halted is not None:
                    continue
                self._send_results()
                self._compare_results()
                if self._unverified is not None and self._clock() > self._unverified[1]:
                    self._wrong, self._follows = self._unverified[2], False
                if self._wrong:
                    await self._get_repaired()
                else:
                    self._request_if_due()

    async def _get_repaired(self) -> None:
        self._mark(wrong=True)
        if self._follows:
            source = self._wrong[0]
            async with self.holding():
                if self._runtime.halted is None:
                    await self._repair.follow(source)
            self._end_rollout()  # one attempt, because the member does not serve meanwhile
        else:
            await self._repair.replace_state(self._latest, self._wrong)
        self._wrong, self._follows = [], False
        self._states.clear()
        self._trust()
        if self._runtime.halted is None:
            self._mark(wrong=False)

    def _send(self, message: Message) -> None:
        send(self._runtime, message, self._runtime.others)

    def _receive(self, sender: NodeId, message: Message) -> None:
        if isinstance(message, ChecksumRequest):
            self._capture_at(message.index)
        elif isinstance(message, StateChecksums):
            self._add_state(sender, message)
        elif len(message.sums) <= SUM_BYTES * REMEMBERED:
            self._results.setdefault(sender, deque(maxlen=_KEPT)).append(message)

    # ---- Results

    def _send_results(self) -> None:
        own = self._machine.fingerprints
        first = max(self._sent + 1, own.first)
        if sums := own.between(first, own.last):
            self._send(ResultChecksums(first, sums))
        self._sent = own.last

    def _compare_results(self, *, waiting: bool = True) -> None:
        """Find the first result that differs on another member, and determine the majority's result.

        Args:
            waiting: Whether an interval has passed since the last call.
        """
        runtime, own = self._runtime, self._machine.fingerprints
        configuration = runtime.configuration
        self._results = {
            each: messages for each, messages in self._results.items() if each in configuration.ids
        }
        conflicts = []
        for message in [message for messages in self._results.values() for message in messages]:
            first, last = max(message.first, own.first, self._compared + 1), min(message.last, own.last)
            place = first_conflict(own.between(first, last) or b"", message.between(first, last))
            if place is not None:
                conflicts.append(first + place)
        if not conflicts:
            return
        index = min(conflicts)
        [ours] = array("I", own.between(index, index) or b"")
        values = {runtime.node_id: ours}
        for member, messages in self._results.items():
            for message in [message for message in messages if message.first <= index <= message.last]:
                [theirs] = array("I", message.between(index, index))
                values[member] = theirs if conflict(ours, theirs) else ours
        verdict = judge(configuration, runtime.node_id, values)
        self._urgent, self._waited = True, self._waited + waiting
        if verdict is Verdict.DISPUTED and self._waited < _DISPUTE_INTERVALS and self._awaits_others(values):
            return
        self._waited, self._compared = 0, own.last
        self._report("".join(own.names(index, index)), index, values)
        if verdict is Verdict.WRONG and self._unverified is None:
            seconds = (
                _DISPUTE_INTERVALS * (STATE_INTERVAL + _URGENT_SHARE * self._cost)
                if self._machine.has_sums or self._sums is not None
                else -1
            )
            self._unverified = index, self._clock() + seconds, self._majority(values)
            self._mark(wrong=True)
            self.trusted.clear()

    # ---- State

    def _request_if_due(self) -> None:
        runtime = self._runtime
        pause = _URGENT_SHARE * self._cost if self._urgent else max(STATE_INTERVAL, _STATE_SHARE * self._cost)
        if self._summing:
            return
        if runtime.leader_id == runtime.node_id and self._clock() >= self._requested_at + pause:
            # When this request arrives, no member can have applied beyond the leader's last index.
            self._send(ChecksumRequest(runtime.raft.log.last_index))
            self._capture_at(runtime.raft.log.last_index)
        elif (
            not self._urgent
            and self._is_unrecorded
            and self._clock() >= self._summed_at + 2 * _STATE_SHARE * self._cost
        ):
            self._capture(self._machine.applied_index, requested=False)

    @property
    def _is_unrecorded(self) -> bool:
        return self._sums is None or self._sums[0] != self._machine.changed_at

    def record_last(self) -> None:
        """Record the checksums of a small state when the member stops, in case no snapshot follows."""
        if (
            self._is_unrecorded
            and self._cost <= _SMALL_SECONDS
            and not self._summing
            and self._checked.is_verified
        ):
            with suppress(CaptureFailed):
                self._checked.record(self._machine.applied_index, state_sums(self._machine))

    def _capture_at(self, index: int) -> None:
        self._requested_at, self._urgent = self._clock(), False
        if index <= self._machine.applied_index:
            self._capture(index)
        elif not self._machine.applied_index < self._wanted <= index and self._runtime.halted is None:
            self._wanted = index
            self._checked.at(index, lambda: self._capture(index))

    def _capture(self, index: int, *, requested: bool = True) -> None:
        """Begin to compute the checksums. Those that the leader has not requested are only for a replay."""
        changed_at = self._machine.changed_at
        if self._summing and self._summed_change == changed_at <= index:
            self._publish_at = index
        if changed_at > index or self._summing or not self._checked.is_verified:
            return
        if self._sums is not None and self._sums[0] == changed_at:
            self._publish(index, self._sums[1])
            return
        began, self._summed_at = self._cpu_time(), self._clock()
        self._summed_change, self._publish_at = changed_at, index if requested else 0
        try:
            if (capture := self._machine.capture_state()) is not None:
                self._summing = True
                self._captured.put_nowait((index, changed_at, capture, extension_sums(self._machine)))
        except CaptureFailed as error:
            if error.__cause__ is not None:
                self._checked.note([str(error)])
        self._cost = self._cpu_time() - began

    async def _sum_states(self) -> None:
        while True:
            index, changed_at, capture, built_in = await self._captured.get()
            try:
                sums = self._machine.without_local(await in_thread(self._sum, capture)) | built_in
            except CaptureFailed as error:
                if str(error) not in self._known and len(self._known) < _REPORTS_MAX:
                    self._known.add(str(error))
                    _log.warning("cannot compare this member's state: %s", error)
                continue
            finally:
                self._summing = False
                capture.close()
            self._sums = changed_at, sums
            self._checked.record(index, sums)
            if changed_at and (capture.verified or capture.omissions):  # a new cluster has no level at first
                self._checked.note(capture.omissions)
            if capture.verified and self._cost <= _SMALL_SECONDS:
                self.restorable = changed_at
            if self._publish_at:
                self._publish(self._publish_at, sums)

    def _sum(self, capture: Checkable) -> StateSums:
        """Return the checksums of a captured state, in a worker thread."""
        sums: StateSums = {}
        began, steps = self._cpu_time(), capture.add_checksums(sums)
        try:
            while self._summing:  # until the member stops
                with throttled(monotonic):
                    if next(steps, StopIteration) is StopIteration:
                        break
        finally:
            self._cost += self._cpu_time() - began
        return sums

    def _publish(self, index: int, sums: StateSums) -> None:
        machine = self._machine
        since = max(machine.replaced_at, 1) if machine.added or self._checked.new_logic else 0
        ran = any(name in machine.last_run for name in self._checked.new_logic)
        state = StateChecksums(index, sums, machine.schema_checksum, since, self._checked.code.sources, ran)
        self._send_results()  # first, so that the others can name the command if the states differ
        self._send(state)
        self._add_state(self._runtime.node_id, state)

    def _add_state(self, member: NodeId, state: StateChecksums) -> None:
        """Record a member's state checksums, and check which checksums have a majority at that index."""
        runtime, index = self._runtime, state.index
        again, self._latest_of[member] = member in self._states.get(index, ()), state
        stated = self._states[index] = {**self._states.get(index, {}), member: state.sums}
        self._states = dict(sorted(self._states.items())[-_KEPT:])
        stated = comparable(mark_disabled(stated), ordered=False)
        own = stated.get(runtime.node_id)
        if own is None or index < self._machine.replaced_at or runtime.halted is not None:
            return
        live = any(LIVE in sums for sums in self._states.get(index, {}).values())
        if live and (runtime.difference is None or runtime.difference.settled):
            return  # these include caches, and so can only clear a member whose results have differed
        differing = [
            key for key in own if any(sums.get(key, own[key]) != own[key] for sums in stated.values())
        ]
        verdicts, alike = set(), not differing
        if not alike:
            self._compare_results(waiting=False)
        parts = [{each: sums[key] for each, sums in stated.items() if key in sums} for key in own]
        outvoted = {
            each
            for values in parts
            for each in values
            if judge(runtime.configuration, each, values) is Verdict.WRONG
        }
        for values in parts:
            verdict = judge(runtime.configuration, runtime.node_id, values)
            sources = [each for each in self._majority(values) if each not in outvoted]
            if verdict is Verdict.WRONG and not sources:
                verdict = Verdict.DISPUTED  # each is wrong in another part: all would wait for each other
            verdicts.add(verdict)
            undecided = verdict is Verdict.DISPUTED and self._awaits_others(stated) and not again
            if len(set(values.values())) > 1 and not undecided:
                self._report(self._suspects(index), index, values, keys=differing)
            if verdict is Verdict.WRONG:
                self._distrust(sources, follows=False)
        # A voter that is down may complete a majority, which counts for more than age.
        complete = {*runtime.configuration.voters} <= stated.keys()
        if complete and Verdict.DISPUTED in verdicts and Verdict.WRONG not in verdicts:
            self._follow_eldest(stated, differing)
        if (
            verdicts - {Verdict.UNCONFIRMED} == {Verdict.RIGHT}
            and self._is_confirmed(stated)
            and not self._wrong
        ):
            if alike and not self._awaits_others(stated):
                self._equal_at = max(self._equal_at, index)
            if self._unverified is not None and self._unverified[0] <= index:
                self._trust()
                self._mark(wrong=False)
            if alike and {*runtime.others} <= stated.keys():
                if len({self._latest_of[each].sources for each in stated}) == 1:
                    self._end_rollout()
                if runtime.difference is not None and runtime.difference.index <= index:
                    self._mark(settled=True)

    def _end_rollout(self) -> None:
        """Note that the latest deployment cannot explain a later difference."""
        self._machine.added, self._checked.new_logic = frozenset(), []

    def _distrust(self, sources: list[NodeId], *, follows: bool) -> None:
        self._wrong, self._follows = sources, follows
        self._mark(wrong=True)
        self.trusted.clear()
        self._awake.set()

    def _follow_eldest(self, stated: Mapping[NodeId, StateSums], differing: Sequence[str]) -> None:
        """Take the state of the member that has run the new code longest, if that explains the difference."""
        own, said = self._runtime.node_id, self._latest_of
        values = {
            each: [*map(stated[each].get, differing)]
            for each in sorted(stated)
            if said[each].schema == said[own].schema
        }
        eldest = min(
            (each for each in values if said[each].since), key=lambda each: said[each].since, default=own
        )
        # A member that has restarted again does not know its age, and may be the eldest.
        is_certain = all(values[each] == values[eldest] for each in values if not said[each].since)
        added = {name.lstrip("_") for name in self._machine.added}
        is_explained = said[eldest].ran_new_logic or not any(
            added.isdisjoint(name.lstrip("_") for name in describe(key).split(".")) for key in differing
        )
        is_possible = said[own].since and self._machine.snapshots_enabled
        if is_certain and is_explained and is_possible and values[eldest] != values[own]:
            self._distrust([eldest], follows=True)

    def _is_confirmed(self, stated: Mapping[NodeId, StateSums]) -> bool:
        """Whether a majority has a checksum in common with this member for each part that both have."""
        own = stated[self._runtime.node_id]

        def covers(sums: StateSums) -> bool:
            return {*map(part_of, own)} & {*map(part_of, sums)} == {*map(part_of, own.keys() & sums.keys())}

        return bool(
            agreed_value(self._runtime.configuration, {each: covers(stated[each]) for each in stated})
        )

    def _suspects(self, index: int) -> str:
        """Name the commands applied since the members' states last matched; "" if some are unknown."""
        results = self._machine.fingerprints
        known = results.first <= self._equal_at + 1
        return ", ".join(results.names(self._equal_at + 1, index)[:NAMES_MAX]) if known else ""

    # ---- Verdicts

    def _awaits_others(self, values: Mapping[NodeId, object]) -> bool:
        """Whether a connected voter has not reported its checksum yet."""
        voters = self._runtime.configuration.voters
        return any(each not in values and self._runtime.is_connected(each) for each in voters)

    def _majority(self, values: Mapping[NodeId, int]) -> list[NodeId]:
        agreed = agreed_value(self._runtime.configuration, values)
        return [member for member, value in values.items() if value == agreed]

    def _trust(self) -> None:
        self._unverified = None
        self.trusted.set()

    def _mark(self, **fields: bool) -> None:
        if self._runtime.difference is not None:
            self._runtime.difference = msgspec.structs.replace(self._runtime.difference, **fields)

    def _report(
        self, command: str, index: int, values: Mapping[NodeId, int], *, keys: Sequence[str] = ()
    ) -> None:
        """Log a mismatch and publish it in the status, unless an earlier mismatch caused it."""
        state, groups = bool(keys), dict[int, list[str]]()
        for member, value in values.items():
            groups.setdefault(value, []).append(member_name(self._runtime.raft, member))
        members = sorted(
            (tuple(sorted(each)) for each in groups.values()), key=lambda each: (-len(each), each)
        )
        found = Difference(command=command, index=index, state=state, members=tuple(members), wrong=False)
        earlier = self._runtime.difference
        if earlier is None or earlier.settled or (earlier.state and not state and index <= earlier.index):
            self._runtime.difference = msgspec.structs.replace(found, wrong=not self.trusted.is_set())
        elif state:
            return
        self._latest = found.text
        if command in self._known or len(self._known) == _REPORTS_MAX:
            return
        self._known.add(command)
        where = ", ".join([*filter(None, dict.fromkeys(map(describe, keys)))][:NAMES_MAX])
        _log.error(
            "the replicas of %s differ: %s. Commands must be deterministic: a command must not depend "
            "on the time, on random numbers, on the order of sets or on its machine, and its code may only "
            "change with oarlock.machine_version()%s",
            *(self._machine.commands.label, found.text + (where and f", in {where}"), self._pythons()),
        )
