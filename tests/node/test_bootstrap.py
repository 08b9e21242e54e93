"""Founding members that may have taken part before, with any order of starts, crashes and lost disks."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.node.bootstrap import BootstrapQuorum
from oarlock.raft.messages import AppendEntries, PreVote
from oarlock.storage import Incarnations


class Founder:
    """One founding member: its data directory, and what it has learned since it was started."""

    def __init__(self, own: int, size: int, *, old: bool) -> None:
        self.own, self.size = own, size
        self.old = old
        """Whether the founder runs the older release, which takes part at once."""
        self.lives = 0
        """Number of data directories with which the founder took part."""
        self.lose()

    def lose(self) -> None:
        self.disk = Incarnations(None, {*range(1, self.size + 1)} - {self.own})
        self.takes_part = False
        self.start()

    def start(self) -> None:
        """Start the founder again with its data directory."""
        self.roll = BootstrapQuorum(self.own, range(1, self.size + 1))
        if self.old and not self.takes_part:
            self.begin()

    def begin(self) -> None:
        self.takes_part = True
        self.lives += 1
        if not self.old:
            self.disk.begin()

    def ask(self, other: Founder) -> None:
        if self.takes_part:
            other.disk.bind(self.own, 0)
            return
        if other.old:
            self.roll.unaware(other.own)
        elif other.disk.bind(self.own, self.disk.unconfirmed):
            self.roll.bound(other.own, other.takes_part)
        else:
            return
        if other.takes_part:
            # The message that proves least: it shows a log without any entry but the first.
            self.roll.heard(PreVote(2, other.own, self.own, 1, 1))
        if self.roll.complete:
            self.begin()


def test_no_member_takes_part_with_two_data_directories_while_a_quorum_has_its_data() -> None:
    """At most a minority loses its disks. If one confirmation fewer were enough, the 672nd run would fail."""
    for seed in range(2000):
        chance = random.Random(seed)
        size = chance.randint(2, 7)
        old = {chance.randrange(size) for _ in range(chance.choice([0, 0, 1, 2, 3]))}
        founders = [Founder(number + 1, size, old=number in old) for number in range(size)]
        for number in old:
            for founder in founders:
                founder.disk.bind(number + 1, 0)
        lost: set[int] = set()
        for _ in range(chance.randint(10, 80)):
            step, one, other = chance.random(), chance.randrange(size), chance.randrange(size)
            if step < 0.85 and one != other:
                founders[one].ask(founders[other])
            elif step < 0.9:
                founders[one].start()
            elif one in lost or len(lost) < (size - 1) // 2:
                lost.add(one)
                founders[one].old = False  # otherwise nothing could prevent its vote
                founders[one].lose()
        assert max(founder.lives for founder in founders) <= 1, f"seed {seed}"


@given(size=st.integers(1, 7), order=st.randoms(use_true_random=False))
def test_a_first_start_succeeds_in_any_order_and_with_crashes(size: int, order: random.Random) -> None:
    founders = [Founder(number + 1, size, old=False) for number in range(size)]
    pairs = [(one, other) for one in founders for other in founders if one is not other]
    order.shuffle(pairs)
    for one, other in pairs[: len(pairs) // 2]:
        one.ask(other)
        order.choice(founders).start()
    for one, other in pairs:
        one.ask(other)
    assert all(founder.roll.complete or founder.takes_part for founder in founders)


@pytest.mark.parametrize(("size", "needed"), [(1, 0), (2, 1), (3, 2), (4, 2), (5, 3), (6, 4), (7, 5)])
def test_the_number_of_confirmations_depends_on_the_number_of_founders(size: int, needed: int) -> None:
    roll = BootstrapQuorum(1, range(1, size + 1))
    for other in range(2, needed + 2):
        assert not roll.complete
        assert roll.missing == list(range(other, size + 1))
        roll.bound(other, False)
    assert roll.complete


def test_one_of_three_founders_may_have_an_older_release_if_the_cluster_is_new() -> None:
    roll = BootstrapQuorum(1, (1, 2, 3))
    roll.unaware(3)
    roll.bound(2, False)
    roll.heard(AppendEntries(2, 3, 1, 7, 2, 7))
    assert not roll.complete, "3 has a log, so there was a quorum before, which may have included 1"
    roll.heard(PreVote(2, 3, 1, 1, 1))
    assert roll.complete


def test_a_bound_founder_that_takes_part_shows_that_the_cluster_is_new() -> None:
    roll = BootstrapQuorum(1, (1, 2, 3))
    roll.unaware(3)
    roll.bound(2, False)
    roll.heard(AppendEntries(2, 2, 1, 7, 2, 7))
    assert roll.complete


def test_two_of_three_founders_with_an_older_release_are_too_many() -> None:
    roll = BootstrapQuorum(1, (1, 2, 3))
    roll.unaware(3)
    assert not roll.hopeless
    roll.unaware(2)
    assert roll.hopeless
    assert not roll.complete
