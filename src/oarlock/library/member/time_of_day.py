"""`TimeOfDay`: the wall clock of a member's timers, which does not follow one wrong host.

The time that a timer gets enters the state, so a clock that is a year ahead for a moment could put a nightly
job to sleep for a year. A member with timers therefore asks the voters for their time, and goes by the median
if its own clock is far from that. Nothing is logged, and a member without timers only answers.

An answer is kept as an offset from this member's monotonic clock, so it outlasts a jump of the wall clock and
a failure of its sender. That matters, because the leader's failure is how a wrong clock usually comes to
lead. A delay can only make an answer seem earlier, which fires no timer early.
"""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from statistics import median_high, median_low
from typing import Annotated, NamedTuple

import msgspec

from oarlock.raft import NodeId
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

TOLERANCE_SECONDS = 60.0
"""How far a clock may be from the voters' median."""
CLOCKS_MIN = 3
"""Of two clocks that differ, either may be wrong."""
_ROUND_SECONDS = 1.0
_ANSWER_SECONDS = 5.0
"""A later answer is ignored, because it may have waited for all that time in a socket."""
_SILENT_ROUNDS_MAX = 60
"""The time of a member is forgotten if it is connected, but has left so many questions unanswered."""
_WARNING_ROUNDS = 3
"""A clock has to be off in so many rounds in a row. If all clocks are set, each seems to be off for one."""
_ATTEMPTS, _ATTEMPT_SECONDS = 60, 0.05
"""How long timers wait for missing answers. It is counted in attempts, so that a pause does not use it up."""
_UNIX_TIME_MAX = 2.5e11
"""`datetime` ends with the year 9999."""


class TimeQuestion(msgspec.Struct, frozen=True, tag="time question"):
    """An out-of-band request for the time of day. Members before Oarlock 0.12 ignore it."""

    asked_at: float
    """On the sender's monotonic clock."""


class TimeAnswer(msgspec.Struct, frozen=True, tag="time answer"):
    """The out-of-band response to a `TimeQuestion`."""

    asked_at: float
    unix_time: Annotated[float, msgspec.Meta(ge=0, le=_UNIX_TIME_MAX)]


class _PeerClock(NamedTuple):
    offset: float
    """The peer's Unix time minus this member's monotonic time."""
    asked_at: float


class TimeOfDay:
    """Compares one member's wall clock with those of the voters. It only asks them while `run` runs.

    Args:
        wall_clock: Returns the Unix time of this host.
    """

    def __init__(self, runtime: Runtime, wall_clock: Callable[[], float]) -> None:
        self._runtime, self._wall_clock = runtime, wall_clock
        self._clock = runtime.pace.clock
        self._peers: dict[NodeId, _PeerClock] = {}
        self._unanswered = Counter[NodeId]()
        self._leadership, self._own_offset = (0, 0), 0.0
        self._changed_at = -math.inf
        """When this member noticed the latest change of the leader, or jump of its own clock."""
        self._attempts_left = self._rounds_off = 0
        self._comparing = asyncio.Lock()
        self._problem = ""
        subscribe(runtime, TimeQuestion | TimeAnswer, self._receive)

    @property
    def clock_count(self) -> int:
        """How many of the voters' clocks this member knows."""
        return len(self._times(0.0))

    def read(self) -> float:
        """Return the Unix time of this host, or the voters' median if that is far from it."""
        return self._corrected(self._wall_clock())

    def findings(self) -> tuple[str, ...]:
        """Return a warning if this host's clock is wrong."""
        return (self._problem,) if self._problem else ()

    async def compare(self) -> None:
        """Wait until the voters have confirmed `read`, or have had some seconds to do so.

        That only takes time after a start, an election or a jump of this host's clock.
        """
        async with self._comparing:
            self._note_changes()
            while self._attempts_left and not self._is_confirmed():
                self._attempts_left -= 1
                send(self._runtime, TimeQuestion(self._clock()), self._other_voters())
                await asyncio.sleep(_ATTEMPT_SECONDS)
                self._note_changes()

    async def run(self) -> None:
        """Ask the voters for their time, and warn of this host's. Runs until it is cancelled."""
        while True:
            self._note_changes()
            voters = self._other_voters()
            self._unanswered = Counter(
                {each: self._unanswered[each] + self._runtime.is_connected(each) for each in voters}
            )
            self._peers = {
                each: self._peers[each]
                for each in voters
                if each in self._peers and self._unanswered[each] <= _SILENT_ROUNDS_MAX
            }
            send(self._runtime, TimeQuestion(self._clock()), voters)
            await asyncio.sleep(_ROUND_SECONDS)
            self._warn()

    def _receive(self, sender: NodeId, message: TimeQuestion | TimeAnswer) -> None:
        now = self._clock()
        if isinstance(message, TimeQuestion):
            send(self._runtime, TimeAnswer(message.asked_at, self._wall_clock()), [sender])
        elif 0 <= now - message.asked_at <= _ANSWER_SECONDS:
            self._peers[sender] = _PeerClock(message.unix_time - now, message.asked_at)
            self._unanswered[sender] = 0

    def _other_voters(self) -> list[NodeId]:
        return [*filter(self._runtime.configuration.is_voter, self._runtime.others)]

    def _times(self, own: float, asked_since: float = -math.inf) -> list[float]:
        """Return the present time on each voter's clock, as far as it is known."""
        is_voter, now = self._runtime.configuration.is_voter, self._clock()
        times = [
            now + peer.offset
            for member, peer in self._peers.items()
            if peer.asked_at >= asked_since and is_voter(member)
        ]
        return [*times, own] if is_voter(self._runtime.node_id) else times

    def _corrected(self, own: float) -> float:
        if not self._peers or len(times := self._times(own)) < CLOCKS_MIN:
            return own
        # The mean of the two middle clocks could be a time that no host has.
        low, high = median_low(times), median_high(times)
        return own if low - TOLERANCE_SECONDS <= own <= high + TOLERANCE_SECONDS else low

    def _note_changes(self) -> None:
        """Require new answers if the other clocks may have been set, or were never heard."""
        leadership = self._runtime.term, self._runtime.leader_id
        offset = self._wall_clock() - (now := self._clock())
        if leadership != self._leadership or abs(offset - self._own_offset) > TOLERANCE_SECONDS:
            self._leadership, self._own_offset = leadership, offset
            self._changed_at, self._attempts_left = now, _ATTEMPTS

    def _is_confirmed(self) -> bool:
        """Whether further answers could make no difference."""
        configuration, own = self._runtime.configuration, self._wall_clock()
        voters = sum(map(configuration.is_voter, configuration.ids))
        times, chosen = self._times(own, self._changed_at), self._corrected(own)
        agreeing = sum(abs(each - chosen) <= TOLERANCE_SECONDS for each in times)
        return voters < CLOCKS_MIN or len(times) == voters or agreeing > voters / 2

    def _warn(self) -> None:
        own = self._wall_clock()
        lead = own - self._corrected(own)
        self._rounds_off = self._rounds_off + 1 if lead else 0
        if self._rounds_off < _WARNING_ROUNDS:
            self._problem = ""
            return
        self._problem = (
            f"this member's clock is {'ahead of' if lead > 0 else 'behind'} the median of the voters' clocks "
            f"by {timedelta(seconds=round(abs(lead)))}, so its timers go by that median: synchronize the "
            "hosts' clocks"
        )
        if self._rounds_off == _WARNING_ROUNDS:
            _log.warning("%s", self._problem)
