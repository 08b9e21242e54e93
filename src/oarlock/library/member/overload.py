"""`Overload`: tells from the pace of the lines whether a command can be answered in time.

It only judges once commands have waited for a while, so a burst or one slow command causes no refusal.

The fastest member would set the pace, and leave the others ever further behind, with their callers' leases.
So a member that lags says so, and those that are refusing commands give it time to catch up.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque

import msgspec

from oarlock.errors import Busy
from oarlock.machine.built_in.sessions import KEEP_ALIVE, OPEN
from oarlock.machine.commands import CommandTable
from oarlock.raft import NodeId
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime

_PERIOD_SECONDS, _PERIOD_COMMANDS = 0.2, 4
"""A measurement lasts at least this long, and for this many commands."""
_MARGIN = 1.5
"""A logged command that times out leaves its caller in doubt, so its time in the log is overestimated."""
_STANDING_SECONDS, _STANDING_SHARE = 2.0, 0.2
"""For this long after a refusal, commands may wait for only this share of their timeout. A longer line would
serve no more callers, and would make all of them wait."""
_LAG_SECONDS, _YIELD_SECONDS_MAX = 0.25, 0.5
"""The lag that a member reports, and for how long another waits for it at a time."""
_RENEWALS = {"renew", "queue_extend", "consumer_renew"}


class Lagging(msgspec.Struct, frozen=True, tag="lagging"):
    """The out-of-band message of a member whose callers wait for entries that it has yet to apply."""

    seconds: float


class Overload:
    """How fast one member takes the commands that wait for room in its window."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime, self._clock = runtime, asyncio.get_running_loop().time
        self._reported_at = self._yields_until = self._may_yield_at = -math.inf
        subscribe(runtime, Lagging, self._yield)
        self._intervals: deque[float] = deque(maxlen=3)
        """The seconds from one command to the next, in each of the latest measurements."""
        self._began: float | None = None
        self._count, self._lag = 0, 0.0
        self._peaks = deque([0], maxlen=2)
        """The most pending commands in the last measurement, and in this one. A leader that runs commands
        answers a whole batch at once, so few may be pending although the next one takes as long."""
        self._refused_at, self._refused_timeout = -math.inf, 0.0

    def has_room(self) -> bool:
        return self._runtime.has_room() and not (self._intervals and self._clock() < self._yields_until)

    def report_lag(self, seconds: float) -> None:
        self._lag = seconds
        if (
            seconds > _LAG_SECONDS
            and self._runtime.pending
            and self._clock() > self._reported_at + _LAG_SECONDS
        ):
            self._reported_at = self._clock()
            send(self._runtime, Lagging(seconds), self._runtime.others)

    def _yield(self, sender: NodeId, lag: Lagging) -> None:
        """Wait for another member, but for at most half of the time, because it may never keep up."""
        # Under overload all members lag somewhat. If each waited for the others, none would have work.
        now, seconds = self._clock(), min(_YIELD_SECONDS_MAX, lag.seconds - self._lag)
        if seconds > 0 and self._may_yield_at <= now < self._refused_at + _STANDING_SECONDS:
            self._yields_until, self._may_yield_at = now + seconds, now + 2 * seconds

    def note_departure(self) -> None:
        now = self._clock()
        self._count += 1
        self._peaks[-1] = max(self._peaks[-1], self._runtime.pending)
        if self._began is None:
            self._began, self._count = now, 0
        elif self._count >= _PERIOD_COMMANDS and now >= self._began + _PERIOD_SECONDS:
            self._intervals.append((now - self._began) / self._count)
            self._peaks.append(0)
            self._began, self._count = now, 0

    def begin(self) -> None:
        """Note that commands wait again. Earlier measurements only count if the overload just paused."""
        self._began = None
        if self._clock() >= self._refused_at + _STANDING_SECONDS:
            self._intervals.clear()

    def check(self, waiting: int, timeout: float, left: float) -> None:
        """Raise `Busy` unless a command behind so many others can be answered in its remaining time."""
        if len(self._intervals) < 2:
            return
        now, pending = self._clock(), max(self._runtime.pending + 1, *self._peaks)
        wait, usual = waiting * min(self._intervals), sorted(self._intervals)[-2]
        # The refusal of an impatient caller says nothing about one with a much longer timeout.
        is_standing = now < self._refused_at + _STANDING_SECONDS and timeout < 1.5 * self._refused_timeout
        if left > timeout / 2 and not is_standing:
            return  # The commands ahead may be quicker than the last, so the first refusal needs a long wait.
        is_too_late = wait + _MARGIN * pending * usual > left
        if is_too_late or (is_standing and waiting * usual > _STANDING_SHARE * timeout):
            self._refused_at, self._refused_timeout = now, self._refused_timeout if is_standing else timeout
            raise refusal()


def refusal() -> Busy:
    error = Busy(
        "commands arrive faster than the cluster can apply them, and this one would not finish in time: "
        "retry later, or allow a longer timeout"
    )
    error._is_final = True
    return error


def renewals_in(commands: CommandTable) -> frozenset[str]:
    """Return the names of the commands that keep a session, a lock, a job or a consumer alive."""
    methods = {name: each.method for name, each in commands.by_name.items()}
    return frozenset({OPEN, KEEP_ALIVE}) | {
        name
        for name, method in methods.items()
        if str(method.__module__).startswith("oarlock.")
        and (method.__name__ in _RENEWALS or method.__qualname__ == "Queue.extend")
    }
