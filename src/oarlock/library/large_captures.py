"""`LargeCaptures`: captures a large state for snapshots, backups and checksums, without pausing the member.

A forked child captures the state where that is safe, while the member goes on applying commands. Otherwise,
the member captures it in steps on the event loop, and applies nothing meanwhile. Both run the same steps
(`oarlock.machine.snapshots.large_states`). Either way, the result is in memory before any file is written.
"""

import asyncio
import logging
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, suppress
from typing import Any, cast

import msgspec

from oarlock.errors import DECODE_ERRORS, OarlockError, invariant
from oarlock.host import forked_work
from oarlock.host.forked_work import ChildFailed, can_fork, shares_mapped_files
from oarlock.host.malloc_tuning import return_freed_memory
from oarlock.host.memory import available_bytes, resident_bytes
from oarlock.host.native_threads import has_application_threads, native_thread
from oarlock.host.pauses import Cause, activity
from oarlock.library import type_reference
from oarlock.machine import Capture, CaptureFailed
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.ports import DeferredCapture
from oarlock.machine.snapshots.census import Stepwise, finish
from oarlock.machine.snapshots.large_states import has_own_methods
from oarlock.machine.snapshots.state_sums import Checkable, KnownSums, StateSums
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

RETRY_SECONDS = 600.0
"""How long a member forks no further child after one has failed."""
_HAND_OVER_SECONDS = 60.0
"""A member gives up its leadership for a capture at most once in this time."""
_HAND_OVER_FACTOR = 5
"""A capture is worth a change of the leader if the state is this many times as large as a large one."""
_MEMORY_FACTOR, _MEMORY_FACTOR_IN_ONE_PIECE = 1.3, 4.0
"""What a child needs, as a multiple of the process's memory. Merely reading an object copies its page."""
_PERMIT_SECONDS = 60.0
"""How long a former leader waits for its turn. The holder of the permit may have died."""
NOTICEABLE_SECONDS = 0.25
"""If a call has waited this long for a capture, the member says why it has no child."""
_LOOK_SECONDS = 0.01
"""How often a capture in steps looks at the waiting calls, of which there may be thousands."""
_ABANDONED_COST = 0.5
"""Abandoned checksums count as at least so many CPU seconds, so that a leader does not ask again at once."""
_LOGGED_MAX = 20


class _CallsAtRisk(Exception):
    """A capture for checksums was abandoned, so that no call fails."""

    def __init__(self, cpu_seconds: float) -> None:
        self.cpu_seconds = cpu_seconds


class _Report(msgspec.Struct):
    """The last message of a child."""

    omissions: Sequence[str] = ()
    omitted_state: str = ""
    verified: bool = False
    sums: StateSums | None = None
    failure: str = ""
    has_cause: bool = False
    """Whether the failure would recur: see `CaptureFailed`."""
    may_be_of_child: bool = False
    """Whether the application's code may have failed only because a child has no files and no threads."""
    warnings: list[str] = []
    cpu_seconds: float = 0.0

    def check(self) -> None:
        if self.failure:
            raise CaptureFailed(self.failure) from ValueError(self.failure) if self.has_cause else None


