"""Founding members that may have taken part before, with any order of starts, crashes and lost disks."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.node.bootstrap import is_confirmed
from oarlock.storage import Incarnations


class Founder:
    """One founding member: its data directory, and what it has learned since it was started."""

    def __init__(self, own: int, size: int) -> None:
        self.own, self.size = own, size
        self.lives = 0
        """Number of data directories with which the founder took part."""
        self.lose()

    def lose(self) -> None:
        self.disk = Incarnations(None, {*range(1, self.size + 1)} - {self.own})
        self.takes_part = False
        self.start()

    def start(self) -> None:
        """Start the founder again with its data directory."""
        self.confirmed_by: set[int] = set()

    def begin(self) -> None:
        self.takes_part = True
        self.lives += 1
        self.disk.begin()

    def ask(self, other: Founder) -> None:
        if self.takes_part:
            other.disk.bind(self.own, 0)
            return
        if other.disk.bind(self.own, self.disk.unconfirmed):
            self.confirmed_by.add(other.own)
        if is_confirmed(self.size, len(self.confirmed_by)):
            self.begin()


@pytest.mark.slow
def test_no_member_takes_part_with_two_data_directories_while_a_quorum_has_its_data() -> None:
    """At most a minority loses its disks."""
    for seed in range(2000):
        chance = random.Random(seed)
        size = chance.randint(2, 7)
        founders = [Founder(number + 1, size) for number in range(size)]
        lost: set[int] = set()
        for _ in range(chance.randint(10, 80)):
            step, one, other = chance.random(), chance.randrange(size), chance.randrange(size)
            if step < 0.85 and one != other:
                founders[one].ask(founders[other])
            elif step < 0.9:
                founders[one].start()
            elif one in lost or len(lost) < (size - 1) // 2:
                lost.add(one)
                founders[one].lose()
        assert max(founder.lives for founder in founders) <= 1, f"seed {seed}"


@pytest.mark.slow
@given(size=st.integers(2, 7), order=st.randoms(use_true_random=False))
def test_a_first_start_succeeds_in_any_order_and_with_crashes(size: int, order: random.Random) -> None:
    founders = [Founder(number + 1, size) for number in range(size)]
    pairs = [(one, other) for one in founders for other in founders if one is not other]
    order.shuffle(pairs)
    for one, other in pairs[: len(pairs) // 2]:
        one.ask(other)
        order.choice(founders).start()
    for one, other in pairs:
        one.ask(other)
    assert all(founder.takes_part for founder in founders)


@pytest.mark.parametrize(("size", "needed"), [(1, 0), (2, 1), (3, 2), (4, 2), (5, 3), (6, 4), (7, 5)])
def test_the_number_of_confirmations_depends_on_the_number_of_founders(size: int, needed: int) -> None:
    assert [count for count in range(size) if is_confirmed(size, count)] == list(range(needed, size))
