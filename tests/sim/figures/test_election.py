"""The duration of one election, exact to the microsecond where all latencies are equal."""

import msgspec
import pytest

from oarlock.raft import Role
from oarlock.sim.figures import election
from oarlock.sim.figures.election import Election, ElectionSetup, NoLeader, Outcome, ScaledRandom

EQUAL = ElectionSetup(servers=5, down=1, timeout_min=1.0, timeout_max=2.0, latency_min=0.05, latency_max=0.05)
SEEDS = [f"seed {number}" for number in range(40)]


def outcomes(**changes: object) -> list[Outcome]:
    setup = msgspec.structs.replace(EQUAL, **changes)
    return [Election(setup, seed).run() for seed in SEEDS]


def test_equal_seeds_give_equal_elections() -> None:
    assert outcomes() == outcomes()
    assert len({outcome.seconds for outcome in outcomes()}) > 35


def test_the_first_candidate_wins_a_round_trip_after_its_timeout() -> None:
    for seed, outcome in zip(SEEDS, outcomes(), strict=True):
        first = Election(EQUAL, seed)
        timeout = min(server.raft.deadline for server in first.servers.values())
        if outcome.terms == 1:
            assert outcome.seconds == pytest.approx(timeout + 2 * 0.05)
        else:
            assert outcome.seconds > timeout + 1.0


def test_pre_vote_costs_a_round_trip_in_each_term_and_splits_no_vote() -> None:
    for without, shipped in zip(outcomes(), outcomes(pre_vote=True), strict=True):
        assert shipped.terms == without.terms
        assert shipped.seconds - without.seconds == pytest.approx(2 * 0.05 * without.terms)


def test_the_candidate_and_its_voters_wait_for_their_disks() -> None:
    for instant, slow in zip(outcomes(), outcomes(disk_min=0.01, disk_max=0.01), strict=True):
        if instant.terms == slow.terms == 1:
            assert slow.seconds - instant.seconds == pytest.approx(2 * 0.01)


def test_the_followers_hear_the_new_leader_one_latency_later() -> None:
    for elected, heard in zip(outcomes(), outcomes(until_heard=True), strict=True):
        assert heard.seconds - elected.seconds == pytest.approx(0.05)


def test_the_old_leader_crashes_within_its_heartbeat_interval() -> None:
    setup = msgspec.structs.replace(EQUAL, heartbeat=0.5)
    crashes = []
    for seed in SEEDS:
        played = Election(setup, seed)
        timeout = min(server.raft.deadline for server in played.servers.values())
        outcome = played.run()
        if outcome.terms == 1:
            crashes.append(timeout + 2 * 0.05 - outcome.seconds)
    assert all(0 <= crashed <= 0.5 for crashed in crashes)
    assert min(crashes) < 0.05
    assert max(crashes) > 0.45


def test_a_candidate_with_too_short_a_log_never_wins() -> None:
    setup = msgspec.structs.replace(EQUAL, lengths=(0, 1, 2, 3), pre_vote=True)
    leaders = set()
    for seed in SEEDS:
        played = Election(setup, seed)
        played.run()
        leaders |= {node_id for node_id, server in played.servers.items() if server.raft.role is Role.LEADER}
    assert leaders == {4, 5}  # members 2 and 3 have the short logs, and 1 is down


def test_narrowed_timeouts_stay_in_their_range() -> None:
    for seed in SEEDS:
        setup = msgspec.structs.replace(EQUAL, timeout_min=0.150, timeout_max=0.155)
        for server in Election(setup, seed).servers.values():
            assert 0.150 <= server.raft.deadline < 0.155


def test_narrowed_random_numbers_fill_their_range() -> None:
    chance = ScaledRandom("seed")
    chance.share = 0.1
    drawn = [chance.random() for _ in range(1000)]
    assert min(drawn) < 0.001
    assert 0.099 < max(drawn) < 0.1


def test_no_leader_is_elected_if_all_timeouts_are_equal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(election, "SECONDS_MAX", 20.0)
    with pytest.raises(NoLeader, match="no leader within 20 s: widen the range"):
        outcomes(timeout_max=1.0)
