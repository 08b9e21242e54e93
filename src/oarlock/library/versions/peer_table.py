"""`PeerTable`: what the other members have reported about their code, and the loop that reports to them.

The table has a row for each peer, and a `Column` for each kind of out-of-band report. All kinds have the same
timing: a report is sent when it changes, and repeated every second.
"""

import asyncio
import operator
from collections.abc import Callable
from typing import Any

import msgspec

from oarlock.raft import NodeId
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime

TICK_SECONDS = 0.1
REPEAT_SECONDS = 1.0
VALID_SECONDS = 5.0
"""How long the report of a connected member counts. Loading a large state can keep it silent for seconds."""


class Column[R: msgspec.Struct]:
    """The reports of one kind.

    Args:
        describe: Returns this member's report to a peer, or None if it has nothing to report yet.
        is_news: Returns whether a report has to be sent at once, given the previous one and itself.

    Attributes:
        latest: What each peer has last reported, however long ago.
        current: The reports of the peers that are connected, and were heard recently.
    """

    def __init__(
        self, runtime: Runtime, describe: Callable[[NodeId], R | None], is_news: Callable[[R, R], bool]
    ) -> None:
        self._runtime, self._describe, self._is_news = runtime, describe, is_news
        self._clock = asyncio.get_running_loop().time
        self.latest: dict[NodeId, R] = {}
        self.current: dict[NodeId, R] = {}
        self._expires_at: dict[NodeId, float] = {}
        self._sent: dict[NodeId, tuple[R, float]] = {}

    def store(self, sender: NodeId, report: R, valid_seconds: float = VALID_SECONDS) -> None:
        """Enter a report that has just arrived."""
        if sender not in self.current:
            self.repeat(sender)  # It may have restarted, and then knows nothing about this member.
        self.latest[sender] = self.current[sender] = report
        self._expires_at[sender] = self._clock() + valid_seconds

    def repeat(self, peer: NodeId) -> None:
        """Let the next `announce` report to a peer, even if nothing has changed."""
        self._sent.pop(peer, None)

    def expire(self) -> None:
        """Forget the members that were removed, and note which ones have fallen silent."""
        runtime, now = self._runtime, self._clock()
        for peer in sorted({*self.latest, *self._sent}.difference(runtime.others)):
            for cells in (self.latest, self._expires_at, self._sent):
                cells.pop(peer, None)
        self.current = {
            peer: report
            for peer, report in sorted(self.current.items())
            if peer in self.latest and now < self._expires_at[peer] and runtime.is_connected(peer)
        }

    def announce(self) -> None:
        """Send the reports that have changed or are due. A silent peer gets one with every tick."""
        now = self._clock()
        for peer in self._runtime.others:
            if (report := self._describe(peer)) is None:
                continue
            before, sent_at = self._sent.get(peer, (None, 0.0))
            is_due = now >= sent_at + (REPEAT_SECONDS if peer in self.current else TICK_SECONDS)
            if before is None or is_due or self._is_news(before, report):
                self._sent[peer] = report, now
                send(self._runtime, report, [peer])


class PeerTable:
    """Exchanges the reports of one running member.

    Attributes:
        on_tick: Called after old reports have expired, and before this member's own are sent.
    """

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.on_tick: list[Callable[[], None]] = []
        self._columns: list[Column[Any]] = []

    def add_column[R: msgspec.Struct](
        self,
        kind: type[R],
        receive: Callable[[NodeId, R], None],
        describe: Callable[[NodeId], R | None],
        is_news: Callable[[R, R], bool] = operator.ne,
    ) -> Column[R]:
        """Return a new column. `receive` gets each report of a member, and usually calls `Column.store`."""
        subscribe(self.runtime, kind, receive)
        self._columns.append(column := Column(self.runtime, describe, is_news))
        return column

    async def run(self) -> None:
        """Keep the table up to date, and report to the peers. Runs until cancelled."""
        while True:
            for column in self._columns:
                column.expire()
            for callback in self.on_tick:
                callback()
            for column in self._columns:
                column.announce()
            await asyncio.sleep(TICK_SECONDS)
