"""What a member remembers of its past: enough to explain a failure, bounded, and without its users' data."""

import asyncio
from collections.abc import Iterator

import msgspec

from oarlock.raft import Configuration, trace
from oarlock.runtime.cluster_events import EVENTS_MAX, SNAPSHOTS_MAX, TEXT_CHARACTERS_MAX, ClusterEvents
from tests.runtime.cluster import ELECTION_TIMEOUT, Cluster, Node

SECRET = b"swordfish"


def texts(node: Node) -> list[str]:
    return [point.text for point in node.runtime.turning_points().points]


def points(clock: Iterator[float] | None = None) -> ClusterEvents:
    ticks = clock if clock is not None else iter(range(1_000_000))
    return ClusterEvents(1, lambda member_id: f"m{member_id}", lambda: float(next(ticks)))


async def test_the_members_remember_who_led_who_was_elected_and_who_voted() -> None:
    async with Cluster() as cluster:
        old = await cluster.leader()
        await old.runtime.submit(SECRET)
        cluster.cut_off.add(old.id)
        new = await cluster.leader()
        third = next(node for node in cluster.nodes.values() if node not in (old, new))
        assert f"m{new.id} follows m{old.id} in term {old.runtime.term}" in texts(new)
        assert f"m{new.id} was elected leader in term {new.runtime.term}" in texts(new)
        assert f"m{third.id} voted for m{new.id} in term {new.runtime.term}" in texts(third)
        await asyncio.sleep(3 * ELECTION_TIMEOUT)
        reason = "no quorum answered for an election timeout"
        assert f"m{old.id} stepped down in term {old.runtime.term}: {reason}" in texts(old)
        for node in cluster.nodes.values():
            assert SECRET not in msgspec.json.encode(node.runtime.turning_points())


async def test_a_night_without_a_majority_does_not_push_out_how_it_began() -> None:
    async with Cluster() as cluster:
        leader = await cluster.leader()
        others = [node for node in cluster.nodes.values() if node is not leader]
        before = texts(leader)
        for node in others:
            cluster.cut_off.add(node.id)
        await asyncio.sleep(500 * ELECTION_TIMEOUT)
        remembered = leader.runtime.turning_points().points
        assert [point.text for point in remembered[: len(before)]] == before
        assert len(remembered) < len(before) + 10
        assert max(point.times for point in remembered) > 100


def test_memory_is_bounded() -> None:
    remembering = points()
    for number in range(EVENTS_MAX + 5):
        remembering.add("disk", f"{number} {'x' * 1000}")
    kept = remembering.since().points
    assert len(kept) == EVENTS_MAX
    assert kept[0].text.startswith("m1 5 x")
    assert {len(point.text) for point in kept} == {TEXT_CHARACTERS_MAX}


def test_a_mark_selects_what_is_new_or_was_repeated_since() -> None:
    remembering = points()
    remembering.add("disk", "a")
    remembering.add("disk", "b")
    mark = remembering.since().mark
    assert remembering.since(mark).points == ()
    remembering.add("disk", "a")
    remembering.add("disk", "c")
    new = remembering.since(mark).points
    assert [(point.text, point.times) for point in new] == [("m1 a", 2), ("m1 c", 1)]
    of_another_process = points(iter(range(7, 100)))
    of_another_process.add("disk", "d")
    for unknown in (mark, "", ".", "x.1", f"{mark.partition('.')[0]}.²", "0." + "9" * 5000):
        assert len(of_another_process.since(unknown).points) == 1


def test_a_configuration_is_told_with_names() -> None:
    remembering = points()
    configuration = Configuration((1, 2), outgoing=(1, 3), learners=(4,))
    remembering.traced(trace.ConfigurationChanged(1, 7, configuration))
    assert remembering.since().points[0].text == (
        "m1 uses the configuration of entry 7: voters m1, m2; outgoing voters m1, m3; learners m4"
    )


def test_routine_snapshots_evict_no_election() -> None:
    remembering = points()
    remembering.add("leader", "was elected leader in term 2")
    for index in range(EVENTS_MAX):
        remembering.traced(trace.SnapshotTaken(1, index, 100))
    remembering.add("leader", "stepped down in term 2")
    kept = [point.text for point in remembering.since().points]
    assert kept[0] == "m1 was elected leader in term 2"
    assert kept[-2:] == [
        f"m1 wrote a snapshot up to entry {EVENTS_MAX - 1}, 100 bytes",
        "m1 stepped down in term 2",
    ]
    assert len(kept) == SNAPSHOTS_MAX + 2
