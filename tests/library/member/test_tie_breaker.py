"""An election without a class, and a tie-breaker that leaves the leader's job to the other members."""

import asyncio
import logging
import traceback
from typing import Any

import pytest

import oarlock
import oarlock.sync
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.test_leadership import Work
from tests.library.test_replica import Counter
from tests.library.test_secret import Book, warnings_in
from tests.polling import PATIENCE, comes_true, until, until_started

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team

QUICK = {"election_timeout": 0.25, "heartbeat_interval": 0.025}


def alone(team: Members) -> dict[str, Any]:
    peers = {"a": team.peers["a"]}
    return {
        "name": "a",
        "data_dir": team.directory / "a",
        "initial_cluster": peers,
        "request_timeout": PATIENCE,
    }


# ---- An election without a class


@pytest.mark.slow
async def test_an_election_needs_no_class_and_draws_no_warning(
    team: Members, caplog: pytest.LogCaptureFixture
) -> None:
    tokens = []
    for _ in range(2):
        async with oarlock.Replica(**alone(team)) as replica, replica.leadership() as leading:
            tokens.append(leading.token)

    def lead_without_asyncio() -> int:
        with oarlock.sync.Replica(**alone(team)) as replica, replica.leadership() as leading:
            return leading.token

    tokens.append(await asyncio.to_thread(lead_without_asyncio))
    assert tokens == sorted(set(tokens))
    assert warnings_in(caplog) == []


@pytest.mark.slow
async def test_the_log_of_an_election_is_bounded(team: Members) -> None:
    policy = oarlock.SnapshotPolicy(entries=10, ratio=0, trailing_entries=4)
    async with oarlock.Replica(**alone(team), snapshots=policy) as replica:
        while replica.status().applied_index < 100:
            async with replica.lock("job"):
                pass
        await until(lambda: replica.status().snapshot.index > 0)  # It is written in the background.
        async with replica.lock("job"):  # The log is trimmed when the next entry is applied.
            pass
        assert replica._access.started().raft.log.base_index > 0


@pytest.mark.slow
async def test_a_class_can_be_added_to_an_election_but_not_omitted_afterwards(team: Members) -> None:
    async with oarlock.Replica(**alone(team)) as election:
        await election.wait_for_leader()
        await election.snapshot()
    async with oarlock.Replica(Book(), **alone(team)) as replica:
        await replica.submit(Book.write, "one")
        await replica.snapshot()
    with pytest.raises(oarlock.IncompatibleCode, match="lines"):
        async with oarlock.Replica(**alone(team)):
            pass
    async with oarlock.Replica(Book(), **alone(team)) as replica:
        assert await replica.query(Book.read) == ["one"]


# ---- Tie-breakers


@pytest.mark.slow
async def test_a_tie_breaker_with_the_longest_log_leads_only_until_the_other_member_has_caught_up(
    team: Members, caplog: pytest.LogCaptureFixture
) -> None:
    team.running["c"] = team.make("c", tie_breaker=True, **QUICK)
    await team.running["c"].start()
    await team.start("ab", **QUICK)
    await team.running.pop("b").close()
    session = await team.running["a"].session()
    for _ in range(20):
        await session.submit(Counter.add, 1)
    await team.running.pop("a").close()

    caplog.clear()
    caplog.set_level(logging.INFO)
    work = Work()
    task = work.offer(await team.start("b", **QUICK))
    await until(lambda: work.by == "b")
    assert "this tie-breaker transfers the leadership to b" in caplog.text
    assert await team.running["b"].query(Counter.read) == 20
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.slow
async def test_two_tie_breakers_do_not_keep_the_leadership_between_them(team: Members) -> None:
    """Each member takes a turn at running the job, so the order of the IDs cannot matter."""
    for worker in "abc":
        for name in "abc":
            team.running[name] = team.make(name, tie_breaker=name != worker, **QUICK)
            await team.running[name].start()
        replica, other = team.running[worker], "abc".replace(worker, "")[0]
        async with asyncio.timeout(PATIENCE):

            async def hand_over(replica: oarlock.Replica[Counter] = replica, other: str = other) -> None:
                await until(lambda: replica.is_leader)
                await replica.transfer_leadership(other)

            await comes_true(hand_over, oarlock.RequestError, oarlock.ChangeRefused)
            await until(lambda replica=replica: replica.is_leader)
        await team.close()


def test_a_tie_breaker_has_no_priority_and_runs_no_job(team: Members) -> None:
    with pytest.raises(oarlock.UsageError, match="cannot have a priority"):
        oarlock.Replica(**alone(team), tie_breaker=True, priority=1)
    with pytest.raises(oarlock.UsageError, match="run the job on the other members"):
        oarlock.Replica(**alone(team), tie_breaker=True).leadership()
    with pytest.raises(oarlock.UsageError, match="run the job on the other members"):
        oarlock.sync.Replica(**alone(team), tie_breaker=True).leadership().run(print)


@pytest.mark.slow
async def test_a_tie_breaker_does_not_return_the_leadership_to_the_member_that_gave_it_up(
    team: Members,
) -> None:
    team.running = {name: team.make(name, tie_breaker=name == "c") for name in "abc"}
    await asyncio.gather(*(member.start() for member in team.running.values()))
    await until_started(team.running.values())

    async def is_passed_on() -> None:
        giver = await team.leader()
        assert giver.name != "c"
        await giver.transfer_leadership("c")
        await until(lambda: giver.leader not in (None, "c"))
        returned.append(giver.is_leader)

    returned: list[bool] = []
    for _ in range(4):
        await comes_true(is_passed_on, oarlock.RequestError)
    assert sum(returned) <= 1  # On a busy machine, a transfer may end in an ordinary election.


@pytest.mark.slow
async def test_a_tie_breaker_without_the_class_of_its_cluster_stops_and_says_so(team: Members) -> None:
    first = await team.start("a", initial_cluster={"a": team.peers["a"]})
    await first.submit(Counter.add, 1)
    await first.add_member("c", team.peers["c"], learner=True)
    place = {"data_dir": team.directory / "c", "join": team.peers["a"], "peer_url": team.peers["c"]}
    try:
        async with oarlock.Replica(name="c", **place, tie_breaker=True) as tie_breaker:
            error = await asyncio.wait_for(tie_breaker.failed, PATIENCE)
    except oarlock.IncompatibleCode as at_start:
        error = at_start
    assert isinstance(error, oarlock.IncompatibleCode)
    assert "was started without one" in "".join(traceback.format_exception_only(error))
