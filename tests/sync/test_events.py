"""Leaderships, changes of the state, and jobs of elected clients, in programs without an event loop."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

import oarlock
from oarlock.server.processes import PortReservation
from oarlock.sync import Client, Leadership, Replica, ReplicaLeadership
from tests.library.test_replica import Counter
from tests.polling import PATIENCE, have_started, insist
from tests.server.api.single import SingleMember


@pytest.fixture
def replicas() -> Iterator[list[Replica[Counter]]]:
    """Three members in memory."""
    with closing(PortReservation()) as ports, ExitStack() as stack, ThreadPoolExecutor(3) as threads:
        peers = {name: f"http://127.0.0.1:{ports.take()}" for name in "abc"}
        members = [
            Replica(Counter(), name=name, data_dir=None, initial_cluster=peers, request_timeout=PATIENCE)
            for name in peers
        ]
        for member in threads.map(Replica.__enter__, members):
            stack.callback(member.close)
        insist(lambda: have_started(member.status() for member in members))
        yield members


def leader_of(replicas: list[Replica[Counter]]) -> Replica[Counter]:
    def known() -> None:
        assert any(member.is_leader for member in replicas)

    insist(known)
    return next(member for member in replicas if member.is_leader)


def test_a_thread_learns_that_its_member_has_lost_the_leadership(replicas: list[Replica[Counter]]) -> None:
    leader = leader_of(replicas)
    lost = threading.Event()
    leading = leader.leadership(on_lost=lost.set)
    leading.__enter__()
    leading.check()
    assert leading.token == leader.status().term
    successor = leader.transfer_leadership()
    assert lost.wait(PATIENCE)
    for use in (leading.check, lambda: leading.__exit__(None, None, None)):
        with pytest.raises(oarlock.LeadershipLost, match="no longer the leader"):
            use()
    with pytest.raises(oarlock.RequestTimeout), leader.leadership(timeout=0.05):
        pass
    [other] = [member for member in replicas if member.name == successor]
    with other.leadership(timeout=PATIENCE) as following:
        assert following.token > leading.token


def test_a_function_runs_until_it_has_a_result_from_a_single_leadership(
    replicas: list[Replica[Counter]],
) -> None:
    leader = leader_of(replicas)
    tokens: list[int] = []

    def job(leading: ReplicaLeadership) -> int:
        tokens.append(leading.token)
        if len(tokens) == 1:
            name = leader.transfer_leadership()
            [successor] = [member for member in replicas if member.name == name]
            successor.transfer_leadership(leader.name)
        return len(tokens)

    assert leader.leadership().run(job) == 2
    assert tokens[0] < tokens[1]


def test_changes_of_the_state_can_be_awaited_or_polled(replicas: list[Replica[Counter]]) -> None:
    first, second, _ = replicas
    changes = second.changes()
    assert changes.poll(0.01) is None
    first.submit(Counter.add, 1)
    change = next(changes)
    assert change.commands == {"add"}
    first.submit(Counter.add, 1)
    polled = changes.poll(PATIENCE)
    assert polled is not None
    assert polled.index > change.index
    assert second.peek(Counter.read) == 2
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(next, changes)
        second.close()
        with pytest.raises(oarlock.Stopped):
            waiting.result(PATIENCE)


def test_an_elected_client_runs_a_function_again_if_it_has_lost_its_lease(member: SingleMember) -> None:
    tokens: list[int] = []
    lost = threading.Event()

    def job(leadership: Leadership) -> str:
        tokens.append(leadership.token)
        if len(tokens) == 1:
            client.lease_revoke(leadership.id)
            assert lost.wait(PATIENCE)
            leadership.check()
        return "done"

    with Client(member.endpoint, timeout=PATIENCE) as client:
        assert client.election("e").run(job, value="me", ttl=1, on_lost=lost.set) == "done"
        with pytest.raises(ZeroDivisionError):
            client.election("e").run(lambda leadership: 1 // 0)
        assert client.leases() == []
    assert tokens[0] < tokens[1]


@pytest.mark.slow
def test_a_thread_hears_of_a_new_leader_and_of_a_member_that_is_gone(
    replicas: list[Replica[Counter]],
) -> None:
    leader = leader_of(replicas)
    follower = next(member for member in replicas if member is not leader)
    events = follower.events()
    assert next(events).members == follower.members
    leader.close()
    event = next(event for event in events if event.unreachable and event.leader not in (None, leader.name))
    assert event.unreachable == {leader.name}
    follower.close()
    last = events.poll(PATIENCE)
    assert (last.leader, last.leader_changed) == (None, True)
    with pytest.raises(oarlock.Stopped):
        next(events)
