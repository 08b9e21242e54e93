"""`ConsumerQueues`: finds out which of a consumer's queues have jobs, and in which order to serve them.

A take is logged with the names of its queues, and every member visits each one. So a consumer of many queues
first learns from its member which of them have jobs, and names only those.
"""

from collections import defaultdict
from collections.abc import Collection, Coroutine
from typing import Any, NamedTuple

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.library.long_polls import digest, ready_queues_call
from oarlock.library.named.client.consumer_lease import ConsumerLease
from oarlock.library.named.state.structures import Structures
from oarlock.library.recipes.watch import WAIT_SECONDS
from oarlock.library.requests import Requests
from oarlock.machine.values.calls import encode_query

FEW = 32
"""Naming this many queues in vain costs less than asking which of them have jobs."""
_NO_QUEUES, _NO_NEWS = digest(msgspec.msgpack.encode([])), digest(msgspec.msgpack.encode(False))
_decode_names = msgpack_decoder(list[str]).decode

Wait = Coroutine[Any, Any, list[str] | None]
"""Returns None at its timeout. Otherwise, a take is due, and it returns the queues that it knows of."""


class Choice(NamedTuple):
    """The queues for one take, in the order in which they are served."""

    names: list[str]
    is_complete: bool
    """Whether no queue with jobs was left out."""


class ConsumerQueues:
    """Chooses among the queues of one consumer.

    Attributes:
        order: See `Consumer.order`.
        last_tokens: The token of the latest job from each queue. The queue with the lowest has the next turn.
    """

    def __init__(self) -> None:
        self.order: tuple[str, ...] = ()
        self.last_tokens: defaultdict[str, int] = defaultdict(int)

    def waits(
        self, requests: Requests[Any], names: list[str], lease: ConsumerLease, seconds: float
    ) -> list[Wait]:
        """Return the wait for jobs and messages, or none if there is nothing to wait for."""
        cursors = lease.cursors.copy()
        if len(names) + bool(cursors) > 1:
            return [self._wait_for_all(requests, names, lease.id, cursors, seconds)]
        waits: list[Wait] = [_wait_for_jobs(requests, name, seconds) for name in names]
        return [*waits, _wait_for_news(requests, lease.id, cursors, seconds)] if cursors else waits

    async def _wait_for_all(
        self,
        requests: Requests[Any],
        names: list[str],
        consumer: int,
        cursors: dict[str, int],
        seconds: float,
    ) -> list[str] | None:
        news = b""
        if cursors:
            news = encode_query(requests.machine, Structures.consumer_has_news, (consumer, cursors), {})
        call = ready_queues_call(sorted(names), news, _NO_NEWS)  # Equal lists are cheaper for the member.
        encoded = await requests._access.wait(call, _NO_QUEUES, True, min(seconds, WAIT_SECONDS))
        return None if encoded is None else _decode_names(encoded)

    async def choose_among_many(
        self, requests: Requests[Any], names: Collection[str], woken: list[str], count: int
    ) -> Choice:
        """Choose the queues for a take of `count` jobs.

        Args:
            woken: What a wait has just returned. It may include a job that is not committed yet.
        """
        if not count:
            return Choice([], True)
        ready = woken
        if self.order or not woken:  # A wait is not linearizable, so it may have missed a preferred queue.
            call = ready_queues_call(sorted(names))
            encoded = await requests._access.wait(call, b"", False, requests.timeout)
            if encoded is None:
                return Choice(self.in_order(names), True)
            ready = [*_decode_names(encoded), *woken]
        ordered = self.in_order(dict.fromkeys([name for name in ready if name in names]))
        # Each queue gives a job in its turn, unless another worker has been quicker.
        return Choice(ordered[: count + FEW], len(ordered) <= count + FEW)

    def in_order(self, names: Collection[str]) -> list[str]:
        """Return the preferred queues, and then the others, beginning with the least recently served."""
        in_turn = sorted(names, key=self.last_tokens.__getitem__)
        if not self.order:
            return in_turn
        return list(dict.fromkeys([*[name for name in self.order if name in names], *in_turn]))


async def _wait_for_jobs(requests: Requests[Any], name: str, seconds: float) -> list[str] | None:
    watch = requests.watch(Structures.queue_waiting, name)
    return [name] if await watch.wait_while(0, seconds, claim=True) else None


async def _wait_for_news(
    requests: Requests[Any], consumer: int, cursors: dict[str, int], seconds: float
) -> list[str] | None:
    watch = requests.watch(Structures.consumer_has_news, consumer, cursors)
    return [] if await watch.wait_while(False, seconds) else None
