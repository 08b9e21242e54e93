"""Virtual time and the scheduler of a simulation.

Everything in a simulation is a callback in one queue, ordered by virtual time and then by scheduling order.
Nothing blocks: when no callback is due, time jumps to the next one. A run therefore depends only on its seed,
parameters and fault schedule, never on a real clock, a thread or a memory address.

Each component, such as a disk, draws random numbers from its own stream, which is seeded with the
simulation's seed and the stream's name. One component's draws therefore never change the numbers that another
component gets.
"""

import heapq
import random
import sys
from asyncio import events
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import TYPE_CHECKING, Any, Protocol

from oarlock.errors import OarlockError
from oarlock.sim.engine.event_log import EventLog

if TYPE_CHECKING:
    from oarlock.sim.engine.loop import ProcessLoop

_TURNS_WITHOUT_TIME_MAX = 200_000
"""Number of callbacks at one virtual instant that counts as a livelock."""


class Livelock(OarlockError):
    """The simulation is in a livelock: callbacks keep running, but virtual time does not advance."""


class Runnable(Protocol):
    """A piece of work in a simulation that runs at a certain virtual time."""

    def run(self) -> None: ...


class ScheduledCallback:
    """A callback that runs at a certain virtual time, unless `World.cancel` cancels it."""

    __slots__ = ("arguments", "callback", "cancelled", "later")

    def __init__(self, callback: Callable[..., object], arguments: tuple[Any, ...], later: bool) -> None:
        self.callback = callback
        self.arguments = arguments
        self.later = later
        self.cancelled = False

    def run(self) -> None:
        if not self.cancelled:
            self.callback(*self.arguments)


class World:
    """The virtual time, scheduled callbacks and random numbers of one simulation.

    Args:
        seed: seeds all streams of random numbers.
        log: the simulation's event log.

    Attributes:
        now: virtual seconds since the start of the simulation. A simulated process sees its own clock, which
            may run faster or slower.
    """

    def __init__(self, seed: int, log: EventLog) -> None:
        self.seed = seed
        self.log = log
        self.now = 0.0
        self.processes: list[ProcessLoop] = []
        """All processes that have ever existed."""
        self._soon: deque[Runnable] = deque()
        self._later: list[tuple[float, int, ScheduledCallback]] = []
        self._cancelled_later = 0
        self._serial = 0
        self._halted = False
        self._generators: dict[int, ProcessLoop] = {}
        """The process of each started async generator, by the generator's `id`."""

    def stream(self, name: str) -> random.Random:
        """Return the stream of random numbers with this name."""
        return random.Random(f"{self.seed}/{name}")

    def note(self, who: str, kind: str, text: str) -> None:
        """Add a line to the event log: see `oarlock.sim.engine.event_log`."""
        self.log.add(self.now, who, kind, text)

    def put(self, runnable: Runnable) -> None:
        """Schedule a runnable for the current time, after everything already due."""
        self._soon.append(runnable)

    def soon(self, run: Callable[..., object], *arguments: Any) -> ScheduledCallback:
        """Schedule a callback for the current time, after everything already due."""
        scheduled = ScheduledCallback(run, arguments, False)
        self._soon.append(scheduled)
        return scheduled

    def at(self, time: float, run: Callable[..., object], *arguments: Any) -> ScheduledCallback:
        """Schedule a callback for `time`, or for now if that time has passed."""
        if time <= self.now:
            return self.soon(run, *arguments)
        scheduled = ScheduledCallback(run, arguments, True)
        self._serial += 1
        heapq.heappush(self._later, (time, self._serial, scheduled))
        return scheduled

    def after(self, seconds: float, run: Callable[..., object], *arguments: Any) -> ScheduledCallback:
        return self.at(self.now + seconds, run, *arguments)

    def cancel(self, scheduled: ScheduledCallback) -> None:
        """Cancel a callback.

        Most timers are eventually cancelled, so their entries are periodically removed from the heap.
        """
        if scheduled.cancelled:
            return
        scheduled.cancelled = True
        self._cancelled_later += scheduled.later
        if self._cancelled_later > 64 and self._cancelled_later > len(self._later) // 2:
            self._later = [item for item in self._later if not item[2].cancelled]
            heapq.heapify(self._later)
            self._cancelled_later = 0

    def unretrieved(self) -> Iterator[str]:
        """Describe the unretrieved task exceptions of all live processes."""
        for process in self.processes:
            for error in process.unretrieved():
                yield f"{process.name}: a task failed, but no code noticed: {type(error).__name__}: {error}"

    def halt(self) -> None:
        """Make `run` return after the current callback."""
        self._halted = True

    def run(self, until: Callable[[], bool], deadline: float) -> bool:
        """Run until the condition holds. The condition is checked whenever time is about to advance.

        Returns False if the deadline passed or `halt` was called first.

        Raises:
            Livelock: callbacks keep running without time advancing.
        """
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(self._begun, self._abandoned)
        try:
            return self._run(until, deadline)
        finally:
            sys.set_asyncgen_hooks(*hooks)

    def _run(self, until: Callable[[], bool], deadline: float) -> bool:
        soon = self._soon
        while True:
            turns_here = 0
            while soon:
                if self._halted:
                    return until()
                turns_here += 1
                if turns_here > _TURNS_WITHOUT_TIME_MAX:
                    raise Livelock(
                        f"{turns_here} callbacks ran at {self.now:.6f} s, but time does not advance"
                    )
                soon.popleft().run()
            if until():
                return True
            if self._halted:
                return False
            if not self._later or self._later[0][0] > deadline:
                self.now = max(self.now, deadline)
                return False
            self.now, _, scheduled = heapq.heappop(self._later)
            scheduled.later = False
            self._cancelled_later -= scheduled.cancelled
            soon.append(scheduled)

    def end(self) -> None:
        """End the simulation: kill all processes and release their resources."""
        self._soon.clear()
        self._later.clear()
        for process in self.processes:
            process.end()
        for process in self.processes:
            process.dispose()
        self._soon.clear()

    # Async generator hooks. Like asyncio, close an abandoned generator in a task.

    def _begun(self, generator: AsyncGenerator[Any, Any]) -> None:
        process: Any = events._get_running_loop()
        if process is not None:
            self._generators[id(generator)] = process

    def _abandoned(self, generator: AsyncGenerator[Any, Any]) -> None:
        process = self._generators.pop(id(generator), None)
        if process is not None:
            process.abandoned(generator)
