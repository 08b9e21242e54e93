"""`Locks`: one holder at a time, growing tokens, and time limits for holders and waiters."""

import pytest

from oarlock.batteries import Full, Locks
from oarlock.batteries.locks import WAITERS_MAX
from oarlock.machine import at


def test_one_owner_holds_a_lock_until_it_releases_it() -> None:
    locks = Locks()
    with at(0):
        assert (locks.acquire("a", "ann"), locks.acquire("a", "bob"), locks.acquire("b", "bob")) == (
            1,
            None,
            2,
        )
        assert locks.acquire("a", "ann") == 1  # a repeated request has the same answer
        assert locks.holder("a").owner == "ann"
        assert [locks.release("a", owner) for owner in ("bob", "ann", "ann")] == [False, True, False]
        assert locks.acquire("a", "bob") == 3
        assert locks.holder("c") is None


def test_a_lock_expires_unless_it_is_renewed() -> None:
    locks = Locks()
    with at(0):
        locks.acquire("a", "ann", 10)
    with at(9):
        assert locks.renew("a", "ann", 10)
    with at(18.9):
        assert locks.acquire("a", "bob") is None
    with at(19):
        assert not locks.renew("a", "ann", 10)
        assert not locks.release("a", "ann")
        assert locks.acquire("a", "bob") == 2


def test_the_first_waiter_gets_the_lock_and_learns_it_when_it_asks_again() -> None:
    locks = Locks()
    with at(0):
        locks.acquire("a", "ann", 10)
        assert [locks.acquire("a", owner, 5, wait=60) for owner in ("bob", "cid")] == [None, None]
        locks.release("a", "ann")
        assert locks.acquire("a", "ann") is None
        assert locks.acquire("a", "cid", 5, wait=60) is None
        assert locks.acquire("a", "bob", 5, wait=60) == 2
    with at(5):
        assert locks.acquire("a", "cid", 5, wait=60) == 3


def test_a_waiter_loses_its_place_when_its_time_is_over_or_it_gives_up() -> None:
    locks = Locks()
    with at(0):
        locks.acquire("a", "ann", 10)
        for owner, wait in (("late", 3), ("bored", 60), ("rude", 60), ("bob", 60)):
            locks.acquire("a", owner, 5, wait)
        locks.release("a", "bored")
        locks.acquire("a", "rude")
    with at(4):
        locks.release("a", "ann")
        assert locks.holder("a").owner == "bob"


def test_the_numbers_of_locks_and_waiters_are_limited() -> None:
    locks = Locks()
    locks.limit(2)
    with at(0):
        locks.acquire("a", "ann", 1)
        locks.acquire("b", "ann", 50)
        with pytest.raises(Full):
            locks.acquire("c", "ann")
    with at(1):
        assert locks.acquire("c", "ann")  # the first one has expired
        for number in range(WAITERS_MAX):
            locks.acquire("b", str(number), wait=5)
        with pytest.raises(Full, match="try again later"):
            locks.acquire("b", "bob", wait=5)
        assert locks.acquire("b", "0", wait=1) is None
    with at(6):
        assert locks.acquire("b", "bob", wait=5) is None
