"""`Rounds` leaves the event loop to others, and still evaluates every query that was marked."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from oarlock.library.serving.rounds import Rounds
from tests.polling import until


@dataclass(frozen=True)
class Query:
    topics: tuple[object, ...]
    prefix: str = ""


class Member:
    """Has 20 watches and a lock. Each evaluation takes 0.6 ms on its clock."""

    def __init__(self) -> None:
        self.evaluated: list[object] = []
        self.during: Callable[[], object] = lambda: None
        self.turns = Rounds[Query](self._evaluate, self._now)
        self.watches = Rounds[Query](self._evaluate, self._now, ahead=self.turns)
        self.turns.add(Query(("lock",)))
        for number in range(20):
            self.watches.add(Query((number,)))

    def _now(self) -> float:
        return 0.0006 * len(self.evaluated)

    def _evaluate(self, query: Query) -> None:
        self.evaluated += query.topics
        self.during()


async def test_a_round_yields_between_watches_and_lets_locks_go_first() -> None:
    member = Member()
    member.watches.mark_prefix("")
    await asyncio.sleep(0)
    assert member.evaluated == [0, 1]
    member.turns.mark_topics("", ["lock"])
    await until(lambda: member.watches.is_idle)
    assert member.evaluated == [0, 1, "lock", *range(2, 20)]


async def test_steady_writes_starve_no_watch_and_none_misses_the_last_write() -> None:
    member = Member()
    member.during = lambda: len(member.evaluated) < 30 and member.watches.mark_prefix("")
    member.watches.mark_prefix("")
    await until(lambda: member.watches.is_idle)
    assert member.evaluated == 3 * list(range(20))


async def test_a_query_that_is_removed_within_a_round_is_not_evaluated() -> None:
    member = Member()
    member.watches.mark_topics("", range(4))
    await asyncio.sleep(0)
    assert member.watches.is_marked(Query((3,)))
    member.watches.remove(Query((2,)))
    await until(lambda: member.watches.is_idle)
    assert member.evaluated == [0, 1, 3]
