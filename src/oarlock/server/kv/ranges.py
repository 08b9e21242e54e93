"""Serves range requests: filters, order, limit and count, as defined by etcd.

`count` is the number of keys in the range, before filters and limit. Keys are counted in the index, without
reading their records, and only once per paginated list (`oarlock.server.kv.list_counts`). If a request asks
for key order and has no filters, only the records that it returns are read.
With filters or another sort order, all records of the range are read, filtered and sorted
before the limit applies.
"""

from collections.abc import Callable, Iterable
from typing import Any

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv.errors import InvalidSortOption, KeyNotProvided
from oarlock.server.kv.read_budget import ReadBudget
from oarlock.server.kv.results import RangeResult
from oarlock.server.kv.scan import Index, TooManyKeys

_decode = kv_pb2.KeyValue.FromString
_Request = rpc_pb2.RangeRequest

_TARGETS: dict[int, Callable[[kv_pb2.KeyValue], Any]] = {
    _Request.KEY: lambda pair: pair.key,
    _Request.VERSION: lambda pair: pair.version,
    _Request.CREATE: lambda pair: pair.create_revision,
    _Request.MOD: lambda pair: pair.mod_revision,
    _Request.VALUE: lambda pair: pair.value,
}
_KEY, _DESCEND = _Request.KEY, _Request.DESCEND  # cached: protobuf's attribute lookup is slow
_ORDERS = frozenset(_Request.SortOrder.values())
_SMALL_BYTES = 512
"""For records smaller than this, the value takes less memory than the overhead of the decoded message."""


def check_range(request: rpc_pb2.RangeRequest) -> None:
    """Validate a range request without looking at the store. Raises `KeyNotProvided`, `InvalidSortOption`."""
    if not request.key:
        raise KeyNotProvided
    if request.sort_order not in _ORDERS or request.sort_target not in _TARGETS:
        # As in etcd's later releases; an unknown target crashes 3.5.1.
        raise InvalidSortOption


def read(
    index: Index,
    request: rpc_pb2.RangeRequest,
    revision: int,
    at_most: int = 0,
    bytes_max: int = 0,
    response_max: int = 0,
    budget: ReadBudget | None = None,
) -> RangeResult:
    """Serve `request` from `index`.

    Args:
        revision: the store's current revision. The caller has checked the requested revision against it.
        at_most: maximum number of keys to visit; 0: no limit.
        bytes_max: maximum size of the records that are read; 0: no limit.
        response_max: maximum size of the records that are returned in memory; 0: no limit.
        budget: allows key-value pairs to be loaded lazily, unless the request is keys-only or sorts by value.
            If the request has a limit, a result that exceeds the budget is truncated.

    Raises:
        KvError: KeyNotProvided, InvalidSortOption.
        TooManyKeys: a maximum was exceeded.
    """
    key = request.key
    if key and request.ByteSize() == len(key) + 2 and budget is None:  # most reads have only a key
        found = index.current(key)
        kvs = [] if found is None else index.records((found,), bytes_max or response_max)
        return RangeResult(revision, kvs, False, len(kvs))
    check_range(request)
    at = request.revision if 0 < request.revision < revision else 0
    range_end, limit = request.range_end, request.limit
    if request.count_only:
        return RangeResult(revision, (), False, index.count(key, range_end, at, at_most))
    filtered = bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )
    ordered = request.sort_target != _KEY or request.sort_order == _DESCEND
    # One more than the limit: if only a sort target is given, etcd sorts just these.
    first = limit + 1 if limit > 0 and not filtered and not (ordered and request.sort_order) else 0
    live = index.live(key, range_end, at, at_most, first)
    count = len(live)
    if first and count == first:
        count = _count_from(index, key, range_end, at or revision, at_most)
    if request.keys_only and not filtered and not ordered:
        kvs = _without_values(index, live[:limit] if first else live, bytes_max, response_max)
        return RangeResult(revision, kvs, len(kvs) < count, count)
    entries = [entry for _, entry in live]
    if budget is not None and not request.keys_only and request.sort_target != _Request.VALUE:
        if filtered or ordered:
            pairs = _decode_kept(request, map(index.record, entries), filtered, response_max, bare=True)
            _sort(request, pairs)
            entries = [entry for pair in pairs for entry in index.find(pair.key, b"", at)]
        wanted = entries[:limit] if limit > 0 else entries
        kvs, unread, taken = budget.take(index, wanted, at or revision)
        if taken < len(wanted) and (limit <= 0 or not taken):
            raise TooManyKeys
        return RangeResult(revision, kvs, taken < len(entries), count, unread)
    if filtered or ordered:
        # The range may cover the whole store, so only the matching records stay in memory.
        records = index.records(entries, bytes_max) if bytes_max else map(index.record, entries)
        bare = request.keys_only and request.sort_target != _Request.VALUE
        pairs = _decode_kept(request, records, filtered, response_max, bare=bare)
        if ordered:
            _sort(request, pairs)
        if request.keys_only:
            for pair in pairs:
                pair.value = b""
        kvs = [pair.SerializeToString() for pair in pairs]
    else:
        kvs = index.records(entries, bytes_max or response_max)
    more = 0 < limit < len(kvs)
    return RangeResult(revision, kvs[:limit] if more else kvs, more, count)


