"""Equal containers under one DNS name keep one cluster and all its writes, whatever the orchestrator does."""

import asyncio
from functools import partial
from typing import get_args

import pytest
from msgspec.structs import replace

from oarlock.node import discovery, healing, parting, planning
from oarlock.runtime.replacement import is_lost_voter
from oarlock.sim.engine.fleet import Fleet
from oarlock.sim.engine.orchestrator import Orchestrator
from oarlock.sim.plan import FLEET, Fault, Operation, Parameters, Plan, draw
from oarlock.sim.simulation import Simulation
from tests.raft.mutation import Mutation, broken
from tests.settings import scaled, seed_or
from tests.sim.planting import quiet

pytestmark = pytest.mark.slow

QUIET = Parameters(
    workload=FLEET, max_voters=3, clients=1, think_seconds=3.0, election_timeout=2.0, heartbeat_interval=0.4
)


def simulate(*faults, **parameters):
    with quiet():
        return Simulation(Plan(seed=1, parameters=replace(QUIET, **parameters), faults=faults)).run()


def operation(kind):
    return Fault(0.0, kind, ("n2", "n3"), 1.0, 0.5)


def play(script, **parameters):
    """Call a function with the orchestrator and its healthy fleet, which then has to heal."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Orchestrator, "_scale", lambda self: script(self, self._fleet))
        report = simulate(operation("scale"), **parameters)
    assert report.passed, report.failure


def voters_of(fleet):
    return [each for each in fleet.containers if each.id in fleet.configuration().voters]


@pytest.mark.parametrize("number", range(scaled(1, nightly=100)))
def test_the_cluster_heals_and_loses_nothing(number):
    with quiet():
        report = Simulation(draw(seed_or(2) + number, workload=FLEET)).run()
    assert report.passed, report.failure


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", [9410066, 9410090], ids=["at its successor's address", "elsewhere"])
def test_a_former_volume_that_is_let_back_in_gets_its_whole_entry(seed):
    plan = draw(seed)
    assert "former_volume" in [fault.kind for fault in plan.faults]
    with quiet():
        report = Simulation(plan).run()
    assert report.passed, report.failure


@pytest.mark.lengthy
def test_a_former_volume_that_returns_right_after_its_replacement_rejoins():
    plan = draw(14100090)
    assert "former_volume" in [fault.kind for fault in plan.faults]
    with quiet():
        report = Simulation(plan).run()
    assert report.passed, report.failure


@pytest.mark.lengthy
def test_a_removed_member_is_not_told_that_its_predecessor_has_replaced_it():
    with quiet():
        report = Simulation(draw(16200054)).run()
    assert report.passed, report.failure


def interrupt_replacement(orchestrator, fleet):
    """Begin to replace a voter at a new address, and mount its former volume. Return it and that ID."""
    container = voters_of(fleet)[1]
    container.kill()
    former_id, volume, former_host = container.id, container.disk.files.copy(), container.host
    container.lose_data()
    while container.host is former_host:
        fleet.place([container])
    container.start()
    orchestrator._run_until(lambda: container.id not in (0, former_id), 60.0)
    container.kill()
    container.mount(volume, former_id)
    assert is_lost_voter(fleet.configuration().member(former_id))
    return container, former_id


def test_a_former_volume_at_its_successor_s_new_address_has_its_slot_back_once_it_is_healthy():
    def script(orchestrator, fleet):
        container, former_id = interrupt_replacement(orchestrator, fleet)
        container.start()
        assert orchestrator._run_until(lambda: not container.problem(), 20.0)
        configuration = container.runtime.configuration
        assert configuration.member(former_id).name == container.name
        assert former_id in configuration.voters
        assert not configuration.learners

    play(script)


def test_a_former_volume_returns_after_it_and_its_successor_were_evicted():
    def script(orchestrator, fleet):
        container, former_id = interrupt_replacement(orchestrator, fleet)
        orchestrator.until(lambda: "they are listed" if len(fleet.configuration().ids) > 3 else "")
        container.start()
        orchestrator.settle()
        assert container.id == former_id

    play(script, members=4)


def test_the_vote_of_a_crashed_member_moves_although_its_earlier_address_is_silent():
    def script(orchestrator, fleet):
        # Unlike the first founder, the other members have learned their peers' addresses when they joined.
        leader, moving = (each for each in voters_of(fleet) if each.id != each.runtime.cluster_id)
        orchestrator._request(fleet.leader(), partial(fleet.leader().runtime.transfer_leadership, leader.id))
        former_host = moving.host
        moving.kill(power=True)
        while moving.host is former_host:
            fleet.place([moving])
        moving.start()
        orchestrator.settle()
        assert fleet.leader() is leader
        assert moving in voters_of(fleet)
        fleet.delete(moving)
        orchestrator.wait(2 * healing.EXIT_SECONDS)
        assert moving.id not in fleet.configuration().voters

    play(script, members=4)


def test_the_seeds_draw_every_operation():
    assert {fault.kind for seed in range(200) for fault in draw(seed).faults} >= {*get_args(Operation)}


@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", get_args(Operation))
def test_no_operation_needs_an_operator(kind):
    report = simulate(operation(kind))
    assert report.passed, report.failure
    counts = {"move": {"moves": 2}, "blue_green": {"passed votes": 3, "evictions": 3}}
    assert report.fleet.items() >= counts.get(kind, {}).items()


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("kind", "owner", "name", "value"),
    [
        ("crash_founding", discovery, "bootstrap_has_failed", lambda *_: False),
        ("blue_green", parting, "PASSING_SECONDS", 0.0),
        ("lose_two", healing, "EXIT_SECONDS", 30.0),
    ],
)
def test_a_run_fails_without_progress(monkeypatch, kind, owner, name, value):
    monkeypatch.setattr(owner, name, value)
    assert simulate(operation(kind)).failure.startswith(f"progress: after {kind}")


def test_a_dead_voter_is_evicted_although_there_is_room_for_more_voters():
    assert simulate(operation("replace"), max_voters=5).fleet["evictions"] == 1


def test_seven_voters_become_three():
    report = simulate(operation("scale"), members=7, max_voters=7)
    assert report.passed, report.failure


@pytest.mark.sampled(1)
@pytest.mark.parametrize("trouble", ["pause", "isolate", "no workers"])
def test_a_stopping_voter_waits_for_the_only_learner(trouble):
    def script(orchestrator, fleet):
        voter, learner = fleet.containers[0], orchestrator._add(1)[0]
        if trouble == "no workers":
            learner.runtime.departure.is_near = True
        else:
            orchestrator._faults.inject(Fault(0.0, trouble, seconds=15.0), [learner])
        orchestrator.wait(5.0)
        voter.stop()
        orchestrator.wait(9.0)
        assert learner not in voters_of(fleet)
        learner.runtime.departure.is_near = False
        orchestrator.until(lambda: "it runs" if voter.alive else "")
        assert learner in voters_of(fleet)

    play(script)


def test_a_learner_that_stops_just_after_its_offer_passes_the_vote_on():
    def script(orchestrator, fleet):
        voter, (first, second) = fleet.containers[0], orchestrator._add(2)
        orchestrator._faults.inject(Fault(0.0, "pause", seconds=3.0), [second])
        voter.stop()
        orchestrator._run_until(lambda: first.runtime.departure.offered_until > 0, 10.0)
        first.stop()
        orchestrator.until(lambda: "they run" if voter.alive or first.alive else "")
        assert second in voters_of(fleet)

    play(script)


def test_a_member_that_only_restarts_keeps_its_vote():
    def script(orchestrator, fleet):
        voter = voters_of(fleet)[0]
        voter.runtime.departure.is_restart = True
        voter.stop()
        orchestrator.until(lambda: "it runs" if voter.alive else "")
        assert voter in voters_of(fleet)

    play(script, members=4)


def test_a_silent_voter_keeps_its_vote_for_long():
    def script(orchestrator, fleet):
        voter = voters_of(fleet)[0]
        voter.kill(power=True)
        orchestrator.wait(25.0)
        assert voter in voters_of(fleet)

    play(script, members=4)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("is_silent", "max_voters"), [(True, 3), (False, 5)], ids=["silent", "free seat"])
@pytest.mark.parametrize("step", ["appended", "stored", "committed", "completed"])
def test_two_sound_voters_keep_their_quorum_if_the_successor_of_the_third_fails(step, is_silent, max_voters):
    def script(orchestrator, fleet):
        leader = fleet.leader()
        raft = leader.runtime.raft
        dead, sound = (each for each in voters_of(fleet) if each is not leader)
        fleet.delete(dead, power=is_silent)
        orchestrator.wait(1.0)
        learner = fleet.create()
        learner.start()
        steps = {
            "appended": lambda: learner.id in raft.configuration.voters,
            "stored": lambda: learner.runtime and learner.id in learner.runtime.configuration.voters,
            "committed": lambda: learner.id in raft.committed_configuration.voters,
            "completed": lambda: steps["committed"]() and not raft.committed_configuration.joint,
        }
        assert orchestrator._run_until(steps[step], 2 * healing.SILENCE_SECONDS)
        learner.kill(power=True)
        orchestrator.wait(3 * QUIET.election_timeout)
        committed = sound.runtime.commit_index
        orchestrator._request(sound, sound.runtime.barrier)
        assert orchestrator._run_until(lambda: sound.runtime.commit_index > committed, 20.0)
        assert fleet.leader() is leader
        learner.start()

    play(script, max_voters=max_voters)


def test_a_member_that_returns_after_its_eviction_is_not_healthy_beside_a_dead_voter():
    def script(orchestrator, fleet):
        evicted, dead, other = voters_of(fleet)
        evicted.kill()
        orchestrator.until(lambda: "it is listed" if len(fleet.configuration().ids) > 3 else "")
        fleet.delete(dead, power=True)
        evicted.start()
        orchestrator.until(evicted.problem)
        assert evicted.id in other.runtime.configuration.voters

    play(script, members=4)


def test_a_run_fails_if_dns_hides_members_from_each_other(monkeypatch):
    look_up = Fleet.look_up

    async def half(fleet, name, port):
        found = await look_up(fleet, name, port)
        return (found[:3] if asyncio.get_running_loop().name <= "n3" else found[3:]) or found

    monkeypatch.setattr(Fleet, "look_up", half)
    report = simulate(members=6)
    assert report.failure.startswith("log matching")
    assert report.fleet["foundings"] == 2


def test_a_run_fails_if_a_voter_without_a_successor_is_evicted():
    clause = "len(configuration.voters) > voters"
    with broken(Mutation(clause, clause, planning.eviction, clause, "True")):
        assert "lets the number of voters fall" in simulate(Fault(1.0, "kill", ("n1",), 60.0, 0.5)).failure
