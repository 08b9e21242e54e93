"""Watchers on the hub of a real store: each hears its part of history exactly once, whatever happens."""

import asyncio
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.api.watching import watcher_group
from oarlock.server.api.watching.events import Batch
from oarlock.server.api.watching.hub import WatchHub
from oarlock.server.api.watching.internal_watch import Subscription
from oarlock.server.api.watching.watcher_group import Watcher, WatchFilter
from oarlock.server.kv import DELETE_RANGE, PUT, Compacted, Store
from oarlock.server.kv.scan import NO_END
from tests.polling import PATIENCE

KEYS = [b"a", b"a\0", b"ab", b"abc", b"b", b"ba", b"c", b"\xff\xff", b"k" * 200, b"k" * 600]
ENDS = [b"", b"", b"b", b"ac", b"ab\0", b"abcd", b"c", b"l", NO_END]


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    opened = Store.open(tmp_path)
    yield opened
    opened.close()


def apply(store: Store, *requests: rpc_pb2.PutRequest | rpc_pb2.DeleteRangeRequest) -> None:
    """Apply the requests as one batch."""
    index = store.applied_index
    commands = [
        Command(
            index + number,
            1,
            (PUT if isinstance(request, rpc_pb2.PutRequest) else DELETE_RANGE) + request.SerializeToString(),
        )
        for number, request in enumerate(requests, 1)
    ]
    store.apply(commands, index + len(commands))


def put(key: bytes, value: bytes = b"") -> rpc_pb2.PutRequest:
    return rpc_pb2.PutRequest(key=key, value=value)


class Client:
    """An outlet that accepts a limited number of batches until `read` allows more."""

    def __init__(self, hub: WatchHub | None = None) -> None:
        self.hub = hub
        self.progress: list[tuple[int, dict[Listener, int]]] = []
        self.room = 0
        self.watchers: list[Listener] = []
        self._opened = asyncio.Event()

    @property
    def writable(self) -> bool:
        return self.room > 0

    async def drain(self) -> None:
        while not self.writable:
            self._opened.clear()
            await self._opened.wait()

    def read(self, batches: int) -> None:
        self.room = batches
        self._opened.set()

    def caught_up(self) -> None:
        """Reported progress must hold for all watches of the client."""
        if self.hub is not None and not self.hub.has_unsynced(self):
            heard = {watcher: len(watcher.heard) for watcher in self.watchers}
            self.progress.append((self.hub.revision, heard))

    def broken(self, error: Exception) -> None:
        raise error


class Listener(Watcher):
    """Records the events that it is told."""

    def __init__(self, interest: WatchFilter, revision: int, client: Client) -> None:
        super().__init__(interest, revision, client)
        self.client = client
        self.start = revision
        self.heard: list[kv_pb2.Event] = []
        self.told = 0
        client.watchers.append(self)

    def notify(self, batch: Batch) -> None:
        assert self.client.room > 0, "told although the outlet accepts no more"
        assert self.told < batch.changes[0].revision, "a revision was split"
        assert batch.changes[-1].revision <= batch.revision
        self.told = batch.revision
        self.client.room -= 1
        self.heard += rpc_pb2.WatchResponse.FromString(batch.events()).events


def history(store: Store) -> list[kv_pb2.Event]:
    """All events that ever happened, derived from the table alone, without the hub's code."""
    events, live = [], dict[bytes, kv_pb2.KeyValue]()
    for _, record in store.history(1, store.revision, 10**9, 10**9)[0]:
        pair = kv_pb2.KeyValue.FromString(record)
        event = kv_pb2.Event(kv=pair, type=kv_pb2.Event.PUT if pair.version else kv_pb2.Event.DELETE)
        if pair.key in live:
            event.prev_kv.CopyFrom(live.pop(pair.key))
        if pair.version:
            live[pair.key] = pair
        events.append(event)
    return events


def expected(events: list[kv_pb2.Event], watcher: Listener) -> list[kv_pb2.Event]:
    key, end, previous, puts, deletes = watcher.interest
    found = []
    for event in events:
        at = event.kv.key
        inside = at == key if not end else at >= key and (end == NO_END or at < end)
        wanted = deletes if event.type == kv_pb2.Event.DELETE else puts
        if inside and wanted and event.kv.mod_revision >= watcher.start:
            copy = kv_pb2.Event.FromString(event.SerializeToString())
            if not previous:
                copy.ClearField("prev_kv")
            found.append(copy)
    return found


