"""Runs a campaign of simulations on a pool of worker processes.

If a worker dies or times out, its simulation counts as failed and the worker is replaced. Workers write only
to a temporary directory that is removed when the campaign ends, so a killed worker leaves no files behind.
"""

import asyncio
import os
import random
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Self

import msgspec

from oarlock.errors import InvariantViolated
from oarlock.host.timeouts import wait_for
from oarlock.sim.campaigns.worker import Outcome
from oarlock.sim.engine.scratch import ScratchDirectory
from oarlock.sim.plan import SAFETY_SECONDS, Plan, draw

SECONDS_MAX = 180.0
"""Wall-clock timeout for one simulation. A run typically takes a second or two."""
_OUTCOME_BYTES_MAX = 64 << 20
_PLANS_PER_WORKER = 500
_STDERR_TAIL_BYTES = 16 << 10
_ABORT_SECONDS = 5.0


class Pool:
    """Worker processes that run simulations, started on demand. An asynchronous context manager.

    Args:
        jobs: number of processes, each of which runs one simulation at a time.
        seconds_max: wall-clock seconds after which a simulation is considered hung, and fails.
    """

    def __init__(self, jobs: int, *, seconds_max: float = SECONDS_MAX) -> None:
        self.jobs = jobs
        self._seconds_max = seconds_max
        self._idle: asyncio.LifoQueue[_Worker] = asyncio.LifoQueue()
        self._workers: list[_Worker] = []

    async def __aenter__(self) -> Self:
        self._directory = ScratchDirectory()
        for number in range(self.jobs):
            worker = _Worker(Path(self._directory.name) / f"worker-{number + 1}")
            self._workers.append(worker)
            self._idle.put_nowait(worker)
        return self

    async def __aexit__(self, *error: object) -> None:
        for worker in self._workers:
            worker.closed = True
            await worker.stop()
        self._directory.cleanup()

    @property
    def pids(self) -> list[int]:
        """Process IDs of the running workers."""
        return [worker.process.pid for worker in self._workers if worker.process is not None]

    async def run(self, plan: Plan) -> Outcome:
        """Run one simulation as soon as a worker is free."""
        worker = await self._idle.get()
        try:
            return await worker.run(plan, self._seconds_max)
        finally:
            self._idle.put_nowait(worker)


class _Worker:
    """A process that runs simulations, and is replaced when it dies."""

    def __init__(self, directory: Path) -> None:
        self.process: asyncio.subprocess.Process | None = None
        self.closed = False
        """Whether the pool is closed, in which case the process is not replaced."""
        self._directory = directory
        self._stderr = directory / "stderr"
        self._plans = 0

    async def run(self, plan: Plan, seconds_max: float) -> Outcome:
        started = time.monotonic()
        try:
            process = self.process or await self._start()
            answer = await self._ask(process, msgspec.json.encode(plan) + b"\n", seconds_max)
        except BaseException:
            await self.stop()
            raise
        if isinstance(answer, bytes):
            self._plans += 1
            if self._plans >= _PLANS_PER_WORKER:
                await self.stop()
            return msgspec.json.decode(answer, type=Outcome)
        lines = tuple(self._final_output())
        await self.stop()
        seconds = round(time.monotonic() - started, 6)
        return Outcome(plan=plan, failure=answer, real_seconds=seconds, lines=lines)

    async def _ask(self, process: asyncio.subprocess.Process, question: bytes, seconds: float) -> bytes | str:
        """Send a request to the process.

        Return the worker's response, or a message that explains why it did not respond.
        """
        stdin, stdout = process.stdin, process.stdout
        if stdin is None or stdout is None:
            raise InvariantViolated("a worker is started with pipes")
        try:
            stdin.write(question)
            async with asyncio.timeout(seconds):
                await stdin.drain()
                answer = await stdout.readline()
        except TimeoutError:
            # After SIGABRT, the process prints its stack traces and dies. Windows cannot send that.
            process.send_signal(signal.SIGTERM if sys.platform == "win32" else signal.SIGABRT)
            try:
                await wait_for(process.wait(), _ABORT_SECONDS)
            except TimeoutError:
                process.kill()
            return f"the run hangs: still running after {seconds:g} s of real time"
        except ConnectionError, ValueError:
            answer = b""  # the worker died before reading its input, or its output exceeded the limit
        if answer.endswith(b"\n"):
            return answer
        try:
            code = await wait_for(process.wait(), _ABORT_SECONDS)
        except TimeoutError:
            return "the worker process sent an invalid response"
        how = f"of {signal.Signals(-code).name}" if code < 0 else f"with exit code {code}"
        return f"the process died {how}"

    async def _start(self) -> asyncio.subprocess.Process:
        if self.closed:
            raise InvariantViolated("the pool is closed")
        self._directory.mkdir(exist_ok=True)
        with self._stderr.open("wb") as stderr_file:
            self.process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "oarlock.sim.campaigns.worker"),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=stderr_file,
                limit=_OUTCOME_BYTES_MAX,
                env={**os.environ, "TMPDIR": str(self._directory)},
            )
        self._plans = 0
        return self.process

    def _final_output(self) -> Iterator[str]:
        with self._stderr.open("rb") as stderr_file:
            size = stderr_file.seek(0, os.SEEK_END)
            stderr_file.seek(max(0, size - _STDERR_TAIL_BYTES))
            yield from stderr_file.read().decode("utf-8", "replace").splitlines()

    async def stop(self) -> None:
        process, self.process = self.process, None
        if process is None:
            return
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
        await process.wait()
        if process.stdin is not None:
            process.stdin.close()


