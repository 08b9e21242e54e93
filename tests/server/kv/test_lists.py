"""Paginated lists, counts and keys-only ranges: their results, and the number of keys that they visit."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import TXN, Compacted, Store, TooManyKeys, list_counts
from oarlock.server.kv.scan import COUNT_SPEEDUP, Index
from tests.server.kv.conftest import Feeder, pairs, put_command
from tests.server.kv.test_properties import Model

PAGE = 20
Range = rpc_pb2.RangeRequest


@pytest.fixture
def visits(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of keys that each scan of the index has visited."""
    seen: list[int] = []
    spend = Index.spend

    def counting(index: Index, keys: int) -> None:
        seen.append(keys)
        spend(index, keys)

    monkeypatch.setattr(Index, "spend", counting)
    return seen


def fill(kv: Feeder, keys: int) -> None:
    kv.apply(*[put_command(b"k%05d" % number, b"value") for number in range(keys)])


def list_pages(kv: Feeder, keys: int, step: int = PAGE, in_thread: bool = False) -> Iterator[None]:
    """List the keys of `fill`, advancing by `step` keys. Check each page, and yield after it."""
    read = kv.store.range_in_thread if in_thread else kv.store.range
    revision = 0
    for first in range(0, keys, step):
        start = b"k%05d\0" % (first - 1) if first else b"k"
        page = read(Range(key=start, range_end=b"l", limit=PAGE, revision=revision))
        revision = revision or page.revision
        expected = [b"k%05d" % number for number in range(first, min(first + PAGE, keys))]
        assert [pair.key for pair in pairs(page)] == expected
        assert (page.count, page.more) == (keys - first, first + PAGE < keys)
        yield


@pytest.mark.slow
@pytest.mark.parametrize("keys", [200, 2000])
@pytest.mark.parametrize("in_thread", [False, True])
@pytest.mark.parametrize("step", [PAGE, 3 * PAGE, PAGE - 5], ids=["all pages", "every third", "overlapping"])
def test_a_list_visits_each_key_a_few_times_while_keys_change(
    kv: Feeder, visits: list[int], keys: int, step: int, in_thread: bool
) -> None:
    fill(kv, keys)
    random = Random(1)
    for _ in list_pages(kv, keys, step, in_thread):
        kv.put(b"k%05d+" % random.randrange(keys))
        kv.put(b"k%05d" % random.randrange(keys))
        kv.delete(b"k%05d" % random.randrange(keys))
    assert keys < sum(visits) < 4 * keys


def test_concurrent_lists_at_one_revision_do_not_slow_each_other(kv: Feeder, visits: list[int]) -> None:
    fill(kv, 2000)
    ahead, behind = list_pages(kv, 2000), list_pages(kv, 2000)
    for _ in range(30):
        next(ahead)
    for _ in behind:
        next(ahead, None)
    assert sum(visits) < 2 * 4 * 2000


def test_later_pages_stay_within_the_limit_of_the_event_loop(kv: Feeder) -> None:
    fill(kv, 1000)
    first = Range(key=b"k", range_end=b"l", limit=PAGE)
    with pytest.raises(TooManyKeys):
        kv.store.range(first, 2 * PAGE)
    assert kv.store.range_in_thread(first).count == 1000
    assert kv.store.range(Range(key=b"k00020", range_end=b"l", limit=PAGE), 2 * PAGE).count == 980


def test_counting_is_limited_and_deleted_keys_count_towards_the_limit(kv: Feeder) -> None:
    fill(kv, 10 * COUNT_SPEEDUP)
    kv.delete(b"k00001", b"l")
    request = Range(key=b"k", range_end=b"l", count_only=True)
    assert kv.store.range(request, 10).count == 1
    with pytest.raises(TooManyKeys):
        kv.store.range(request, 9)


