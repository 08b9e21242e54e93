"""`Overload`: refuses the commands that have waited for too long for room in the window.

It only looks at the time that a command has left. A forecast would refuse bursts that fit into their
timeouts, because the next commands may be much quicker than the last.

The fastest member would set the pace, and leave the others ever further behind, with their callers' leases.
So a member that lags says so, and those that are refusing commands give it time to catch up.
"""

import asyncio
import math
from collections.abc import Callable

import msgspec

from oarlock.errors import Busy
from oarlock.machine.built_in.sessions import KEEP_ALIVE, OPEN
from oarlock.machine.commands import CommandTable
from oarlock.raft import NodeId
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime

_LAST_SHARE, _LAST_SECONDS_MAX = 0.05, 1.0
"""A command needs this much of its timeout for the log, where a timeout would leave its caller in doubt."""
_MOVING_SECONDS = 0.4
"""The lines must have moved for this long. A wait for a leader, or for one slow command, is no overload."""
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
    """Decides which of the commands that wait for room in one member's window are refused."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime, self._clock = runtime, asyncio.get_running_loop().time
        self._reported_at = self._yields_until = self._may_yield_at = -math.inf
        subscribe(runtime, Lagging, self._yield)
        self._lag = 0.0
        self._moving_since = math.inf
        """When a command has first left the present lines."""
        self._refused_at, self._refused_timeout = -math.inf, 0.0

    def has_room(self) -> bool:
        return self._runtime.has_room() and self._clock() >= self._yields_until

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
        self._moving_since = min(self._moving_since, self._clock())

    def begin(self) -> None:
        """Note that commands wait again."""
        self._moving_since = math.inf

    def check(self, timeout: float, left: float) -> None:
        """Raise `Busy` if the first command of a line has waited for too long."""
        now = self._clock()
        # The refusal of an impatient caller says nothing about one with a much longer timeout.
        if now < self._refused_at + _STANDING_SECONDS and timeout < 1.5 * self._refused_timeout:
            if timeout - left > _STANDING_SHARE * timeout:
                self._refused_at = now
                raise refusal()
        elif (
            left < min(_LAST_SHARE * timeout, _LAST_SECONDS_MAX)
            and now > self._moving_since + _MOVING_SECONDS
        ):
            self._refused_at, self._refused_timeout = now, timeout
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
    renewals = (name for name, each in commands.by_name.items() if is_renewal(each.method))
    return frozenset({OPEN, KEEP_ALIVE, *renewals})


def is_renewal(method: Callable[..., object]) -> bool:
    """Return whether a command keeps a lock, a job or a consumer alive, and so may pass others."""
    is_ours = str(method.__module__).startswith("oarlock.")
    return is_ours and (method.__name__ in _RENEWALS or method.__qualname__ == "Queue.extend")