class CampaignStats(msgspec.Struct):
    """Counts how many simulations passed, failed or were undecided.

    A simulation is undecided if the linearizability check ran out of budget.
    """

    passed: int = 0
    failed: int = 0
    undecided: int = 0
    simulated_seconds: float = 0.0
    calls: int = 0
    """Number of client requests."""
    faults: int = 0
    accidents: dict[str, int] = {}
    """Number of simulations for each kind of correlated failure or procedure: see `oarlock.sim.plan`."""
    repairs: dict[str, int] = {}
    """Number of repairs while remote clients held locks, for each kind of divergence."""
    fleet: dict[str, int] = {}
    """The sums of `Report.fleet`."""
    builds: dict[str, int] = {}
    """The sums of `Report.builds`."""
    statements: dict[str, int] = {}
    """The sums of `Report.statements`."""

    @property
    def done(self) -> int:
        return self.passed + self.failed + self.undecided

    def add(self, outcome: Outcome) -> None:
        if outcome.passed:
            self.passed += 1
        elif outcome.undecided:
            self.undecided += 1
        else:
            self.failed += 1
        if outcome.report is not None:
            self.simulated_seconds += outcome.report.seconds
            self.calls += outcome.report.calls
            for repaired in outcome.report.repairs:
                self.repairs[repaired] = self.repairs.get(repaired, 0) + 1
            for sums, counts in (
                (self.fleet, outcome.report.fleet),
                (self.builds, outcome.report.builds),
                (self.statements, outcome.report.statements),
            ):
                for what, number in counts.items():
                    sums[what] = sums.get(what, 0) + number
            if outcome.report.phase == "accident":
                plan = outcome.plan
                for kind in [plan.accident] if plan.accident else dict.fromkeys(plan.procedures):
                    self.accidents[kind] = self.accidents.get(kind, 0) + 1
        self.faults += len(outcome.plan.faults)


async def run_all(
    plans: Iterable[Plan],
    run: Callable[[Plan], Awaitable[Outcome]],
    jobs: int,
    on_outcome: Callable[[Outcome], bool],
) -> None:
    """Run simulations, `jobs` at a time, until none are left.

    Args:
        run: a function that runs one simulation, such as `Pool.run`.
        on_outcome: receives each outcome. Once `on_outcome` returns False, no more simulations start, but the
            running ones are still reported.
    """
    waiting = iter(plans)
    going = True

    async def work() -> None:
        nonlocal going
        while going and (plan := next(waiting, None)) is not None:
            if not on_outcome(await run(plan)):
                going = False

    async with asyncio.TaskGroup() as group:
        for _ in range(jobs):
            group.create_task(work())


def plans_of(
    seeds: Iterable[int], *, workload: str | None = None, members: Iterable[int] = (), short: bool = False
) -> Iterator[Plan]:
    """Yield the simulation plan of each seed, filtered by workload and cluster size.

    A seed whose simulation does not match the filters is skipped. The filters never modify a simulation, so a
    seed alone is enough to replay a run.

    Args:
        short: keep only the simulations with the shortest fault injection phase.
    """
    sizes = tuple(members)
    for seed in seeds:
        plan = draw(seed)
        if workload not in (None, plan.parameters.workload):
            continue
        if sizes and plan.parameters.members not in sizes:
            continue
        if not short or plan.parameters.safety_seconds == min(SAFETY_SECONDS):
            yield plan


def fresh_seed() -> int:
    """Return a random first seed for a campaign, unlikely to have been run before."""
    return random.SystemRandom().randrange(1, 10**9) * 1000
