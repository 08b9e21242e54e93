"""Measuring in rounds whether a learner keeps up (dissertation 4.2.1). A round may take one second here."""

from oarlock.raft.progress import CatchUpTracker

LIMIT = 1.0


def test_a_round_ends_at_the_entry_that_was_last_when_it_began() -> None:
    rounds = CatchUpTracker(10, 0.0)
    rounds.acknowledged(9, 30, 0.5, LIMIT)
    assert not rounds.done
    rounds.acknowledged(10, 30, 0.9, LIMIT)
    assert rounds.done
    assert (rounds.target, rounds.began) == (30, 0.9)


def test_a_fast_round_counts_after_a_slow_one() -> None:
    rounds = CatchUpTracker(10, 0.0)
    rounds.acknowledged(10, 30, 5.0, LIMIT)
    assert not rounds.keeps_up(10, 5.0, LIMIT)
    rounds.acknowledged(30, 31, 5.9, LIMIT)
    assert rounds.keeps_up(30, 5.9, LIMIT)


def test_a_learner_that_has_the_whole_log_has_caught_up() -> None:
    rounds = CatchUpTracker(10, 0.0)
    rounds.acknowledged(10, 10, 5.0, LIMIT)
    assert rounds.keeps_up(10, 5.0, LIMIT)


def test_a_learner_that_falls_behind_no_longer_keeps_up() -> None:
    rounds = CatchUpTracker(10, 0.0)
    rounds.acknowledged(10, 30, 0.5, LIMIT)
    assert rounds.keeps_up(10, 1.4, LIMIT)
    assert not rounds.keeps_up(10, 1.5, LIMIT), "the current round takes too long"
    assert rounds.keeps_up(30, 9.0, LIMIT), "the learner has everything that was in the current round"
