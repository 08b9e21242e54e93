"""Stops that coincide with the loss of another member."""

import asyncio

import pytest

from oarlock.node.survey import survey
from oarlock.sim.plan import Fault
from tests.sim.test_fleet import play, voters_of

pytestmark = pytest.mark.slow


def test_a_learner_that_stops_just_as_the_leader_promotes_it_passes_the_vote_on():
    def script(orchestrator, fleet):
        first, second = orchestrator._add(2)
        fleet.delete(next(each for each in voters_of(fleet) if each is not fleet.leader()))
        # The leader waits a moment for the second learner, and then acts on the answer of the first.
        orchestrator._faults.inject(Fault(0.0, "pause", seconds=10.0), [second])
        locator, callers = first.node.instance.locator, []
        locator.claim_observers.append(callers.append)
        assert orchestrator._run_until(lambda: bool(callers), 10.0)
        assert callers[0].member.id == fleet.leader().id
        first.stop()
        assert orchestrator._run_until(lambda: first in voters_of(fleet), 3.0)
        assert orchestrator._run_until(lambda: not first.alive, 20.0)
        assert second in voters_of(fleet)
        assert first not in voters_of(fleet)

    play(script)


@pytest.mark.parametrize("max_voters", [3, 5])
def test_a_full_stop_does_not_wait_for_one_member_whose_host_has_vanished(max_voters):
    def script(orchestrator, fleet):
        fleet.delete(orchestrator._add(1)[0], power=True)
        for container in fleet.containers:
            container.stop()
        assert orchestrator._run_until(lambda: not any(each.alive for each in fleet.containers), 8.0)

    play(script, max_voters=max_voters)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("count", [2, 3])
def test_all_voters_wait_for_silent_learners_that_can_form_a_majority(count):
    def script(orchestrator, fleet):
        old, new = voters_of(fleet), orchestrator._add(count)
        orchestrator._faults.inject(Fault(0.0, "isolate", seconds=14.0), new)
        orchestrator.wait(5.0)
        for container in old:
            container.stop()
        assert orchestrator._run_until(lambda: not any(each.alive for each in old), 30.0)
        orchestrator.wait(6.0)
        orchestrator.until(new[0].problem)
        assert {*new} <= {*voters_of(fleet)}

    play(script)


def test_a_learner_whose_answers_arrive_between_two_surveys_gets_the_vote(monkeypatch):
    async def slow_survey(*arguments):
        result = await survey(*arguments)
        await asyncio.sleep(1.2)
        return result

    def script(orchestrator, fleet):
        (learner,) = orchestrator._add(1)
        monkeypatch.setattr("oarlock.node.locator.survey", slow_survey)
        fleet.delete(next(each for each in voters_of(fleet) if each is not fleet.leader()))
        assert orchestrator._run_until(lambda: learner in voters_of(fleet), 60.0)

    play(script)


def test_an_answer_from_long_ago_does_not_count():
    def script(orchestrator, fleet):
        voter, (learner,) = fleet.leader(), orchestrator._add(1)

        async def ask_twice(timeout):
            locator = voter.node.instance.locator
            assert await locator.ask_members([learner.id]) == ([], [learner.id])
            await asyncio.sleep(5.0)
            learner.runtime.departure.is_near = True
            (answer,), _ = await locator.ask_members([learner.id])
            assert answer.is_stopping

        orchestrator._faults.inject(Fault(0.0, "pause", seconds=2.0), [learner])
        orchestrator._request(voter, ask_twice)

    play(script)
