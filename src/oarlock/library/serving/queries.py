"""`Queries`: runs encoded queries, and encodes their long results one at a time."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Protocol, cast

from oarlock.errors import RequestTimeout, UsageError
from oarlock.host.garbage import note_processed
from oarlock.library.methods import PreparedQuery
from oarlock.library.remote.messages import Result
from oarlock.library.results import TooLarge
from oarlock.library.serving.reads import Reads
from oarlock.machine.backends.base import QueryInterrupted
from oarlock.machine.blocks import async_block

type OnOutcome = Callable[[Result | BaseException | None], None]
"""Receives what a reader has made of a query, or None if the member has to run it."""


class Readers(Protocol):
    """Runs heavy queries in other processes."""

    def timed(self, query: PreparedQuery, /) -> PreparedQuery:
        """Return a query whose runs in the member count towards the cost of its method."""

    def is_heavy(self, name: str) -> bool:
        """Whether `start` should get the next call of a method."""

    def start(
        self,
        name: str,
        call: bytes,
        timeout: float,
        writable: asyncio.Event,
        with_age: bool,
        on_outcome: OnOutcome,
    ) -> Callable[[], None]:
        """Validate and run a query after its read barrier. Return a function that cancels it."""


class Queries:
    """Returns the encoded results of queries on one member: see `oarlock.library.results`.

    Callers of long results take turns, so that the member holds only one unfinished result.

    Attributes:
        readers: Those of a shared member on SQLite.
    """

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self.readers: Readers | None = None
        self._clock = asyncio.get_running_loop().time
        self._turn = asyncio.Lock()
        self._queued: dict[bytes, int] = {}
        """How many callers have their turn or wait for it, by their call."""
        self._long: set[str] = set()
        """The queries whose latest result was long or slow, which `result_now` would only run in vain."""

    def result_now(self, query: PreparedQuery, max_staleness: float, with_age: bool) -> Result | None:
        """Do the same as `result_of`, but return None if that would have to wait."""
        reads = self._reads
        if self._long and query.prefix + query.name in self._long:
            return None
        try:
            draft, due = reads.read_until(query.run, max_staleness)
        except QueryInterrupted:
            self._long.add(query.prefix + query.name)
            return None
        if type(draft) is not bytes:
            self._note_long(query, draft)
            return None
        if due != math.inf and due <= reads.time:
            return None
        return Result(draft, *self._position(with_age))

    def _note_long(self, query: PreparedQuery, draft: object) -> None:
        if isinstance(draft, TooLarge):
            raise _refusal(query)
        self._long.add(query.prefix + query.name)

    async def result_of(
        self,
        query: PreparedQuery,
        timeout: float,
        max_staleness: float = 0.0,
        writable: asyncio.Event | None = None,
        with_age: bool = False,
    ) -> Result:
        """Run a query after `Reads.barrier`. Raises `UsageError` if its result is too large.

        Args:
            writable: Is set while the caller can receive a result.
            with_age: Whether to report `Result.age`.
        """
        reads, run, draft = self._reads, query.run, None
        deadline = self._clock() + timeout
        if not self._queued or query.call not in self._queued:  # Hashing a large call takes time.
            draft = await reads.read_current(run, timeout, max_staleness, name=query.name)
            if type(draft) is bytes:
                self._long.discard(query.prefix + query.name)
                return Result(draft, *self._position(with_age))
            self._note_long(query, draft)
            if self._queued or not _is_set(writable):
                draft = None  # It would use memory while this caller waits.
        async with self._in_turn(query.call, self._left(deadline), writable):
            position = self._position(with_age)
            while not isinstance(draft, bytes | TooLarge):
                if draft is None:
                    draft = await reads.read_current(
                        run, self._left(deadline), max_staleness, name=query.name
                    )
                    position = self._position(with_age)
                else:
                    draft, run = await draft.encode(), partial(query.run, in_slices=False)
        if isinstance(draft, TooLarge):
            raise _refusal(query)
        return Result(draft, *position)

    def _left(self, deadline: float) -> float:
        return max(round(deadline - self._clock(), 2), 0.001)

    def _position(self, with_age: bool) -> tuple[int, float | None]:
        """Return the log index and the age of the state that a query has just read."""
        return self._reads.machine.applied_index, self._reads.age if with_age else None

    @async_block
    async def _in_turn(
        self, call: bytes, timeout: float, writable: asyncio.Event | None
    ) -> AsyncIterator[None]:
        self._queued[call] = self._queued.get(call, 0) + 1
        try:
            await self._take_turn(timeout, writable)
            try:
                yield
            finally:
                self._turn.release()
        finally:
            self._queued[call] -= 1
            if not self._queued[call]:
                del self._queued[call]

    async def _take_turn(self, timeout: float, writable: asyncio.Event | None) -> None:
        """Wait for the turn, without keeping it from others while the caller does not read."""
        try:
            async with asyncio.timeout(timeout):
                await self._turn.acquire()
                while writable is not None and not writable.is_set():
                    self._turn.release()
                    await writable.wait()
                    await self._turn.acquire()
        except TimeoutError:
            raise RequestTimeout(timeout, False, "the member is busy with other large results") from None


def whole_result(query: PreparedQuery) -> bytes:
    """Run a query where no event loop waits for it. Raises `UsageError` if its result is too large."""
    if isinstance(draft := query.run(in_slices=False), TooLarge):
        raise _refusal(query)
    return cast(bytes, draft)


def _is_set(writable: asyncio.Event | None) -> bool:
    return writable is None or writable.is_set()


def _refusal(query: PreparedQuery) -> UsageError:
    note_processed(query.bytes_max or 0)  # The query may have built its result in reference cycles.
    return UsageError(
        f"the result of {query.prefix}{query.name} is too large to send between processes: the limit is "
        f"{query.bytes_max:,} bytes, so read the data in parts, for example key by key"
    )
