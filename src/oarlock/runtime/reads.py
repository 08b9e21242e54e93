"""Delays linearizable reads until the local state is recent enough (ReadIndex, dissertation 6.4).

Reads that arrive together share one ReadIndex request to the leader. The ID of a ReadIndex request is called
its *context*. Once this member has applied the log up to the read index in the reply, the reads are served
from its local state.
"""

import math
from collections.abc import Callable

import msgspec

from oarlock.errors import Busy, NotLeader, RequestTimeout, Stopped
from oarlock.host.clock import clock_step
from oarlock.raft import Index, Raft
from oarlock.runtime.deadlines import DeadlineTimer, report

OnReady = Callable[[BaseException | None], None]


class _Read(msgspec.Struct):
    on_ready: OnReady
    timeout: float
    deadline: float
    needs_state: bool = True
    is_query: bool = False
    done: bool = False


class Reads:
    """The linearizable reads of one member's callers that cannot be served yet.

    Args:
        first_context: number of the first request to the leader. The number must be random, so that replies
            to requests from before a restart do not match new ones.
        count_max: maximum number of pending reads, above which `add` raises `Busy`.
        retry_after: seconds after which a request is retried, because messages may be lost.
    """

    def __init__(self, first_context: int, *, count_max: int, retry_after: float) -> None:
        self._context = first_context
        self._count_max = count_max
        self._retry_after = retry_after
        self.count = 0
        """The number of pending reads."""
        self.queued: list[_Read] = []
        """The reads for which no read index has been requested yet."""
        self._requested: dict[int, tuple[float, list[_Read]]] = {}
        """Pending ReadIndex requests by ID, each with its send time and the reads that wait for it."""
        self._confirmed: list[tuple[Index, float, list[_Read]]] = []
        """Groups of reads that wait for their read index to be applied, with the time of each request."""
        self.fresh_at = -math.inf
        """The local state includes everything that was committed before this time, on the core's clock.

        It is one `clock_step` early, because the reading with which it is compared may be that far behind.
        """
        self.has_had_log = False
        """Whether `committed` has released a read, so that the log was once up to date."""
        self.late = 0
        """Number of ReadIndex requests that timed out and were retried."""
        self.failed = 0
        """Number of reads that timed out."""
        self._expiry = DeadlineTimer(self._expire)

    def add(
        self, on_ready: OnReady, timeout: float, now: float, needs_state: bool = True, is_query: bool = False
    ) -> None:
        """Queue a read. `on_ready` is called once: with None when the read may proceed, or with an error.

        Args:
            needs_state: if False, the read only needs the log, and `committed` can release it, too.
            is_query: whether the application waits for it, rather than a check of the member's own.

        Raises:
            Busy: too many reads are pending.
        """
        if self.count >= self._count_max:
            raise Busy(f"{self.count} reads are already pending: retry later")
        self.count += 1
        deadline = now + timeout
        self.queued.append(_Read(on_ready, timeout, deadline, needs_state, is_query))
        if deadline < self._expiry.due:
            self._expiry.watch(deadline)

    def ask(self, raft: Raft, now: float) -> None:
        """Request a read index for the queued reads, which stay queued if no leader is known."""
        self._requeue_unanswered(now)
        if not self.queued:
            return
        self._context += 1
        try:
            raft.read(self._context, now)
        except NotLeader, Busy:
            return
        self._requested[self._context] = (now, self.queued)
        self.queued = []
        self._expiry.watch(now + self._retry_after)

    def confirmed(self, context: int, index: Index) -> None:
        """Handle a ReadIndex reply: the reads of that request now wait until `index` is applied."""
        asked, waiters = self._requested.pop(context, (0.0, []))
        if waiters:
            self._confirmed.append((index, asked, waiters))

    def rejected(self, context: int) -> None:
        """Requeue the reads of a ReadIndex request that was rejected or got no reply."""
        _, waiters = self._requested.pop(context, (0.0, []))
        self.queued = [waiter for waiter in waiters if not waiter.done] + self.queued

    def applied(self, index: Index) -> None:
        """Release the reads that waited for this index or an earlier one."""
        if not self._confirmed:
            return
        ready = [item for item in self._confirmed if item[0] <= index]
        self._confirmed = [item for item in self._confirmed if item[0] > index]
        for _, asked, waiters in ready:
            self.fresh_at = max(self.fresh_at, asked - clock_step())
            for waiter in waiters:
                self._finish(waiter, None)

    def committed(self, index: Index) -> None:
        """On a halted member, release the reads that only need the log up to this index."""
        for needed, _, waiters in list(self._confirmed):
            for waiter in waiters:
                if needed <= index and not waiter.needs_state:
                    self.has_had_log = True
                    self._finish(waiter, None)

    @property
    def has_blocked_query(self) -> bool:
        """Whether a query waits for entries that this member has yet to apply."""
        return any(each.is_query and not each.done for _, _, waiters in self._confirmed for each in waiters)

    def deadlines(self) -> list[tuple[float, float]]:
        """Return the deadline and the timeout of each pending read."""
        return [(waiter.deadline, waiter.timeout) for waiter in self._all()]

    def close(self) -> None:
        self._expiry.close()
        self.fail_all(lambda: Stopped("the replica is stopping"))

    def fail_all(self, error: Callable[[], BaseException]) -> None:
        """Fail all pending reads."""
        for waiter in self._all():
            self._finish(waiter, error())

    def _all(self) -> list[_Read]:
        groups = [self.queued, *(waiters for _, waiters in self._requested.values())]
        groups += [waiters for _, _, waiters in self._confirmed]
        return [waiter for group in groups for waiter in group if not waiter.done]

    def _requeue_unanswered(self, now: float) -> None:
        late = [context for context, (at, _) in self._requested.items() if now - at >= self._retry_after]
        self.late += len(late)
        for context in late:
            self.rejected(context)

    def _expire(self, now: float) -> float:
        earliest = math.inf
        for waiter in self._all():
            if waiter.deadline <= now:
                self.failed += 1
                self._finish(waiter, RequestTimeout(waiter.timeout, outcome_unknown=False))
            else:
                earliest = min(earliest, waiter.deadline)
        self.queued = [waiter for waiter in self.queued if not waiter.done]
        # New reads are confirmed even while this member applies nothing, for example because its disk hangs.
        alive = (
            (index, asked, [waiter for waiter in waiters if not waiter.done])
            for index, asked, waiters in self._confirmed
        )
        self._confirmed = [item for item in alive if item[2]]
        self._requeue_unanswered(now)
        if self.queued or self._requested:
            earliest = min(earliest, now + self._retry_after)
        return earliest

    def _finish(self, waiter: _Read, error: BaseException | None) -> None:
        if not waiter.done:
            self.count -= 1
            waiter.done = True
            try:
                waiter.on_ready(error)
            except Exception as raised:
                report(raised)
