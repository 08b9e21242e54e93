"""`Replica.leadership`: work that one member does while it leads."""

import asyncio

import pytest

import oarlock
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.test_replica import Counter
from tests.polling import PATIENCE, comes_true, until

# A shared member has no `leadership`, and one that stands by hands it on.
pytestmark = [pytest.mark.setups(sqlite=True), pytest.mark.not_with("shared", "standby")]

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team


async def hand_over(team: Members, to: str | None = None) -> None:
    """Let another member lead, or a certain one."""

    async def handed_over() -> None:
        leader = await team.leader()
        if leader.name != to:
            await leader.transfer_leadership(to)

    await comes_true(handed_over, oarlock.NotLeader, oarlock.ChangeRefused, oarlock.RequestTimeout)


class Work:
    """A job that all members want to do, but only one at a time."""

    def __init__(self) -> None:
        self.by = ""
        self.tokens: list[int] = []

    def offer(self, replica: oarlock.Replica[Counter]) -> asyncio.Task[None]:
        async def work(leading: oarlock.ReplicaLeadership) -> None:
            assert not self.by, f"{replica.name} works while {self.by} does"
            self.by = replica.name
            self.tokens.append(leading.token)
            try:
                await asyncio.Event().wait()
            finally:
                self.by = ""

        return asyncio.create_task(replica.leadership().run(work))


async def test_one_member_works_at_a_time_and_each_has_a_higher_token(team: Members) -> None:
    await team.start("abc")
    work = Work()
    tasks = [work.offer(replica) for replica in team.running.values()]
    for number in range(1, 4):
        await until(lambda number=number: work.by != "" and len(work.tokens) >= number)
        await hand_over(team)
    await until(lambda: len(work.tokens) >= 4)
    assert work.tokens == sorted(set(work.tokens))
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    assert work.by == ""


@pytest.mark.slow
async def test_the_job_rests_without_a_majority_and_continues_afterwards(team: Members) -> None:
    await team.start("abc")
    survivor = await team.leader()
    others = [name for name in team.running if name != survivor.name]
    work = Work()
    task = work.offer(survivor)
    await until(lambda: work.by != "")
    for name in others:
        await team.running.pop(name).close()
    await until(lambda: work.by == "")
    latest = work.tokens[-1]
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.1), survivor.leadership():
            pytest.fail("it does not lead")
    await team.start(others)
    await hand_over(team, survivor.name)
    await until(lambda: work.by != "")
    assert work.tokens[-1] > latest
    await survivor.close()
    with pytest.raises(oarlock.Stopped):
        await task


async def test_a_block_ends_with_a_clear_error_when_the_leadership_is_lost(team: Members) -> None:
    await team.start("abc")
    seen: list[oarlock.ReplicaLeadership] = []

    async def lose(error: Exception | None = None) -> None:
        """Hand over in the middle of a block. The block then raises `error`."""
        try:
            async with (await team.leader()).leadership() as leading:
                seen.append(leading)
                leading.check()
                handing_over = asyncio.create_task(hand_over(team))
                try:
                    await asyncio.Event().wait()
                finally:
                    if error is not None:
                        raise error
        finally:
            await handing_over  # It waits for the end of the block.

    with pytest.raises(oarlock.LeadershipLost, match=r"is no longer the leader of term \d+: "):
        await lose()
    with pytest.raises(oarlock.LeadershipLost):
        seen[0].check()
    with pytest.raises(oarlock.UsageError, match="used before"):
        await seen[0].__aenter__()
    with pytest.raises(ValueError, match="mine"):
        await lose(ValueError("mine"))


async def test_a_cancellation_from_outside_is_not_mistaken_for_a_loss(team: Members) -> None:
    replica = await team.start("a", initial_cluster={"a": team.peers["a"]})
    entered = asyncio.Event()

    async def lead() -> None:
        async with replica.leadership():
            entered.set()
            await asyncio.Event().wait()

    task = asyncio.create_task(lead())
    await entered.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    with pytest.raises(TimeoutError):
        async with replica.leadership(), asyncio.timeout(0):
            await asyncio.Event().wait()


async def test_a_job_ends_with_its_result_or_error_but_not_with_signs_of_an_outage(team: Members) -> None:
    replica = await team.start("a", initial_cluster={"a": team.peers["a"]})
    late, full, wrong = oarlock.RequestTimeout(5, True), oarlock.Busy("full"), ValueError("wrong")
    outcomes = iter([late, full, ExceptionGroup("both", [late, full]), 7, wrong])

    async def job(leading: oarlock.ReplicaLeadership) -> int:
        outcome = next(outcomes)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async with asyncio.timeout(PATIENCE):
        assert await replica.leadership().run(job) == 7
        with pytest.raises(ValueError, match="wrong"):
            await replica.leadership().run(job)


@pytest.mark.slow
async def test_a_job_that_ignores_its_cancellation_is_called_again(team: Members) -> None:
    await team.start("abc")
    replica = await team.leader()
    tokens: list[int] = []
    started = asyncio.Event()

    async def stubborn(leading: oarlock.ReplicaLeadership) -> str:
        tokens.append(leading.token)
        if len(tokens) > 1:
            return "done"
        started.set()
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            return "cancelled"
        return "woken"

    task = asyncio.create_task(replica.leadership().run(stubborn))
    await started.wait()
    await hand_over(team)
    await hand_over(team, replica.name)
    assert await task == "done"
    assert tokens[0] < tokens[1]


@pytest.mark.slow
async def test_a_removed_member_does_not_wait_for_ever(team: Members) -> None:
    await team.start("abc")
    leader, follower = await team.leader(), await team.follower()
    waiting = asyncio.create_task(follower.leadership().__aenter__())
    await leader.remove(follower.name)
    async with asyncio.timeout(PATIENCE):
        with pytest.raises(oarlock.Stopped, match="removed"):
            await waiting
