"""Snapshots in a running cluster: written, sent, installed and loaded, on virtual time."""

import asyncio
import contextlib
import errno
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from oarlock.errors import CorruptSnapshot, DiskFailure, OarlockError, OutcomeUnknown, Stopped, UsageError
from oarlock.machine import CaptureFailed
from oarlock.raft.messages import SnapshotPermit
from oarlock.runtime.pacing import throttled, with_rests
from oarlock.runtime.settings import SnapshotPolicy
from oarlock.runtime.snapshot_writer import is_due
from tests.runtime.cluster import (
    DIRECTORY,
    ELECTION_TIMEOUT,
    SNAPSHOTS,
    Cluster,
    CutTransport,
    Journal,
    Node,
    at_once,
)
from tests.runtime.virtual_time import until
from tests.sleeping import replace_sleep

SOON = SnapshotPolicy(entries=20, ratio=0.0, trailing_entries=5, retry_after=0.2)


@pytest.fixture
def large_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Speed up tests whose snapshots are large, and are never transferred."""
    monkeypatch.setattr("tests.runtime.cluster.CHUNK", 1 << 16)


async def write(node: Node, count: int) -> None:
    """Submit `count` different commands in order, and wait for a moment."""
    first = len(node.machine.commands)
    await asyncio.gather(
        *(node.runtime.submit(b"%d of %d" % (number, first), timeout=20) for number in range(count))
    )
    await asyncio.sleep(2.5 * ELECTION_TIMEOUT)


async def without_a_follower(cluster: Cluster) -> tuple[Node, Node]:
    """Stop a follower, and write so much that it needs a snapshot. Return it and the leader."""
    follower = await cluster.follower()
    leader = await cluster.leader()
    await follower.stop()
    for _ in range(10):
        await write(leader, 20)
    return follower, leader


def refuse_help(leader: Node) -> None:
    """Let the leader never learn which snapshots the followers have, so that it has to send its own."""
    leader.transport.lose = lambda message: isinstance(message, SnapshotPermit)


async def settle(cluster: Cluster) -> list[bytes]:
    """Wait until all running members have the same state, and return it."""
    for node in cluster.nodes.values():
        await node.runtime.barrier(30)
    journals = [node.machine.commands for node in cluster.nodes.values()]
    assert all(journal == journals[0] for journal in journals)
    return journals[0]


class TestWhenOneIsDue:
    policy = SnapshotPolicy(entries=100, bytes=1000, ratio=4.0, bytes_max=5000)

    @pytest.mark.parametrize(
        ("entries", "log_bytes", "previous", "expected"),
        [
            (99, 999, 0, False),
            (100, 0, 0, True),
            (1, 1000, 0, True),
            (100, 399, 100, False),
            (100, 400, 100, True),
            (1, 1200, 301, False),
            (1, 5000, 1 << 40, True),
            (1000, 4999, 1 << 40, False),
        ],
    )
    def test_it_depends_on_entries_bytes_and_the_size_of_the_last_snapshot(
        self, entries: int, log_bytes: int, previous: int, expected: bool
    ) -> None:
        assert is_due(self.policy, entries, log_bytes, previous) is expected

    @pytest.mark.parametrize(
        "setting",
        [
            {"entries": 0},
            {"bytes": 0},
            {"bytes_max": 0},
            {"ratio": -1.0},
            {"trailing_entries": -1},
            {"retry_after": 0.0},
        ],
    )
    def test_an_invalid_policy_is_refused(self, setting: dict[str, Any]) -> None:
        with pytest.raises(UsageError, match=f"snapshot policy: {next(iter(setting))} must"):
            SnapshotPolicy(**setting)


async def test_every_member_writes_snapshots_and_deletes_the_log_before_them() -> None:
    async with Cluster(policy=SOON) as cluster:
        leader = await cluster.leader()
        for _ in range(10):
            await write(leader, 20)
        await settle(cluster)
        nodes = cluster.nodes.values()
        await until(lambda: all(node.runtime.status().snapshot.index > 150 for node in nodes))
        for node in nodes:
            assert node.runtime.raft.log.first_index > 100, "memory is trimmed"
            assert len(node.machine.commands) == 200


async def test_no_snapshot_is_written_while_a_newer_one_is_being_installed() -> None:
    async with Cluster(size=1) as cluster:
        node = await cluster.leader()
        await write(node, 5)
        node.runtime.raft.snapshots.installing = node.runtime.raft.applied_index + 100
        node.runtime._snapshots.take()
        assert node.runtime._snapshots._writing is None
        node.runtime.raft.snapshots.installing = 0
        node.runtime._snapshots.take()
        await until(lambda: node.runtime.status().snapshot.index)


@pytest.mark.usefixtures("large_chunks")
async def test_the_log_before_a_snapshot_is_deleted_from_the_disk() -> None:
    async with Cluster(size=1, policy=SOON) as cluster:
        node = await cluster.leader()
        for number in range(20):
            await asyncio.gather(*(node.runtime.submit(b"%d" % number * 1000) for _ in range(20)))
            await asyncio.sleep(2.5 * ELECTION_TIMEOUT)
        await until(lambda: not node.runtime.status().snapshot.writing)
        segments = [name for name in node.files.list_dir(DIRECTORY) if name.endswith(".log")]
        assert len(segments) <= 3, f"of ten: {segments}"
        assert len(list(node.files.list_dir(SNAPSHOTS))) == 1, "older snapshots go, too"


@pytest.mark.usefixtures("large_chunks")
async def test_the_log_after_a_snapshot_that_took_long_to_write_is_kept() -> None:
    """It is no longer in memory by then, but the next start needs it."""
    async with Cluster(size=1, policy=SOON) as cluster:
        node = await cluster.leader()
        snapshots, written = node.runtime._snapshots, asyncio.Event()

        async def slow(function: Any, *args: Any) -> Any:
            await written.wait()
            return await at_once(function, *args)

        node.in_thread = slow
        for number in range(20):
            await asyncio.gather(*(node.runtime.submit(b"%d" % number * 1000) for _ in range(20)))
        covered = snapshots.raft.snapshots.describing
        assert 0 < covered < node.runtime.raft.log.base_index
        node.runtime._snapshots.policy = SnapshotPolicy()  # no other one follows
        written.set()
        await until(lambda: node.runtime.status().snapshot.index == covered)
        await asyncio.sleep(ELECTION_TIMEOUT)
        before = list(node.machine.commands)
        await node.stop()
        await node.start()
        await node.runtime.barrier(30)
        assert node.machine.commands == before


@pytest.mark.usefixtures("large_chunks")
async def test_the_log_that_is_kept_before_a_snapshot_is_also_limited_by_bytes() -> None:
    policy = SnapshotPolicy(entries=300, ratio=0.0, trailing_entries=250, trailing_bytes=100_000)
    async with Cluster(size=1, policy=policy) as cluster:
        node = await cluster.leader()
        for number in range(31):
            await asyncio.gather(*(node.runtime.submit(b"%d" % (number % 10) * 5000) for _ in range(10)))
        await until(lambda: node.runtime.status().snapshot.index >= 300)
        await asyncio.sleep(2.5 * ELECTION_TIMEOUT)
        segments = [name for name in node.files.list_dir(DIRECTORY) if name.endswith(".log")]
        assert len(segments) <= 4, f"of 25 with 64 KiB each: {segments}"


async def test_a_member_that_was_away_for_long_gets_a_snapshot_during_writes() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, leader = await without_a_follower(cluster)
        await follower.start()
        while not follower.machine.installed:
            await write(leader, 3)
        assert await settle(cluster) == leader.machine.commands
        assert follower.runtime.raft.log.first_index > 100


async def test_an_installed_snapshot_replaces_older_ones_on_the_disk() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower = await cluster.follower()
        leader = await cluster.leader()
        await write(leader, 30)
        await until(lambda: follower.runtime.status().snapshot.index > 0)
        await follower.stop()
        for _ in range(10):
            await write(leader, 20)
        await follower.start()
        await settle(cluster)
        assert follower.machine.installed
        await until(lambda: len(follower.files.list_dir(SNAPSHOTS)) == 1)


async def test_a_snapshot_that_is_older_than_one_received_meanwhile_is_ignored() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower = await cluster.follower()
        leader = await cluster.leader()
        own = follower.runtime._snapshots
        overtaken = asyncio.Event()

        async def slow(function: Any, *args: Any) -> Any:
            if function.__name__ == "write":
                await overtaken.wait()
            return await at_once(function, *args)

        follower.in_thread = slow
        await write(leader, 30)
        await until(lambda: own.writing)
        cluster.cut_off.add(follower.id)
        for _ in range(10):
            await write(leader, 20)
        cluster.cut_off.clear()
        await until(lambda: bool(follower.machine.installed))
        overtaken.set()
        await until(lambda: not own.writing)
        assert own._entries >= 0, "or the next one would be late"
        leading = leader.runtime.raft.leading
        assert leading is not None
        await until(lambda: follower.id not in leading.permits)


async def test_a_member_starts_from_its_snapshot_and_the_log_after_it() -> None:
    async with Cluster(policy=SOON) as cluster:
        leader = await cluster.leader()
        for _ in range(10):
            await write(leader, 20)
        before = list(await settle(cluster))
        for node in cluster.nodes.values():
            await until(lambda node=node: not node.runtime.status().snapshot.writing)
            with contextlib.suppress(DiskFailure):
                await node.crash()
            await node.start()
        assert await settle(cluster) == before
        for node in cluster.nodes.values():
            assert node.machine.installed == [node.runtime.status().snapshot.index]
        assert await leader.runtime.submit(b"more", timeout=20) == len(before) + 1


async def test_an_interrupted_transfer_resumes(caplog: pytest.LogCaptureFixture) -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, _ = await without_a_follower(cluster)
        asked: list[int] = []
        await follower.start()
        fetch = follower.transport.fetch_snapshot

        async def watched(group: int, source: int, index: int, offset: int) -> Any:
            asked.append(offset)
            count = 0
            async for chunk in fetch(group, source, index, offset):
                yield chunk
                count += 1
                if count == 5 and len(asked) < 4:
                    raise ConnectionResetError("cut")

        follower.transport.fetch_snapshot = watched  # type: ignore[method-assign]
        await settle(cluster)
        assert follower.machine.installed
        assert len(asked) == 4
        assert asked == sorted(set(asked)), "each try went on behind the one before"
        assert "was not fetched" not in caplog.text, "the leader was not asked for another"


async def test_a_leader_replaces_a_damaged_snapshot_that_a_follower_needs() -> None:
    """Regression test: the follower requested the damaged one for ever."""
    async with Cluster(policy=SOON) as cluster:
        follower, leader = await without_a_follower(cluster)
        refuse_help(leader)
        assert leader.runtime.raft.leading is not None
        for progress in leader.runtime.raft.progress.values():
            progress.snapshot_transfer.newest = None
        await until(lambda: not leader.runtime.status().snapshot.writing)
        rare = msgspec.structs.replace(SOON, entries=1_000_000)
        leader.runtime._snapshots.policy = rare  # nothing but the damage makes it write
        (name,) = leader.files.list_dir(SNAPSHOTS)
        data = bytearray(leader.files.contents(SNAPSHOTS / name))
        data[10] ^= 1
        leader.files.overwrite(SNAPSHOTS / name, bytes(data))
        await follower.start()
        await until(lambda: bool(follower.machine.installed), 30)
        assert len(await settle(cluster)) == 200


@pytest.mark.slow
async def test_a_transfer_from_a_leader_that_dies_is_taken_over_by_the_next_leader() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, leader = await without_a_follower(cluster)
        await follower.start()
        await until(lambda: follower.runtime.status().snapshot.received > 100)
        await leader.stop()
        await until(lambda: bool(follower.machine.installed), 30)
        await leader.start()
        assert len(await settle(cluster)) == 200


async def test_a_replaced_transfer_that_misses_its_cancellation_leaves_the_new_one_alone() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, _ = await without_a_follower(cluster)
        await follower.start()
        fetching = follower.runtime._fetching
        offers: list[Any] = []

        async def fetch(storage: Any, offer: Any) -> str:
            offers.append(offer)
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            return "it was interrupted"

        fetching._fetch = fetch
        await until(lambda: offers)
        newer = msgspec.structs.replace(offers[0], checksum=offers[0].checksum ^ 1)
        fetching.fetch(newer)
        await until(lambda: newer in offers)
        assert fetching.offer is newer


async def test_a_replaced_transfer_that_misses_its_cancellation_fetches_nothing_more() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, _ = await without_a_follower(cluster)
        await follower.start()
        fetching = follower.runtime._fetching
        chunks: list[int] = []

        async def fetch_snapshot(*_: Any) -> Any:
            chunks.append(0)
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            while chunks[-1] < 10:
                chunks[-1] += 1
                yield b"x"

        fetching.transport = SimpleNamespace(fetch_snapshot=fetch_snapshot)
        await until(lambda: chunks)
        fetching.fetch(msgspec.structs.replace(fetching.offer, checksum=fetching.offer.checksum ^ 1))
        await until(lambda: len(chunks) > 1)
        assert chunks[0] == 1


def test_bulk_work_pauses_for_as_long_as_it_kept_the_processor_busy() -> None:
    began = time.monotonic()
    busy = time.thread_time()
    with throttled(time.monotonic):
        while time.thread_time() - busy < 0.02:
            pass
    assert time.monotonic() - began >= 0.04


def test_bulk_work_pauses_for_as_long_as_it_waited_for_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    replace_sleep(monkeypatch, pauses.append)
    moments = iter((1.0, 1.08))
    with throttled(lambda: next(moments)):
        pass
    assert pauses == [pytest.approx(0.08)]


def test_bulk_work_does_not_pause_on_virtual_time(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    replace_sleep(monkeypatch, pauses.append)
    with throttled(lambda: 1.0):
        sum(range(100_000))
    assert pauses == [0.0]


async def test_a_snapshot_comes_from_another_follower_and_the_leader_writes_and_sends_none() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, leader = await without_a_follower(cluster)
        sources = watch_sources(follower)
        await until(lambda: not leader.runtime.status().snapshot.writing)
        rare = msgspec.structs.replace(SOON, entries=1_000_000)
        for node in cluster.nodes.values():
            node.runtime._snapshots.policy = rare  # nothing but the follower's need makes them write
        await write(leader, 40)
        captures = leader.machine.captures
        await follower.start()
        assert len(await settle(cluster)) == 240
        assert follower.machine.installed
        (other,) = [id_ for id_ in cluster.nodes if id_ not in (leader.id, follower.id)]
        assert set(sources) == {other}
        assert leader.machine.captures == captures


@pytest.mark.slow
async def test_if_the_source_dies_the_follower_gets_the_leaders_snapshot() -> None:
    async with Cluster(size=5, policy=SOON) as cluster:
        follower, leader = await without_a_follower(cluster)
        sources = watch_sources(follower)
        await follower.start()
        await until(lambda: follower.runtime.status().snapshot.received > 100)
        source = cluster.nodes[sources[0]]
        assert source not in (leader, follower)
        await source.stop()
        await until(lambda: bool(follower.machine.installed), 30)
        assert set(sources) == {source.id, leader.id}
        await source.start()
        assert len(await settle(cluster)) == 200


@pytest.mark.slow
async def test_if_the_source_has_deleted_its_snapshot_the_follower_gets_the_leaders() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, leader = await without_a_follower(cluster)
        (other,) = [node for node in cluster.nodes.values() if node not in (leader, follower)]
        sources = watch_sources(follower)
        other.transport.serve_snapshots(1, lambda index: None)
        await follower.start()
        assert len(await settle(cluster)) == 200
        assert follower.machine.installed
        assert sources == [other.id, leader.id]


@pytest.mark.slow
async def test_if_the_source_finds_its_snapshot_damaged_the_follower_gets_the_leaders() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower, leader = await without_a_follower(cluster)
        (other,) = [node for node in cluster.nodes.values() if node not in (leader, follower)]
        sources = watch_sources(follower)
        for name in other.files.list_dir(SNAPSHOTS):
            data = bytearray(other.files.contents(SNAPSHOTS / name))
            data[10] ^= 1
            other.files.overwrite(SNAPSHOTS / name, bytes(data))
        await follower.start()
        assert len(await settle(cluster)) == 200
        assert follower.machine.installed
        assert {other.id, leader.id} == set(sources)


def watch_sources(node: Node) -> list[int]:
    """Return a list that gets the member of each attempt to fetch a snapshot, after the next start."""
    sources: list[int] = []
    make = node.make_transport

    def watched() -> CutTransport:
        transport = make()
        fetch = transport.fetch_snapshot

        def fetch_snapshot(group: int, source: int, index: int, offset: int) -> Any:
            sources.append(source)
            return fetch(group, source, index, offset)

        transport.fetch_snapshot = fetch_snapshot  # type: ignore[method-assign]
        return transport

    node.make_transport = watched  # type: ignore[method-assign]
    return sources


@pytest.mark.slow
class TestTrouble:
    async def test_a_snapshot_that_cannot_be_captured_is_tried_again_while_the_member_continues(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        def fail() -> None:
            raise ValueError("the user's own code")

        async with Cluster(size=1, policy=SOON) as cluster:
            node = await cluster.leader()
            node.machine.on_capture = fail
            await write(node, 50)
            await asyncio.sleep(1)
            assert "cannot write a snapshot" in caplog.text
            assert caplog.text.count("cannot write a snapshot") < 5, "it waits longer after each failure"
            node.machine.on_capture = lambda: None
            await until(lambda: node.runtime.status().snapshot.index > 50)
            await write(node, 1)

    async def test_the_pause_after_a_failed_snapshot_method_doubles(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        def fail() -> None:
            raise CaptureFailed("Counter.snapshot failed") from ValueError()

        def pauses() -> list[str]:
            return [line.split()[-2] for line in caplog.messages if "cannot write a snapshot" in line]

        async with Cluster(size=1, policy=SOON) as cluster:
            node = await cluster.leader()
            node.machine.on_capture = fail
            await write(node, 50)
            await until(lambda: len(pauses()) >= 3)
        assert pauses()[:3] == ["0.2", "0.4", "0.8"]

    async def test_on_a_full_disk_the_log_is_kept_and_the_member_continues(self) -> None:
        async with Cluster(size=1, policy=SOON) as cluster:
            node = await cluster.leader()
            full = True

            def before(operation: str, path: Path) -> None:
                if full and path.parent == SNAPSHOTS and operation != "rename":
                    raise OSError(errno.ENOSPC, "full", str(path))

            node._before = before  # type: ignore[method-assign]
            node.files.before = before
            await write(node, 50)
            await asyncio.sleep(0.5)
            assert node.runtime.status().snapshot.index == 0
            full = False
            await until(lambda: node.runtime.status().snapshot.index > 50)

    async def test_a_failing_disk_stops_the_member(self) -> None:
        async with Cluster(size=1, policy=SOON) as cluster:
            node = await cluster.leader()

            def before(operation: str, path: Path) -> None:
                if path.parent == SNAPSHOTS and operation == "fdatasync":
                    raise OSError(errno.EIO, "broken", str(path))

            node.files.before = before
            with contextlib.suppress(Stopped):
                await write(node, 50)
            assert isinstance(await node.runtime.failed, DiskFailure)

    async def test_a_member_that_stops_abandons_a_large_snapshot(self) -> None:
        async with Cluster(size=1) as cluster:
            node = await cluster.leader()
            await write(node, 50)
            snapshots = node.runtime._snapshots
            chunks = snapshots._chunks(node.machine.capture())
            assert next(chunks)
            await node.runtime.close()
            with pytest.raises(OarlockError, match="the member stops"):
                next(chunks)

    async def test_without_snapshots_the_log_is_kept_and_this_is_logged_once(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        class Plain(Journal):
            can_snapshot = False

        async with Cluster(size=1, policy=SOON) as cluster:
            node = cluster.nodes[1]
            await node.stop()
            caplog.clear()
            node.make_machine = Plain
            await node.start()
            for _ in range(5):
                await write(node, 50)
            assert node.runtime.raft.log.first_index == 1
            assert node.runtime.status().snapshot.index == 0
            assert caplog.text.count("the whole log is kept") == 1

    async def test_a_snapshot_that_the_state_machine_cannot_read_is_reported_and_tried_again(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        class Picky(Journal):
            tries = 0

            def prepare(self, chunks: Any) -> Any:
                Picky.tries += 1
                if Picky.tries == 1:
                    raise CorruptSnapshot("here", "a reason")
                return super().prepare(chunks)

        async with Cluster(policy=SOON) as cluster:
            follower, _ = await without_a_follower(cluster)
            follower.make_machine = Picky
            await follower.start()
            fetched = 0
            fetch = follower.transport.fetch_snapshot

            def counted(*arguments: int) -> Any:
                nonlocal fetched
                fetched += 1
                return fetch(*arguments)

            follower.transport.fetch_snapshot = counted  # type: ignore[method-assign, assignment]
            await settle(cluster)
            assert fetched == 1, "what is here need not travel again"
            assert "a reason" in caplog.text
            assert Picky.tries == 2


async def test_each_newer_offer_waits_for_the_end_of_all_earlier_attempts() -> None:
    """Regression test: a third offer only waited for the second, and two attempts wrote the same files."""
    async with Cluster(policy=SOON) as cluster:
        follower, _ = await without_a_follower(cluster)
        await follower.start()
        fetching = follower.runtime._fetching
        slow, at_it, most = asyncio.Event(), 0, 0

        async def watched(function: Any, *args: Any) -> Any:
            nonlocal at_it, most
            if function.__name__ != "prepare":
                return await at_once(function, *args)
            at_it += 1
            most = max(most, at_it)
            await slow.wait()
            try:
                return await at_once(function, *args)
            finally:
                at_it -= 1

        follower.in_thread = watched
        await until(lambda: at_it == 1)
        offer = fetching.offer
        assert offer is not None
        for sender in (offer.sender + 10, offer.sender):
            fetching.fetch(msgspec.structs.replace(offer, sender=sender))
            await asyncio.sleep(0.02)
        assert most == 1
        slow.set()
        await settle(cluster)
        assert most == 1


async def test_a_command_that_a_snapshot_may_include_is_not_sent_again() -> None:
    async with Cluster(policy=SOON) as cluster:
        follower = await cluster.follower()
        leader = await cluster.leader()
        # The follower's command reaches the leader, but nothing comes back any more.
        follower.transport.lose = lambda message: True
        pending = asyncio.ensure_future(follower.runtime.submit(b"mine", timeout=60))
        await until(lambda: b"mine" in leader.machine.commands)
        for _ in range(10):
            await write(leader, 20)
        follower.transport.lose = lambda message: False
        with pytest.raises(OutcomeUnknown):
            await pending
        assert (await settle(cluster)).count(b"mine") == 1


@pytest.mark.slow
async def test_a_majority_never_writes_snapshots_at_the_same_time() -> None:
    slow = asyncio.Event()
    async with Cluster(policy=SOON) as cluster:
        leader = await cluster.leader()
        at_it: dict[int, None] = {}

        def hold(node: Node) -> None:
            async def in_thread(function: Any, *args: Any) -> Any:
                if function.__name__ == "write":
                    at_it[node.id] = None
                    await slow.wait()
                return await at_once(function, *args)

            node.in_thread = in_thread

        for node in cluster.nodes.values():
            hold(node)
        for _ in range(5):
            await write(leader, 20)
        await asyncio.sleep(5 * ELECTION_TIMEOUT)
        await write(leader, 20)
        assert len(at_it) == 1
        slow.set()
        for _ in range(5):
            await write(leader, 20)
            await asyncio.sleep(5 * ELECTION_TIMEOUT)
        assert len(at_it) == 3


def test_a_loading_thread_gets_all_bytes_and_rests_whenever_it_has_been_busy(monkeypatch) -> None:
    rests, busy = [], [0.0]
    replace_sleep(monkeypatch, rests.append)
    monkeypatch.setattr(time, "thread_time", lambda: busy[0])
    chunks = [bytes(range(256)) * 1000, b"", b"end"]
    assert b"".join(with_rests(chunks)) == b"".join(chunks)
    assert rests == []
    for _ in with_rests(chunks):
        busy[0] += 0.003
    assert len(rests) == 9