class _ReceivedCapture:
    """The snapshot that a child has sent. Implements `Capture`."""

    def __init__(self, chunks: list[bytes], report: _Report) -> None:
        self._chunks: deque[bytes] | None = deque(chunks)
        self.omissions, self.omitted_state = report.omissions, report.omitted_state

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks once, in a worker thread. The next child would copy any memory that they keep."""
        left, self._chunks = self._chunks, None
        if left is None:  # Without an error, the caller would store an empty state.
            raise CaptureFailed("the capture was abandoned")
        while left:
            yield left.popleft()
        return_freed_memory()

    def close(self) -> None:
        self._chunks = None


class LargeCaptures:
    """Runs the captures of one member's large state, one at a time.

    Args:
        may_fork: See `SnapshotPolicy.fork`.
        cpu_time: The clock that measures what the checksums cost.
        is_urgent: Returns whether all commands of the cluster wait for this member's snapshot.
        unproposed: Does the same as `Runtime.waiting_calls`, for the commands that wait for their admission.

    Attributes:
        is_closing: Whether the member stops, so that no command waits for a capture.
    """

    def __init__(
        self,
        runtime: Runtime,
        adapter: MachineAdapter,
        *,
        may_fork: bool | None = False,
        cpu_time: Callable[[], float] = time.thread_time,
        is_urgent: Callable[[], bool] = lambda: False,
        unproposed: Callable[[], list[tuple[float, float]]] = list,
    ) -> None:
        self._runtime, self._adapter = runtime, adapter
        self._may_fork = None if may_fork is None else bool(may_fork)
        self._cpu_time = cpu_time
        self.is_closing = False
        self._is_urgent, self._unproposed = is_urgent, unproposed
        self._clock = asyncio.get_running_loop().time
        self._turn = asyncio.Lock()
        self._snapshots = 0
        self._summing: asyncio.Task[tuple[Checkable | None, float]] | None = None
        self._fork_after = self._hand_over_after = -math.inf
        self._has_failed = False
        """Whether the latest snapshot could not be captured."""
        self._hazard = ""
        """Why a fork was not safe for the latest capture, and the way out; or ""."""
        self._has_explained = False
        self._logged: set[str] = set()

    @property
    def is_needed(self) -> bool:
        """Whether the state is too large to be captured in one step of the event loop."""
        return self._is_larger(1)

    def _is_larger(self, factor: int) -> bool:
        backend = self._adapter.backend
        if not (isinstance(backend, ObjectBackend) and backend.can_snapshot):
            return False  # A `Machine` has its own way to keep a capture short, and may have files.
        return backend.writer.exceeds(factor * backend.writer.slicing.large)

    @property
    def is_busy(self) -> bool:
        """Whether a capture runs, or waits for its turn."""
        return self._snapshots > 0 or self._summing is not None

    async def close(self) -> None:
        """Abandon the checksums. A snapshot is still possible."""
        self.is_closing = True
        if self._summing is not None:
            self._summing.cancel()
            await asyncio.wait([self._summing])

    # ---- Snapshots and backups

    async def snapshot(self, begin: Callable[[], Stepwise[Capture]]) -> Capture:
        """Capture the state at a moment of this method's choice. Raises `CaptureFailed`.

        Args:
            begin: Called at that moment, and again if a child fails. Returns `Captures.snapshot_steps`.
        """
        self._snapshots += 1
        try:
            async with self._turn:
                # If every member failed and handed over at each attempt, the leadership would circle.
                may_hand_over, self._has_failed = not self._has_failed, True
                capture = await self._snapshot_in_child(begin) if self._can_fork() else None
                capture = capture or await self._snapshot_in_steps(begin, may_hand_over)
                self._has_failed = False
                return capture
        finally:
            self._snapshots -= 1

    async def _snapshot_in_steps(
        self, begin: Callable[[], Stepwise[Capture]], may_hand_over: bool
    ) -> Capture:
        if may_hand_over and not self._is_urgent():
            await self._hand_over()
        unpause = self._runtime.pause_applying()
        try:
            return (await self._in_steps(begin(), "snapshot"))[0]
        finally:
            unpause()

    async def _snapshot_in_child(self, begin: Callable[[], Stepwise[Capture]]) -> Capture | None:
        steps = begin()

        def work(report: _Report) -> Iterator[bytes]:
            capture = finish(steps)
            yield from capture.chunks()
            report.omissions = getattr(capture, "omissions", ())
            report.omitted_state = getattr(capture, "omitted_state", "")

        if (result := await self._in_child(work, "snapshot")) is None:
            return None
        chunks, report = result
        report.check()
        return _ReceivedCapture(chunks, report)

    async def _hand_over(self) -> None:
        """Let another member lead, because a leader that applies nothing keeps most clients waiting."""
        runtime = self._runtime
        if self.is_closing or runtime.leader_id != runtime.node_id or self._clock() < self._hand_over_after:
            return
        # A job that is interrupted by every snapshot might never finish.
        if self._is_larger(_HAND_OVER_FACTOR) and not runtime.jobs.are_running:
            self._hand_over_after = self._clock() + _HAND_OVER_SECONDS
            with suppress(OarlockError):  # A member that stays the leader still sends heartbeats.
                await runtime.transfer_leadership()
            if runtime.leader_id != runtime.node_id:  # A transfer that has timed out may still succeed.
                await self._wait_for_permit()

    async def _wait_for_permit(self) -> None:
        """Wait for this member's turn again, because a new leader knows nothing of the old one's permits."""
        runtime, deadline = self._runtime, self._clock() + _PERMIT_SECONDS
        while not (self.is_closing or self._is_urgent()) and self._clock() < deadline:
            if await runtime.renew_snapshot_permit():
                return

    # ---- Checksums

    def checksums(self) -> asyncio.Task[tuple[Checkable | None, float]]:
        """Begin to capture the state of this very moment for checksums. No other capture may be running.

        Returns:
            A task with the capture and the CPU seconds that it took. It raises `CaptureFailed`.

        Raises:
            CaptureFailed: The state could not be captured.
        """
        steps, index = self._adapter.capture_state_steps(), self._adapter.applied_index
        pauses = [self._runtime.pause_applying()]

        def unpause() -> None:
            if pauses:
                pauses.pop()()

        def on_done(task: asyncio.Task[Any]) -> None:
            unpause()
            self._summing = None
            if not task.cancelled():
                task.exception()  # Nobody awaits the task if the member stops.

        self._summing = asyncio.create_task(self._checksums(steps, index, unpause))
        self._summing.add_done_callback(on_done)
        return self._summing

    async def _checksums(
        self, steps: Stepwise[Checkable | None], index: int, unpause: Callable[[], None]
    ) -> tuple[Checkable | None, float]:
        def work(report: _Report) -> Iterator[bytes]:
            if (capture := finish(steps)) is not None:
                sums: StateSums = {}
                for _ in capture.add_checksums(sums):
                    pass
                report.sums, report.omissions, report.verified = sums, capture.omissions, capture.verified
            return iter(())

        if self._snapshots or self._adapter.applied_index != index:
            return None, 0.0
        async with self._turn:
            # All members take their checksums at once, so another leader would not help.
            if not self._can_fork():
                try:
                    return await self._checksums_in_steps(steps)
                finally:
                    unpause()  # The waiting calls go before a snapshot that waits for its turn.
            asyncio.get_running_loop().call_soon(unpause)  # The child exists before anything else runs.
            if (result := await self._in_child(work, "checksum")) is None:
                return None, 0.0  # The state has moved on, so only the next checksums can be taken.
        _, report = result
        report.check()
        if report.sums is None:
            return None, report.cpu_seconds
        known = KnownSums(report.sums.copy, omissions=report.omissions, verified=report.verified)
        return known, report.cpu_seconds

    async def _checksums_in_steps(self, steps: Stepwise[Checkable | None]) -> tuple[Checkable | None, float]:
        try:
            return await self._in_steps(steps, "checksum")
        except _CallsAtRisk as abandoned:
            self._explain_once()
            self._warn_once(
                "this member skips the checksums of its large state whenever they would make a call fail. "
                "Until they finish in a quieter moment, only the results of its commands are compared"
            )
            return None, max(abandoned.cpu_seconds, _ABANDONED_COST)

    # ---- The two ways

    async def _in_steps[T](self, steps: Stepwise[T], cause: Cause) -> tuple[T, float]:
        """Return the result of steps, and their CPU time. The caller has paused the member.

        Raises:
            _CallsAtRisk: Only for checksums, which can be skipped, and for which all members wait at once.
        """
        paused_at = looked_at = self._clock()
        adapter, seconds = self._adapter, 0.0
        before = adapter.applied_index, adapter.replaced_at
        with closing(steps):
            while (adapter.applied_index, adapter.replaced_at) == before:
                began = self._cpu_time()
                try:
                    with activity(cause):
                        next(steps)
                except StopIteration as done:
                    return cast("T", done.value), seconds + self._cpu_time() - began
                seconds += self._cpu_time() - began
                await asyncio.sleep(0)
                if self._clock() >= looked_at + _LOOK_SECONDS:
                    unproposed = self._unproposed()
                    looked_at, calls = self._clock(), self._runtime.waiting_calls() + unproposed
                    if any(min(waited, looked_at - paused_at) >= NOTICEABLE_SECONDS for waited, _ in calls):
                        self._explain_once()
                    if cause == "checksum" and self._are_at_risk(calls, len(unproposed)):
                        raise _CallsAtRisk(seconds)
        raise CaptureFailed("the state was replaced while it was being captured")

    def _are_at_risk(self, calls: list[tuple[float, float]], unproposed: int) -> bool:
        """Whether calls are halfway to a timeout or to `Busy`. The other half is for applying the backlog."""
        runtime = self._runtime
        if runtime.commit_index - runtime.applied_index > runtime.limits.apply_lag_max / 2:
            return True
        if runtime.pending + unproposed > runtime.limits.proposals_max / 2:
            return True
        return any(waited >= timeout / 2 for waited, timeout in calls)

    def _explain_once(self) -> None:
        if self._hazard and not self._has_explained:
            self._has_explained = True
            _log.warning("calls wait while this member captures its large state, because %s", self._hazard)

    def _is_fork_safe(self) -> bool:
        if not can_fork():
            self._hazard = "only on Linux can a forked child do that"
        else:
            self._hazard = "" if self._may_fork else _hazard_of_threads()
        return not self._hazard

    def _can_fork(self) -> bool:
        if self._may_fork is False or self.is_closing or self._clock() < self._fork_after:
            return False
        if not self._is_fork_safe():
            return False
        if obstacle := self._obstacle():
            self._warn_once(f"commands wait while this member captures its large state, because {obstacle}")
        return not obstacle

    def _obstacle(self) -> str:
        """Return why a child would not be safe, or ""."""
        methods = cast(ObjectBackend, self._adapter.backend).methods
        has_methods = has_own_methods(methods.machine)
        if has_methods and (methods.has_resources() or shares_mapped_files()):
            return "in a forked child, its `snapshot`, `restore` or hook might use a connection or a file"
        factor = _MEMORY_FACTOR_IN_ONE_PIECE if has_methods else _MEMORY_FACTOR
        if available_bytes() < factor * resident_bytes():
            return f"a forked child needs {factor:g} times the process's memory, and less is available"
        return ""

    async def _in_child(
        self, work: Callable[[_Report], Iterator[bytes]], cause: Cause
    ) -> tuple[list[bytes], _Report] | None:
        """Fork at once. Return the child's chunks and its report, or None if it has failed."""
        confined = has_own_methods(self._adapter.machine)
        if not self._is_fork_safe():  # A library may have started its threads while the capture was prepared.
            return None
        try:
            *chunks, last = await forked_work.run_in_child(
                lambda: _with_report(work), cause, confined=confined, is_urgent=self._is_urgent()
            )
            report = msgspec.msgpack.decode(last, type=_Report)
            if report.may_be_of_child:
                raise ChildFailed(report.failure)
        except ChildFailed as error:
            self._fork_after = self._clock() + RETRY_SECONDS
            _log.warning(
                "the child that captures the state has failed, because %s. For the next %g s, this member "
                "captures it itself, while commands wait",
                *(error, RETRY_SECONDS),
            )
            return None
        for text in report.warnings:
            self._warn_once(text)
        return chunks, report

    def _warn_once(self, text: str) -> None:
        if text not in self._logged and len(self._logged) < _LOGGED_MAX:
            self._logged.add(text)
            _log.warning("%s", text)


