"""Consistency check: compares the results and the state of an application's replicas.

Twice a second, each member sends the others the checksums of its latest results. Every few seconds, and soon
after a mismatch, the leader picks an index, and all members exchange checksums of their state at that index.
Comparing results is not enough, because a command can change the state differently on two members and still
return the same result.

Each member reaches its own verdict, by the rules in `oarlock.library.consistency.replica_rules`. If a
member's state checksum differs from the majority's, the member fetches the majority's state
(`oarlock.library.consistency.repair`). If one of a member's results differs from the majority's, queries on
that member wait until its state is verified. If no checksum has a majority, all members report the mismatch
and continue, but refuse a command that is to blame (`oarlock.library.consistency.blame`).

Members may run different code. They compare the attributes that both have
(`oarlock.machine.snapshots.state_sums`). A deployment that adds an attribute or changes a command leaves no
majority, because each member has run the new code since its own restart. If that explains a difference, they
adopt the state of the member that has run it longest.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import NamedTuple

import msgspec

from oarlock.host.clock import monotonic
from oarlock.host.pauses import activity
from oarlock.library.consistency import replica_rules as rules
from oarlock.library.consistency.blame import Blame
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.checksum_messages import (
    ChecksumRequest,
    ComparisonWanted,
    Message,
    ResultChecksums,
    StateChecksums,
    Suspect,
)
from oarlock.library.consistency.deployment_watch import DeploymentWatch
from oarlock.library.consistency.extension_checksums import extension_sums, mark_disabled
from oarlock.library.consistency.repair import Repair
from oarlock.library.consistency.replay_check import NAMES_MAX, state_sums
from oarlock.library.in_thread import in_thread
from oarlock.library.large_captures import LargeCaptures
from oarlock.library.versions.code_rules import Obstacle
from oarlock.library.versions.peer_code import PeerCode
from oarlock.machine import CaptureFailed
from oarlock.machine.fingerprints import REMEMBERED, SUM_BYTES
from oarlock.machine.snapshots.state_sums import (
    Checkable,
    ParsedSums,
    StateSums,
    SumKey,
    parse_sums,
    paths_of,
)
from oarlock.raft import NodeId
from oarlock.runtime.divergence import Verdict
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.pacing import throttled
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import Difference

_log = logging.getLogger("oarlock.library")

INTERVAL = 0.5
"""Seconds between two comparisons of results."""
STATE_INTERVAL = 2.0
"""Minimum number of seconds between two comparisons of the state."""
_STATE_SHARE = 100
"""Checksums of the state take at most 1/_STATE_SHARE of a member's time, unless results differ."""
_URGENT_SHARE = 5
"""The same limit after results have differed."""
_SMALL_SECONDS = 0.05
"""A state is small if its checksums take no more CPU time than this."""
_DISPUTE_INTERVALS = 4
"""Number of check intervals for which a member waits for missing checksums after a result mismatch."""
_VERDICT_ROUNDS = 4
"""Number of comparisons of the state within which a verdict is expected after results have differed."""
_SUMMING_GRACE = 300.0
"""Seconds by which unfinished checksums, whose cost is not known yet, can prolong a suspicion."""
_SUSPECT_INTERVALS = 4
"""Number of check intervals for which a peer counts as suspect after it has said so."""
_ADOPTION_PAUSE_MAX = 30.0
"""The pause after a failed attempt to adopt a peer's state doubles up to this many seconds."""
_KEPT = 8
"""How many recent checksums are kept: messages per member for results, and log indexes for the state."""
_REPORTS_MAX = 20
"""Maximum number of commands for which a mismatch is logged."""
_DETERMINISM = (
    "Commands must be deterministic: a command must not depend on the time, on random numbers, on the order "
    "of sets or on its machine, and its code may only change with a new build or with "
    "oarlock.machine_version()"
)
_SAME_SQLITE = "They have run the same statements: check their disks, and that they have the same SQLite"


_Capturing = asyncio.Task[tuple[Checkable | None, float]]
"""See `LargeCaptures.checksums`."""