def _count_from(index: Index, key: bytes, range_end: bytes, revision: int, at_most: int) -> int:
    """Count the keys from a page's start to the end of the range, using an earlier page's count if cached."""
    counts = index.counts
    if counts is not None and (earlier := counts.before(key, range_end, revision)):
        start, count = earlier
        count -= index.count(start, key, revision, at_most)
    else:
        count = index.count(key, range_end, revision, at_most)
    if counts is not None:
        counts.add(key, range_end, revision, count)
    return count


def _without_values(
    index: Index, live: Iterable[tuple[bytes, bytes]], bytes_max: int, response_max: int
) -> list[bytes]:
    """Encode key-value pairs without their values. Raises `TooManyKeys` as `read` does.

    The index is not enough: in a store imported from etcd, it does not mark keys whose lease was revoked.
    """
    kvs: list[bytes] = []
    read_bytes = response_bytes = 0
    for _, entry in live:
        pair = _decode(record := index.record(entry))
        pair.value = b""
        encoded = pair.SerializeToString()
        read_bytes += len(record)
        response_bytes += len(encoded)
        if 0 < bytes_max < read_bytes or 0 < response_max < response_bytes:
            raise TooManyKeys
        kvs.append(encoded)
    return kvs


def _decode_kept(
    request: rpc_pb2.RangeRequest, records: Iterable[bytes], filtered: bool, bytes_max: int, *, bare: bool
) -> list[kv_pb2.KeyValue]:
    """Decode the key-value pairs that pass the filters, without their values if `bare`.

    The result may exceed the request's limit, because it is only trimmed when its size reaches `bytes_max`.
    """
    pairs, size = [], 0
    for record in records:
        pair = _decode(record)
        if filtered and not _passes(request, pair):
            continue
        if bare:
            pair.value = b""
            if len(record) > _SMALL_BYTES:  # clearing a field does not free its memory
                pair = _decode(pair.SerializeToString())
        pairs.append(pair)
        if bytes_max:
            size += pair.ByteSize()
            if size > bytes_max:
                if request.limit > 0:
                    _sort(request, pairs)
                    del pairs[request.limit + 1 :]
                    size = sum(pair.ByteSize() for pair in pairs)
                if size > bytes_max // 2:  # otherwise each further record might trigger another sort
                    raise TooManyKeys
    return pairs


def _passes(request: rpc_pb2.RangeRequest, pair: kv_pb2.KeyValue) -> bool:
    """Whether `pair` passes all revision filters of the request. A filter value of 0 is ignored."""
    return not (
        (request.max_mod_revision and pair.mod_revision > request.max_mod_revision)
        or (request.min_mod_revision and pair.mod_revision < request.min_mod_revision)
        or (request.max_create_revision and pair.create_revision > request.max_create_revision)
        or (request.min_create_revision and pair.create_revision < request.min_create_revision)
    )


def _sort(request: rpc_pb2.RangeRequest, pairs: list[kv_pb2.KeyValue]) -> None:
    """Sort by the request's sort target.

    Without a sort order, the order is ascending. Ties keep key order.
    """
    pairs.sort(key=_TARGETS[request.sort_target], reverse=request.sort_order == _Request.DESCEND)