def _hazard_of_threads() -> str:
    """Return why this process's threads make a fork unsafe, and the way out; or ""."""
    if not type_reference.in_member:
        advice = "Pass shared=True to Replica, so that the member has a process of its own, which can fork"
    elif has_application_threads():
        advice = "With shared=True, the member's process imports your modules: start no thread on import"
    else:
        return ""  # No thread of the application can be inside another library during a fork.
    try:
        name = native_thread()
    except OSError:
        return f"it cannot tell without /proc whether a fork is safe. {advice}"
    if name is None:
        return ""
    return (
        "a fork is not safe beside the native threads of a library such as NumPy or gRPC "
        f"(one is named {name!r}). {advice}"
    )


def _with_report(work: Callable[[_Report], Iterator[bytes]]) -> Iterator[bytes]:
    """Yield the messages of a child. Only a child may call this function, because it disables logging."""
    report = _Report()

    def collect(logger: logging.Logger, record: logging.LogRecord) -> None:
        is_ours = record.name.startswith("oarlock") and record.levelno >= logging.WARNING
        if is_ours and len(report.warnings) < _LOGGED_MAX:
            report.warnings.append(record.getMessage())

    # The handlers have lost their files, and might open them again.
    logging.Logger.handle = collect  # type: ignore[method-assign, assignment]
    try:
        yield from work(report)
    except CaptureFailed as error:
        report.failure, report.has_cause = str(error), error.__cause__ is not None
        is_about_a_value = isinstance(error.__cause__, (TypeError, *DECODE_ERRORS))
        report.may_be_of_child = report.has_cause and not is_about_a_value
    report.cpu_seconds = time.process_time()
    yield msgspec.msgpack.encode(report)


class LargeCapture(DeferredCapture):
    """The snapshot of a large state, as the runtime gets it.

    Args:
        capture: Captures the state, and calls its argument as `DeferredCapture.complete` does.
    """

    def __init__(self, capture: Callable[[Callable[[], None]], Awaitable[Capture]]) -> None:
        self._begin = capture
        self._capture: Capture | None = None

    async def complete(self, on_frozen: Callable[[], None]) -> None:
        self._capture = await self._begin(on_frozen)

    def chunks(self) -> Iterator[bytes]:
        invariant(self._capture is not None, "a deferred capture is completed before it is read")
        return cast("Capture", self._capture).chunks()

    def close(self) -> None:
        if self._capture is not None:
            self._capture.close()
