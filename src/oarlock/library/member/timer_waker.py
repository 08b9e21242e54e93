"""`TimerWaker`: waits on behalf of all timers of a member, so that a call costs no more with many of them.

The runtime checks each condition that somebody waits for after every step of the core. So the timers share
one condition, and one timer of the event loop.
"""

import asyncio
import math
from collections.abc import Callable

from oarlock.runtime.deadlines import DeadlineTimer
from oarlock.runtime.runtime import Runtime

BATCH_SECONDS = 0.02
"""The changes within this interval share one evaluation, and the deadlines within it share one command."""
_BUSY_SECONDS_PER_TIMER, _BUSY_SECONDS_MAX = 0.005, 0.5
"""While the state keeps changing, the interval grows with the number of timers, each of which has a query."""
_LOOK_SECONDS = 0.25
"""How soon a jump of the wall clock is noticed."""
_STEP_SECONDS = 0.001
"""The cluster clock counts whole milliseconds, and has to be beyond a deadline."""
_UNSEEN = -1

type State = int | None
"""The index of the latest change, or None while this member is not in charge of the timers."""


class TimerWaker:
    """Wakes each timer when its time has come, or when its deadline may have changed.

    Args:
        count: The number of timers.
    """

    def __init__(self, runtime: Runtime, state: Callable[[], State], count: int) -> None:
        self._runtime, self.state = runtime, state
        self._busy_seconds = min(count * _BUSY_SECONDS_PER_TIMER, _BUSY_SECONDS_MAX)
        self._loop = asyncio.get_running_loop()
        self._sleepers: dict[asyncio.Future[None], tuple[State, Callable[[], float]]] = {}
        self._seen: State = _UNSEEN
        """The state that all sleepers know."""
        self._alarm = DeadlineTimer(self._wake_those_due)

    async def sleep(self, state: State, seconds_left: Callable[[], float] = lambda: math.inf) -> None:
        """Wait until the state is no longer the given one, or until `seconds_left` returns less than 0."""
        if state != self._seen:
            if self._seen == self.state():
                return  # The others were woken while this timer was busy.
            self._seen = _UNSEEN
        future = self._loop.create_future()
        self._sleepers[future] = state, seconds_left
        self._alarm.watch(self._loop.time() + _until_next_look(seconds_left()))
        try:
            await future
        finally:
            del self._sleepers[future]

    async def run(self) -> None:
        """Wake the timers after changes. Runs until it is cancelled, or raises `Stopped`."""
        try:
            while True:
                await self._runtime.until(lambda: self.state() != self._seen)
                self._seen = state = self.state()
                for future, (known, _) in self._sleepers.items():
                    if known != state and not future.done():
                        future.set_result(None)
                await self._rest(state)
        finally:
            self._alarm.close()

    async def _rest(self, state: State) -> None:
        """Let further changes add up, until there is a lull."""
        end = self._loop.time() + self._busy_seconds
        while True:
            await asyncio.sleep(BATCH_SECONDS)
            before, state = state, self.state()
            if state == before or self._loop.time() >= end:
                return

    def _wake_those_due(self, now: float) -> float:
        """Return when to look again."""
        nearest = math.inf
        for future, (_, seconds_left) in self._sleepers.items():
            if future.done():
                continue
            if (seconds := seconds_left()) < 0:
                future.set_result(None)
            else:
                nearest = min(nearest, seconds)
        return now + _until_next_look(nearest)


def _until_next_look(seconds_left: float) -> float:
    if seconds_left == math.inf:
        return math.inf
    return min(max(seconds_left, 0.0) + _STEP_SECONDS, _LOOK_SECONDS)