class _Suspicion(NamedTuple):
    """A result of this member that differs from the majority's, while its state is not verified yet."""

    result_index: int
    since: float
    """When the member began to wait for a comparison of the state that clears it."""
    timeout: float
    """The minimum number of seconds that the member waits, even if the checksums become cheaper."""
    majority: list[NodeId]


class ReplicaCheck:
    """Compares one replica of a state machine with the others.

    Args:
        trusted: This check clears the event while the state is suspect or wrong, and must not be read.
        holding: Holds requests back while this member adopts a state. A majority may do so at once.
        cpu_time: The clock that measures what the checksums cost.

    Attributes:
        restorable: The index of the latest change whose state is small, and would be restored exactly.
    """

    def __init__(
        self,
        runtime: Runtime,
        machine: CheckedMachine,
        repair: Repair,
        peers: PeerCode,
        deployment: DeploymentWatch,
        *,
        trusted: asyncio.Event,
        holding: Callable[[], AbstractAsyncContextManager[None]],
        cpu_time: Callable[[], float],
    ) -> None:
        self._peers = peers
        self._deployment = deployment
        self._cpu_time = cpu_time
        self._runtime = runtime
        self._checked = machine
        self._machine = machine.adapter
        self._repair = repair
        self._blame = Blame(machine.adapter)
        runtime.observe_connections(self._blame.note_connection)
        self._clock = asyncio.get_running_loop().time
        self.trusted = trusted
        self._holding = holding
        self._sent = self._compared = 0
        """The last log index whose result checksum was sent, and the last one that was compared."""
        self._results: dict[NodeId, deque[ResultChecksums]] = {}
        self._waited = 0
        """For how many intervals a dispute about a result has waited for missing checksums."""
        self._states: dict[int, dict[NodeId, ParsedSums]] = {}
        """The members' checksums of the state, at the latest indexes."""
        self._latest_of: dict[NodeId, StateChecksums] = {}
        self._equal_at = 0
        """The latest index at which all running members had the same state."""
        self._unanimous_at = 0
        """The same for all members, including learners and those that are down."""
        self._wanted = 0
        """The index at which the state is to be captured, or 0."""
        self._captured: asyncio.Queue[tuple[int, int, Checkable | _Capturing, StateSums]] = asyncio.Queue()
        self._summing = self._has_ended = False
        self._summed_change = self._publish_at = 0
        """The latest change in the state that is being summed, and the index for which it was requested."""
        self._sums: tuple[int, StateSums] | None = None
        """The latest state checksums, with the index of the last state change that they include."""
        self._cost = 0.0
        """CPU seconds that the latest state checksums took."""
        self._complete_cost = 0.0
        """CPU seconds that the latest successful state checksums took."""
        self._requested_at = self._summed_at = self._clock()
        self.restorable = 0
        self._urgent = False
        """Whether results have differed since the state was last compared."""
        self._suspicion: _Suspicion | None = None
        self._suspect_until: dict[NodeId, float] = {}
        """The time until which each peer counts as suspect."""
        self._final_until = -math.inf
        """Until this time, the member is not suspected: its peers take its state to end a deployment."""
        self._sources: list[NodeId] = []
        """The members whose state is to replace this member's. Empty unless that has been decided."""
        self._adopts = False
        """Whether `_sources` is no majority, but has run the new code for longer than this member."""
        self._adoption_pause = 0.0
        """The pause after the latest attempt to adopt a peer's state; 0 unless that has failed."""
        self._adopt_after = -math.inf
        """When this member may try again to adopt a peer's state."""
        self._awake = asyncio.Event()
        self._latest_mismatch = ""
        self._logged: set[str] = set()
        """Commands whose mismatch has been logged."""
        subscribe(runtime, Message, self._receive)
        peers.on_same_numbering = self._forget_results_of

    async def run(self) -> None:
        """Compare checksums with peers, and repair this member if it diverges. Runs until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._sum_states()).add_done_callback(lambda _: self._end_captures())
            tasks.create_task(self._keep_informed())
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(INTERVAL):
                        await self._awake.wait()
                self._awake.clear()
                if self._runtime.halted is not None:
                    continue
                self._send_results()
                self._compare_results()
                if self._suspicion is not None and self._has_expired(self._suspicion):
                    self._conclude(self._suspicion)
                if self._sources:
                    await self._get_repaired()
                else:
                    self._request_if_due()

    async def _keep_informed(self) -> None:
        """Announce a suspicion, and watch for deployments, also while `run` waits for a repair."""
        while True:
            await asyncio.sleep(INTERVAL)
            if not self.trusted.is_set():
                self._send(Suspect())
            await self._deployment.save()

    def _is_suspect(self, peer: NodeId) -> bool:
        return self._clock() < self._suspect_until.get(peer, -math.inf)

    def _has_expired(self, suspicion: _Suspicion) -> bool:
        timeout = max(suspicion.timeout, self._verdict_timeout())
        grace = _SUMMING_GRACE if self._summing else 0.0
        return self._clock() > suspicion.since + timeout + grace

    def _conclude(self, suspicion: _Suspicion) -> None:
        """End a suspicion that no comparison of the state has cleared in time."""
        if not all(map(self._is_suspect, suspicion.majority)):
            self._sources, self._adopts = suspicion.majority, False
        elif not self._sources:
            # Each member was outvoted in some result. If all halted, they would wait for each other.
            self._trust()
            self._mark(wrong=False)

    def _current_sources(self, chosen: Sequence[NodeId]) -> list[NodeId]:
        runtime = self._runtime
        usable = [
            each for each in runtime.others if runtime.is_connected(each) and not self._is_suspect(each)
        ]
        running = self._peers.state_sources(Obstacle.REPLAY)
        return rules.repair_sources(runtime.configuration, chosen, usable, running)

    async def _get_repaired(self) -> None:
        self._mark(wrong=True)
        if self._adopts:
            await self._adopt_state_of(self._sources[0])
        else:
            sources = partial(self._current_sources, self._sources)
            await self._repair.replace_state(self._latest_mismatch, sources)
        self._sources, self._adopts = [], False
        self._states.clear()
        self._trust()
        if self._runtime.halted is None:
            self._mark(wrong=False)

    async def _adopt_state_of(self, source: NodeId) -> None:
        began, codes = self._clock(), self._peers.codes()
        async with self._holding():
            has_adopted = self._runtime.halted is None and await self._repair.adopt_state_of(source)
        self._end_rollout()  # The next attempt waits for the end of the deployment.
        self._adoption_pause = (
            0.0 if has_adopted else min(2 * self._adoption_pause or INTERVAL, _ADOPTION_PAUSE_MAX)
        )
        # Between two attempts, the member serves for longer than its requests have had to wait.
        self._adopt_after = self._clock() + self._adoption_pause + (self._clock() - began)
        if has_adopted and codes == self._peers.codes():
            self._deployment.settle(self._machine.applied_index)

    def _send(self, message: Message) -> None:
        send(self._runtime, message, self._runtime.others)

    def _receive(self, sender: NodeId, message: Message) -> None:
        if isinstance(message, ChecksumRequest):
            self._capture_at(message.index)
        elif isinstance(message, StateChecksums):
            self._add_state(sender, message)
        elif isinstance(message, ComparisonWanted):
            self._urgent = True
        elif isinstance(message, Suspect):
            self._suspect_until[sender] = self._clock() + _SUSPECT_INTERVALS * INTERVAL
        elif len(message.sums) <= SUM_BYTES * REMEMBERED:
            self._results.setdefault(sender, deque(maxlen=_KEPT)).append(message)

    # ---- Results

    def _forget_results_of(self, member: NodeId) -> None:
        """Drop what a member has sent with its former numbering, which would now pass for a difference."""
        self._results.pop(member, None)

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
            each: messages
            for each, messages in self._results.items()
            if each in configuration.ids and not self._peers.is_renumbered(each)
        }
        self._blame.note_results(self._results)
        found = rules.judge_results(configuration, runtime.node_id, own, self._results, self._compared)
        if found is None:
            return
        self._urgent, self._waited = True, self._waited + waiting
        may_wait = self._waited < _DISPUTE_INTERVALS and self._awaits_others(found.checksums)
        if found.verdict is Verdict.DISPUTED and may_wait:
            return
        self._waited, self._compared = 0, own.last
        self._report("".join(own.names(found.index, found.index)), found.index, found.checksums)
        is_final = self._clock() < self._final_until
        if found.verdict is Verdict.WRONG and self._suspicion is None and not is_final:
            self._suspect(found.index, rules.majority(configuration, found.checksums))

    def _suspect(self, index: int, majority: list[NodeId]) -> None:
        """Hold queries back until a comparison of the state clears this member, or it is repaired."""
        # Nothing can clear a member whose state has no checksums.
        has_sums = self._machine.has_sums or self._sums is not None
        since = self._clock() if has_sums else -math.inf
        self._suspicion = _Suspicion(index, since, self._verdict_timeout(), majority)
        self._distrust()

    def _verdict_timeout(self) -> float:
        """Return the seconds within which the states are compared again after results have differed."""
        return _VERDICT_ROUNDS * (STATE_INTERVAL + _URGENT_SHARE * max(self._cost, self._complete_cost))

    # ---- State

    def have_agreed_since(self, index: int) -> bool:
        """Return whether all members have had one state at an index or later. If not, have them compared."""
        runtime, difference = self._runtime, self._runtime.difference
        if not runtime.others or (self._unanimous_at >= index and (difference is None or difference.settled)):
            return True
        if runtime.leader_id in runtime.others:
            send(runtime, ComparisonWanted(), [runtime.leader_id])
        else:
            self._urgent = True
        return False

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
            and self._large_captures() is None
        ):
            with suppress(CaptureFailed):
                self._checked.record(self._machine.applied_index, state_sums(self._machine))

    def _capture_at(self, index: int) -> None:
        self._requested_at, self._urgent = self._clock(), False
        if index <= self._machine.applied_index:
            self._capture(index)
        elif not self._machine.applied_index < self._wanted <= index and self._runtime.halted is None:
            self._wanted = index
            if self._large_captures() is not None:
                self._runtime.end_batch_at(index)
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
        if self._has_ended:
            return
        if (large := self._large_captures()) is not None and large.is_busy:
            return  # A second capture would need as much memory again.
        began, self._summed_at = self._cpu_time(), self._clock()
        self._summed_change, self._publish_at = changed_at, index if requested else 0
        try:
            with activity("checksum"):
                capture = self._machine.capture_state() if large is None else large.checksums()
            if capture is not None:
                self._captured.put_nowait((index, changed_at, capture, extension_sums(self._machine)))
                self._summing = True
        except CaptureFailed as error:
            if error.__cause__ is not None:
                self._checked.note([str(error)])
        self._cost = self._cpu_time() - began

    def _large_captures(self) -> LargeCaptures | None:
        """Return what captures the state if that is large."""
        captures = self._checked.captures
        return captures if captures is not None and captures.is_needed else None

    async def _completed(self, capturing: _Capturing) -> Checkable | None:
        try:
            capture, seconds = await capturing
        except CaptureFailed as error:
            if error.__cause__ is not None:
                self._checked.note([str(error)])
            return None
        self._cost += seconds
        return capture

    async def _sum_states(self) -> None:
        while True:
            index, changed_at, begun, built_in = await self._captured.get()
            capture = await self._completed(begun) if isinstance(begun, asyncio.Task) else begun
            if capture is None:
                self._summing = False
                continue
            try:
                sums = self._machine.without_local(await in_thread(self._sum, capture)) | built_in
            except CaptureFailed as error:
                if str(error) not in self._logged and len(self._logged) < _REPORTS_MAX:
                    self._logged.add(str(error))
                    _log.warning("cannot compare this member's state: %s", error)
                continue
            finally:
                self._summing = False
                capture.close()
            self._sums = changed_at, sums
            self._complete_cost = self._cost
            self._checked.record(index, sums)
            # Before its first change, a cluster has no feature level, which decides what snapshots keep.
            if changed_at and (capture.verified or capture.omissions):
                self._checked.note(capture.omissions)
            if capture.verified and self._cost <= _SMALL_SECONDS:
                self.restorable = changed_at
            if self._publish_at:
                self._publish(self._publish_at, sums)

    def _end_captures(self) -> None:
        """Leave no capture that nothing will read. A stop cannot keep a database that is still open."""
        self._has_ended = True
        while not self._captured.empty():
            _, _, begun, _ = self._captured.get_nowait()
            if not isinstance(begun, asyncio.Task):
                begun.close()

    def _sum(self, capture: Checkable) -> StateSums:
        """Return the checksums of a captured state, in a worker thread."""
        if (archive := self._checked.archive) is not None:
            # A held snapshot never expires, so it could prevent every comparison of a database.
            archive.yield_held(getattr(capture, "disk_bytes", 0))
        sums: StateSums = {}
        began, steps = self._cpu_time(), capture.add_checksums(sums)
        try:
            while self._summing:  # `_sum_states` clears this flag when the member stops.
                with throttled(monotonic), activity("checksum"):
                    if next(steps, StopIteration) is StopIteration:
                        break
        finally:
            self._cost += self._cpu_time() - began
        return sums

    def _publish(self, index: int, sums: StateSums) -> None:
        machine = self._machine
        if not machine.execution.replay_runs_code:
            self._end_rollout()
        since = max(machine.replaced_at, 1) if machine.added or self._checked.new_logic else 0
        ran = any(name in machine.last_run for name in self._checked.new_logic)
        sources, deployed = self._checked.code.sources, self._deployment.observe()
        state = StateChecksums(index, sums, machine.schema_checksum, since, sources, ran, deployed)
        # The results go first, so that the others can name the command if the states differ.
        self._send_results()
        self._send(state)
        self._add_state(self._runtime.node_id, state)

    def _add_state(self, member: NodeId, state: StateChecksums) -> None:
        """Record a member's state checksums, and judge this member's state at that index."""
        runtime, index = self._runtime, state.index
        is_repeated = member in self._states.get(index, ())
        self._latest_of[member] = state
        sums = parse_sums(state.sums)
        stated = self._states[index] = {**self._states.get(index, {}), member: sums}
        self._states = dict(sorted(self._states.items())[-_KEPT:])
        if runtime.node_id not in stated or index < self._machine.replaced_at or runtime.halted is not None:
            return
        if rules.may_judge(self._states.get(index, {}).values(), runtime.difference):
            # A voter that is still silent when the request is repeated is not about to respond.
            expects_more = self._awaits_others(stated) and not is_repeated
            renumbered = [each for each in stated if self._peers.is_renumbered(each)]
            self._judge_state(index, rules.comparable_sums(mark_disabled(stated), renumbered), expects_more)

    def _judge_state(self, index: int, stated: Mapping[NodeId, ParsedSums], expects_more: bool) -> None:
        """Act on the verdict about this member's state at an index."""
        configuration, own = self._runtime.configuration, self._runtime.node_id
        found = rules.judge_state(configuration, own, stated, expects_more=expects_more)
        if found.differing:
            self._compare_results(waiting=False)  # A result that differs names the command at fault.
            self._blame.note_different_states(index)
        if found.mismatch is not None:
            self._report(self._commands_since_equal(index), index, found.mismatch, keys=found.differing)
        if found.verdict is Verdict.WRONG:
            self._machine.backend.note_outvoted(found.differing)
            self._replace_from(found.sources, adopts=False)
        elif found.verdict is Verdict.DISPUTED and self._machine.snapshots_enabled:
            self._settle_dispute(stated, found.differing)
        elif found.verdict is Verdict.RIGHT and not self._sources:
            self._note_right(index)
            if not found.differing:
                self._note_equal(index, stated)

    def _settle_dispute(self, stated: Mapping[NodeId, ParsedSums], differing: Sequence[SumKey]) -> None:
        """Without a majority, settle on one state after a deployment, or else refuse the command at fault."""
        configuration, own = self._runtime.configuration, self._runtime.node_id
        latest = {each: self._latest_of[each] for each in stated}
        if (eldest := self._member_to_adopt_from(stated, differing, latest)) is not None:
            self._replace_from([eldest], adopts=True)
        elif not self._sources and rules.has_final_state(configuration, own, stated, differing, latest):
            self._note_final()
        elif not self._sources and rules.is_lasting_dispute(configuration, stated, latest):
            self._blame.refuse_cause(differing)

    def _member_to_adopt_from(
        self,
        stated: Mapping[NodeId, ParsedSums],
        differing: Sequence[SumKey],
        latest: Mapping[NodeId, StateChecksums],
    ) -> NodeId | None:
        configuration, own = self._runtime.configuration, self._runtime.node_id
        if not rules.is_deployment_finished(configuration, own, latest):
            return rules.member_to_adopt_from(
                configuration, own, stated, differing, latest, self._machine.added
            )
        source = rules.final_source(configuration, own, stated, differing, latest)
        if source is None or not self._adoption_pause:
            return source
        return source if self._clock() >= self._adopt_after and self._repair.can_provide(source) else None

    def _note_final(self) -> None:
        """Keep this member free of suspicion, because the others are about to take its state.

        Until they have, their results may outvote its own. As a suspect, it would offer them no snapshot, and
        would then take one of the states that they are giving up.
        """
        self._final_until = self._clock() + self._verdict_timeout()
        if self._suspicion is not None:
            self._trust()
            self._mark(wrong=False)

    def _note_right(self, index: int) -> None:
        """Clear this member, whose state at an index is the majority's, of an earlier suspicion."""
        self._final_until = -math.inf
        if self._suspicion is not None and self._suspicion.result_index <= index:
            self._trust()
            self._mark(wrong=False)

    def _note_equal(self, index: int, stated: Mapping[NodeId, ParsedSums]) -> None:
        """Note that all members that have reported have the same state at an index."""
        runtime = self._runtime
        if not self._awaits_others(stated):
            self._equal_at = max(self._equal_at, index)
            self._blame.note_equal_states(index)
        if {*runtime.others} <= stated.keys():
            self._unanimous_at = max(self._unanimous_at, index)
            if len({self._latest_of[each].sources for each in stated}) == 1:
                self._end_rollout()
                self._deployment.settle(index)
            if runtime.difference is not None and runtime.difference.index <= index:
                self._mark(settled=True)

    def _end_rollout(self) -> None:
        """Note that the latest deployment cannot explain a later difference."""
        self._machine.settle_additions()
        self._checked.new_logic = []

    def _replace_from(self, sources: list[NodeId], *, adopts: bool) -> None:
        """Hold queries back, and have `run` replace this member's state."""
        self._sources, self._adopts = sources, adopts
        self._final_until = -math.inf
        self._distrust()
        self._awake.set()

    def _commands_since_equal(self, index: int) -> str:
        """Name the commands applied since the members' states last matched; "" if some are unknown."""
        results = self._machine.fingerprints
        known = results.first <= self._equal_at + 1
        return ", ".join(results.names(self._equal_at + 1, index)[:NAMES_MAX]) if known else ""

    # ---- Reports

    def _awaits_others(self, values: Mapping[NodeId, object]) -> bool:
        """Whether a connected voter has not reported its checksum yet."""
        voters = self._runtime.configuration.voters
        return any(each not in values and self._runtime.is_connected(each) for each in voters)

    def _distrust(self) -> None:
        """Keep this member's state from queries, from snapshots and from other members."""
        self._mark(wrong=True)
        self.trusted.clear()
        self._runtime.set_unverified(True)

    def _trust(self) -> None:
        self._suspicion = None
        self.trusted.set()
        self._runtime.set_unverified(False)

    def _mark(self, **fields: bool) -> None:
        """Change the difference that the status shows, if there is one."""
        if self._runtime.difference is not None:
            self._runtime.set_difference(msgspec.structs.replace(self._runtime.difference, **fields))

    def _report(
        self, command: str, index: int, values: Mapping[NodeId, int], *, keys: Sequence[SumKey] = ()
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
            self._runtime.set_difference(msgspec.structs.replace(found, wrong=not self.trusted.is_set()))
        elif state:
            return
        self._latest_mismatch = found.text
        if command in self._logged or len(self._logged) == _REPORTS_MAX:
            return
        self._logged.add(command)
        where = ", ".join(paths_of(keys)[:NAMES_MAX])
        _log.error(
            "the replicas of %s differ: %s. %s%s",
            self._machine.commands.label,
            found.text + (where and f", in {where}"),
            _DETERMINISM if self._machine.execution.replay_runs_code else _SAME_SQLITE,
            self._peers.describe_pythons(),
        )
