"""`Replica.events`: a program hears that the leader, the members or their reachability have changed."""

import asyncio
import contextlib
from collections.abc import Callable

import msgspec
import pytest

import oarlock
from oarlock.library.access import ClusterView
from oarlock.library.events import ClusterChanges, change_between
from oarlock.raft import Configuration, Member
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.shared import test_shared
from tests.library.test_replica import Counter
from tests.polling import PATIENCE, until
from tests.setups.marks import executes, in_process

pytestmark = pytest.mark.setups(sqlite=True)

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team
machine = test_shared.machine


def view(names: str = "abc", leader: str | None = "a", term: int = 1, unreachable: str = "") -> ClusterView:
    members = tuple(Member(ord(name), name, (f"http://{name}:1",)) for name in names)
    configuration = Configuration(voters=tuple(map(ord, names)), members=members)
    return ClusterView(leader == "a", leader, configuration, term, tuple(map(ord, unreachable)))


async def first(
    events: ClusterChanges, holds: Callable[[oarlock.ClusterChange], object]
) -> oarlock.ClusterChange:
    async with asyncio.timeout(PATIENCE):
        async for event in events:
            if holds(event):
                return event
    raise AssertionError("the events have ended")


def test_the_first_event_presents_everything_as_new() -> None:
    event = change_between(None, view(leader=None, term=0, unreachable="c"))
    assert (event.leader, event.leader_changed, event.members_changed) == (None, True, True)
    assert (event.unreachable, event.became_unreachable, event.became_reachable) == ({"c"}, {"c"}, set())


def test_a_leader_that_was_elected_again_has_changed() -> None:
    event = change_between(view(term=1), view(term=3))
    assert (event.leader, event.is_leader, event.leader_changed) == ("a", True, True)
    assert not event.members_changed


def test_an_unreachable_member_that_is_removed_is_not_back() -> None:
    event = change_between(view(unreachable="bc"), view("ab"))
    assert (event.members_changed, event.leader_changed) == (True, False)
    assert (event.unreachable, event.became_reachable) == (set(), {"b"})


def test_a_change_that_no_field_shows_is_no_event() -> None:
    before = view()
    published = [msgspec.structs.replace(each, client_urls=("x",)) for each in before.configuration.members]
    configuration = msgspec.structs.replace(before.configuration, members=tuple(published))
    assert change_between(before, msgspec.structs.replace(before, configuration=configuration)) is None


@pytest.mark.slow
async def test_followers_hear_that_the_leader_is_gone_and_that_it_is_back(team: Members) -> None:
    await team.start("abc")
    old = team.running.pop((await team.leader()).name)
    events = {name: member.events() for name, member in team.running.items()}
    for each in events.values():
        present = await anext(each)
        assert (present.leader_changed, present.members_changed) == (True, True)
        assert {member.name for member in present.members} == set("abc")
    await old.close()
    for name, each in events.items():
        event = await first(each, lambda event: event.unreachable and event.leader not in (None, old.name))
        assert (event.unreachable, event.is_leader) == ({old.name}, event.leader == name)
    await team.start(old.name)
    for each in events.values():
        event = await first(each, lambda event: event.became_reachable)
        assert (event.became_reachable, event.unreachable) == ({old.name}, set())


@pytest.mark.slow
@in_process
async def test_a_member_that_is_connected_but_silent_is_unreachable(
    team: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    await team.start("abc")
    events, silent = team.running["a"].events(), team.running["c"]._access.running()
    with monkeypatch.context() as patch:
        patch.setattr(silent.out_of_band, "send", lambda payload, to: None)
        await first(events, lambda event: "c" in event.became_unreachable)
        assert team.running["a"]._access.running().is_connected(silent.node_id)
    await first(events, lambda event: "c" in event.became_reachable)


@pytest.mark.slow
@executes
async def test_a_slow_reader_gets_one_event_with_the_latest_state(team: Members) -> None:
    replica = await team.start("a", initial_cluster={"a": team.peers["a"]})
    events = replica.events()
    assert (await anext(events)).is_leader
    await replica.add_member("b", team.peers["b"], learner=True)
    await replica.add_member("c", team.peers["c"], learner=True)
    await replica.remove("b")
    assert await replica.submit(Counter.add, 1) == 1
    event = await anext(events)
    assert (event.members_changed, event.leader_changed) == (True, False)
    assert {member.name: member.voter for member in event.members} == {"a": True, "c": False}


@executes
async def test_a_leader_that_stops_hears_that_it_no_longer_leads(team: Members) -> None:
    replica = await team.start("a", initial_cluster={"a": team.peers["a"]})
    events = replica.events()
    assert (await anext(events)).is_leader
    await replica.close()
    last = await anext(events)
    assert (last.leader, last.is_leader, last.leader_changed) == (None, False, True)
    for ended in (events, replica.events()):
        with pytest.raises(oarlock.Stopped):
            await anext(ended)


@pytest.mark.slow
async def test_the_events_of_a_removed_member_end(team: Members) -> None:
    await team.start("abc")
    leader, follower = await team.leader(), await team.follower()
    events = follower.events()
    await first(events, lambda event: event.leader)
    await leader.remove(follower.name)
    await until(follower.removed.done)
    assert (await anext(events)).leader is None
    with pytest.raises(oarlock.Stopped, match="removed"):
        await anext(events)


@pytest.mark.slow
async def test_a_leader_that_leaves_hears_that_it_no_longer_leads(team: Members) -> None:
    await team.start("abc")
    leader = await team.leader()
    heard = []

    async def listen() -> None:
        with contextlib.suppress(oarlock.Stopped):
            async for event in leader.events():
                heard.append((event.leader, event.is_leader))  # noqa: PERF401 - the loop ends with an error

    listening = asyncio.create_task(listen())
    await until(lambda: heard)
    await leader.leave()
    await listening
    assert heard[-1] == (None, False)
    assert (None, True) not in heard


@pytest.mark.processes
async def test_a_worker_hears_that_its_shared_member_died_and_leads_again(
    machine: test_shared.Machine,
) -> None:
    async with machine.replica() as replica:
        events = replica.events()
        await first(events, lambda event: event.is_leader)
        machine.kill()
        assert (await first(events, lambda event: event.leader_changed)).leader is None
        await first(events, lambda event: event.is_leader)