def test_a_cached_count_does_not_outlive_compaction_or_the_store(kv: Feeder, tmp_path: Path) -> None:
    fill(kv, 10)
    revision = kv.store.revision
    assert kv.range(b"k", b"l", limit=2).count == 10
    with closing(Store.open(tmp_path / "other")) as other:
        Feeder(other).apply(*[put_command(b"k%05d" % (number % 7)) for number in range(10)])
        with closing(other.capture()) as capture:
            kv.store.install(kv.store.prepare(capture.chunks()), other.applied_index)
    assert kv.range(b"k00002", b"l", limit=2, revision=revision).count == 5
    kv.compact(kv.put(b"x").revision)
    with pytest.raises(Compacted):
        kv.range(b"k00004", b"l", limit=2, revision=revision)


def test_counts_inside_a_transaction_are_not_cached(kv: Feeder) -> None:
    fill(kv, 10)
    request = rpc_pb2.TxnRequest()
    for key, start in ((b"k1", b"k"), (b"k2", b"k00002")):
        request.success.add(request_put=rpc_pb2.PutRequest(key=key))
        request.success.add(request_range=Range(key=start, range_end=b"l", limit=2))
    request.success.add(request_put=rpc_pb2.PutRequest(key=b"k3"))
    (result,) = kv.apply(TXN + request.SerializeToString())
    assert [page.count for page in result.results[1::2]] == [11, 10]
    assert kv.range(b"k00004", b"l", limit=2).count == 9


def test_the_cache_is_bounded() -> None:
    counts = list_counts.ListCounts()
    for revision in range(list_counts.PAGES_MAX + 1):
        counts.add(b"a", b"z", revision, 7)
    counts.add(b"a" * list_counts.KEY_BYTES_MAX, b"z", 1, 6)
    assert counts.before(b"b", b"z", 0) is None
    assert counts.before(b"b", b"z", 1) == (b"a", 7)


def test_keys_only_returns_every_field_but_the_value(kv: Feeder) -> None:
    fill(kv, 300)
    kv.grant(-5, 60)
    kv.put(b"k leased", bytes(20_000), lease=-5)
    kv.put(b"k" * 600, b"value")
    kv.put(b"k" * 200, b"value")
    expected = pairs(kv.range(b"k", b"l"))
    for pair in expected:
        pair.value = b""
    assert kv.range(b"k", b"l", keys_only=True).kvs == [pair.SerializeToString() for pair in expected]
    with pytest.raises(TooManyKeys):
        kv.store.range(Range(key=b"k", range_end=b"l", keys_only=True), bytes_max=20_000)


def test_a_key_counts_whatever_its_version(kv: Feeder) -> None:
    kv.apply(*[put_command(b"k")] * 256)
    assert kv.range(b"k", b"l", count_only=True).count == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_random_pages_agree_with_the_model(kv: Feeder, seed: int) -> None:
    random, model = Random(seed), Model()
    stems = [b"", b"a", *(b"k" * size for size in (477, 478, 479, 520))]
    keys = [stem + tail for stem in stems for tail in (b"\0", b"\0\0", b"1", b"k", b"k2", b"\xff")]
    for _ in range(100):
        key = random.choice(keys)
        if random.random() < 0.75:
            kv.put(key, b"value")
            model.put(key, b"value")
        else:
            kv.delete(key)
            model.delete(key, b"")
        if random.random() < 0.1:
            kv.compact(model.revision - 5)
            kv.store.remove_compacted(random.randrange(1, 20))
        end = random.choice([b"\0", b"\0", b"l", random.choice(keys)])
        revision = max(model.revision - random.randrange(5), 1)
        for start in sorted(random.sample(keys, 5)):
            expected = model.range(start, end, revision)
            limit, keys_only = random.randrange(4), random.random() < 0.5
            options = {"revision": revision, "limit": limit, "sort_order": random.choice(["NONE", "ASCEND"])}
            page = kv.range(start, end, keys_only=keys_only, **options)
            found = pairs(page)
            for pair in found if keys_only else ():
                assert not pair.value
                pair.value = b"value"
            assert found == expected[: limit or None]
            assert (page.count, page.more) == (len(expected), len(found) < len(expected))
            assert kv.range(start, end, count_only=True, **options).count == len(expected)