def an_interest(chance: random.Random) -> WatchFilter:
    return WatchFilter(
        chance.choice(KEYS),
        chance.choice(ENDS),
        previous=chance.random() < 0.3,
        puts=chance.random() < 0.9,
        deletes=chance.random() < 0.9,
    )


def a_batch(chance: random.Random) -> list[Any]:
    return [
        put(chance.choice(KEYS), chance.randbytes(4))
        if chance.random() < 0.7
        else rpc_pb2.DeleteRangeRequest(key=chance.choice(KEYS), range_end=chance.choice(ENDS))
        for _ in range(chance.randrange(1, 6))
    ]


@pytest.mark.sampled(20)
@pytest.mark.slow
@pytest.mark.parametrize("large", [2, 20_000])
@pytest.mark.parametrize("seed", range(20))
async def test_each_watcher_hears_its_part_of_history_once_and_in_order(
    store: Store, seed: int, large: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Watchers come and go, start in the past and in the future, and their clients read irregularly."""
    for module in ("hub", "unsynced_watchers"):
        monkeypatch.setattr(f"oarlock.server.api.watching.{module}.PIECE_COUNT", min(large, 5))
        monkeypatch.setattr(f"oarlock.server.api.watching.{module}.LARGE_COUNT", large)
    monkeypatch.setattr("oarlock.server.api.watching.watcher_group.BATCH_BYTES", 100)
    chance = random.Random(seed)
    hub = WatchHub(store)
    clients = [Client(hub) for _ in range(4)]
    gone: list[Listener] = []
    for _ in range(300):
        client = chance.choice(clients)
        action = chance.random()
        if action < 0.4:
            apply(store, *a_batch(chance))
        elif action < 0.5:
            start = max(store.revision + chance.randrange(-40, 10), 1)
            interest = an_interest(chance)
            if client is clients[0]:
                interest = interest._replace(range_end=b"")  # a single key is found in the index
            hub.add(Listener(interest, start, client))
        elif action < 0.55 and client.watchers:
            watcher = client.watchers.pop(chance.randrange(len(client.watchers)))
            hub.remove(watcher)
            gone.append(watcher)
        elif action < 0.8:
            client.read(chance.randrange(20))
        else:
            await asyncio.sleep(0)
    for client in clients:
        client.read(10**9)
        await until_caught_up(hub, client)
    events = history(store)
    for client in clients:
        for watcher in client.watchers:
            assert watcher.heard == expected(events, watcher)
        for revision, heard in client.progress:
            for watcher, count in heard.items():
                due = [event for event in expected(events, watcher) if event.kv.mod_revision <= revision]
                assert watcher.heard[:count] == due
    assert any(client.progress for client in clients)
    for watcher in gone:
        assert watcher.heard == expected(events, watcher)[: len(watcher.heard)]
    for watcher in [watcher for client in clients for watcher in client.watchers]:
        hub.remove(watcher)
    assert store.observer is None


async def test_a_change_is_told_once_even_if_stems_of_several_lengths_match(store: Store) -> None:
    hub, client = WatchHub(store), Client()
    client.read(10**9)
    watchers = [
        Listener(WatchFilter(key, end), 2, client) for key, end in [(b"ab", b"ab\0"), (b"abc", b"abcd")]
    ]
    for watcher in watchers:
        hub.add(watcher)
    apply(store, put(b"ab"), put(b"abc"), put(b"abd"))
    assert not hub.has_unsynced(client)
    assert [[event.kv.key for event in watcher.heard] for watcher in watchers] == [[b"ab"], [b"abc"]]


async def test_large_previous_pairs_are_split_over_several_responses(store: Store) -> None:
    """A thousand deletions are small, but the pairs that they deleted may be large."""
    hub, client = WatchHub(store), Client()
    for number in range(10):
        apply(store, put(b"%d" % number, bytes(600_000)))
    apply(store, *[rpc_pb2.DeleteRangeRequest(key=b"%d" % number) for number in range(10)])
    watcher = Listener(WatchFilter(b"0", b"a", previous=True), 12, client)
    hub.add(watcher)
    for batches in range(1, 6):
        client.read(1)
        while client.room:  # noqa: ASYNC110
            await asyncio.sleep(0)
        assert len(watcher.heard) == 2 * batches
    assert watcher.heard == expected(history(store), watcher)


MANY = 25_000
DELETE_ALL = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")


def put_many(store: Store) -> int:
    """Put many keys, and return the next revision."""
    store.inline_keys_max = 4 * MANY
    apply(store, *(put(b"key %d" % number) for number in range(MANY)))
    return store.revision + 1


async def until_caught_up(hub: WatchHub, client: Client) -> None:
    async with asyncio.timeout(PATIENCE):
        while hub.has_unsynced(client):  # noqa: ASYNC110
            await asyncio.sleep(0)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("synced", [True, False])
async def test_a_large_revision_is_prepared_in_steps_and_sent_whole(
    store: Store, synced: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub, client, parsed, parse = WatchHub(store), Client(), [0], watcher_group.parse
    client.read(10**9)
    watcher = Listener(WatchFilter(b"k", b"l"), put_many(store), client)
    if synced:
        hub.add(watcher)
    apply(store, DELETE_ALL, put(b"k"))
    if not synced:
        hub.add(watcher)

    def count(record: bytes) -> tuple[bytes, bool]:
        parsed[-1] += 1
        return parse(record)

    monkeypatch.setattr(watcher_group, "parse", count)
    async with asyncio.timeout(PATIENCE):
        while hub.has_unsynced(client):
            await asyncio.sleep(0)
            parsed.append(0)
    assert (len(watcher.heard), sum(parsed)) == (MANY + 1, MANY + 1)
    assert max(parsed) < MANY / 10


@pytest.mark.slow
async def test_a_compaction_during_a_large_revision_cancels_only_unsynced_watchers(store: Store) -> None:
    hub, client, revision = WatchHub(store), Client(), put_many(store)
    client.read(10**9)
    hub.add(watcher := Listener(WatchFilter(b"k", b"l"), revision, client))
    apply(store, DELETE_ALL, put(b"k"))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    with Subscription(hub, WatchFilter(b"k", b"m"), revision) as late:
        store.compact_revision = store.revision
        with pytest.raises(Compacted):
            await anext(late)
    await until_caught_up(hub, client)
    assert len(watcher.heard) == MANY + 1


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("one_revision", [True, False])
async def test_a_compaction_during_a_delivery_in_steps_ends_a_watch_of_previous_pairs(
    store: Store, one_revision: bool
) -> None:
    hub, revision = WatchHub(store), put_many(store)
    with Subscription(hub, WatchFilter(b"key 24999", previous=True), revision) as changes:
        if one_revision:
            apply(store, DELETE_ALL)
        else:
            put_many(store)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        store.compact_revision = store.revision
        with pytest.raises(Compacted):
            await asyncio.wait_for(anext(changes), PATIENCE)


@pytest.mark.slow
async def test_a_large_revision_from_history_has_all_previous_pairs_or_none(store: Store) -> None:
    hub, client, revision = WatchHub(store), Client(), put_many(store)
    client.read(10**9)
    apply(store, DELETE_ALL)
    hub.add(watcher := Listener(WatchFilter(b"k", b"l", previous=True), revision, client))
    await asyncio.sleep(0)
    store.compact_revision = revision
    await until_caught_up(hub, client)
    assert [each.HasField("prev_kv") for each in watcher.heard].count(False) == MANY


@pytest.mark.slow
async def test_a_large_revision_that_is_compacted_while_it_is_read_is_not_sent(store: Store) -> None:
    hub, revision = WatchHub(store), put_many(store)
    apply(store, DELETE_ALL, put(b"k"))
    with Subscription(hub, WatchFilter(b"k", b"l"), revision) as changes:
        await asyncio.sleep(0)
        store.compact_revision = store.revision
        with pytest.raises(Compacted):
            await anext(changes)


@pytest.mark.slow
async def test_a_watcher_gets_the_error_if_a_large_revision_cannot_be_prepared(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("no such page")

    hub, revision = WatchHub(store), put_many(store)
    monkeypatch.setattr(store, "before", fail)
    with Subscription(hub, WatchFilter(b"k", b"l", previous=True), revision) as changes:
        apply(store, DELETE_ALL)
        with pytest.raises(OSError, match="page"):
            await asyncio.wait_for(anext(changes), PATIENCE)


@pytest.mark.slow
async def test_a_snapshot_during_a_large_revision_loses_no_event(store: Store) -> None:
    hub, client = WatchHub(store), Client()
    client.hub = hub
    client.read(10**9)
    hub.add(watcher := Listener(WatchFilter(b"k", b"l"), put_many(store), client))
    apply(store, DELETE_ALL)
    assert hub.has_unsynced(client)
    await asyncio.sleep(0)
    hub.replaced()
    apply(store, put(b"k"))
    await until_caught_up(hub, client)
    assert client.progress[-1] == (store.revision, {watcher: MANY + 1})


async def test_followers_are_told_about_changes_that_came_with_a_snapshot(
    store: Store, tmp_path: Path
) -> None:
    """The member was cut off, and received another member's state instead of the log."""
    leader = Store.open(tmp_path / "leader")
    hub, client = WatchHub(store), Client()
    client.read(10**9)
    watchers = [
        Listener(WatchFilter(key), revision, client) for key, revision in [(b"a", 2), (b"b", 2), (b"a", 9)]
    ]
    for watcher in watchers:
        hub.add(watcher)
    for number in range(3):
        for each in (store, leader):
            apply(each, put(b"a", b"%d" % number))
    apply(leader, put(b"b"), put(b"a", b"while it was away"), put(b"a"))
    capture = leader.capture()
    store.install(store.prepare(capture.chunks()), leader.applied_index)
    capture.close()
    for each in (store, leader):
        apply(each, put(b"a", b"later"), put(b"a", b"at last"))
    await until_caught_up(hub, client)
    events = history(leader)
    leader.close()
    for watcher in watchers:
        assert watcher.heard == expected(events, watcher)
    assert [len(watcher.heard) for watcher in watchers] == [7, 1, 1]


async def test_a_snapshot_without_new_revisions_leaves_followers_alone(store: Store, tmp_path: Path) -> None:
    """Some commands, such as lease renewals, create no revision. Such a follower must not be treated as
    behind."""
    leader = Store.open(tmp_path / "leader")
    hub, client = WatchHub(store), Client()
    client.read(10**9)
    hub.add(watcher := Listener(WatchFilter(b"a"), 2, client))
    for each in (store, leader):
        apply(each, put(b"a"))
    apply(leader, rpc_pb2.DeleteRangeRequest(key=b"nothing"))
    capture = leader.capture()
    store.install(store.prepare(capture.chunks()), leader.applied_index)
    capture.close()
    leader.close()
    assert not hub.has_unsynced(client)
    apply(store, put(b"a", b"later"))
    assert hub.is_synced(watcher)
    assert watcher.heard == expected(history(store), watcher)


async def test_a_subscription_tells_when_a_key_is_gone(store: Store) -> None:
    hub = WatchHub(store)
    apply(store, put(b"lock"))
    with Subscription(hub, WatchFilter(b"lock", puts=False)) as changes:
        apply(store, put(b"lock", b"again"), put(b"other"))
        apply(store, rpc_pb2.DeleteRangeRequest(key=b"lock"))
        change = await anext(changes)
    assert (change.key, change.deleted, change.revision) == (b"lock", True, 5)


async def test_a_subscription_starts_at_its_revision(store: Store) -> None:
    hub = WatchHub(store)
    apply(store, *[put(b"e/%d" % number) for number in range(5)])
    with Subscription(hub, WatchFilter(b"e/", b"e0"), revision=4) as changes:
        apply(store, put(b"e/5"))
        assert [(await anext(changes)).key for _ in range(4)] == [b"e/2", b"e/3", b"e/4", b"e/5"]


async def test_a_subscription_to_compacted_history_raises(store: Store) -> None:
    apply(store, *[put(b"k") for _ in range(5)])
    store.compact_revision = 4
    with Subscription(WatchHub(store), WatchFilter(b"k"), revision=3) as changes, pytest.raises(Compacted):
        await anext(changes)


async def test_a_subscriber_gets_the_error_if_history_cannot_be_read(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("no such page")

    apply(store, put(b"k"))
    monkeypatch.setattr(store, "history_of", fail)
    with (
        Subscription(WatchHub(store), WatchFilter(b"k"), revision=1) as changes,
        pytest.raises(OSError, match="page"),
    ):
        await anext(changes)


async def test_a_slow_subscriber_holds_a_bounded_number_of_changes(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.server.api.watching.internal_watch.QUEUE_MAX", 10)
    hub = WatchHub(store)
    with Subscription(hub, WatchFilter(b"k")) as changes:
        for number in range(100):
            apply(store, put(b"k", b"%d" % number))
            await asyncio.sleep(0)
        assert len(changes._queue) == 10
        assert [(await anext(changes)).revision for _ in range(100)] == list(range(2, 102))
