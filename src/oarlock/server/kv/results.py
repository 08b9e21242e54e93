"""Results of commands and reads. Key-value pairs are encoded as `mvccpb.KeyValue`, ready to be sent."""

from collections.abc import Sequence
from typing import Any

import msgspec


class PutResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a put."""

    revision: int
    """The store's revision after the put, which is the key's mod_revision."""
    prev_kv: bytes | None = None
    """The previous key-value pair, if it was requested and existed."""


class DeleteResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a deletion."""

    revision: int
    """The store's revision after the delete. Unchanged if there was nothing to delete."""
    deleted: int
    prev_kvs: Sequence[bytes] = ()
    """The deleted key-value pairs in key order, if they were requested."""


class LeaseResult(msgspec.Struct, frozen=True, gc=False):
    """The result of granting or renewing leases."""

    revision: int
    """The store's revision, which lease grants and renewals do not change."""
    time: int
    """The command's time on the cluster clock, in milliseconds."""
    ttls: Sequence[int]
    """Seconds until each lease expires; 0 if it does not exist."""


class CompactResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a compaction. Each member removes the old history in the background."""

    revision: int
    """The store's revision, which compaction does not change."""


class AlarmResult(msgspec.Struct, frozen=True, gc=False):
    """The result of listing, raising or clearing alarms."""

    alarms: Sequence[tuple[int, int]]
    """Kind (`AlarmType`) and member ID of each alarm."""


class AuthResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a change of users, roles or tokens."""

    revision: int
    """The store's revision, which auth commands do not change."""


class HistoryHash(msgspec.Struct, frozen=True, gc=False):
    """The hash of one member's data: equal on members with the same `revision` and `compact_revision`."""

    hash: int
    revision: int
    """The store's revision when hashing began, regardless of the requested revision."""
    compact_revision: int


class HashReport(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A member's report about the hash of its data, sent through the log for the corruption check."""

    hash: int
    revision: int
    compact_revision: int
    member: int = 0  # compat-data: 0.1, whose reports name nobody
    """The reporting member."""
    held: HistoryHash | None = None
    """If set, this field supersedes the report's first three fields."""
    asks: bool = False
    """Whether all members are asked to report their hashes."""

    @classmethod
    def of_leader(cls, held: HistoryHash, member: int) -> HashReport:
        """The leader's report, against which all members compare their own hash."""
        return cls(held.hash, held.revision, held.compact_revision, member)

    @classmethod
    def of_member(cls, held: HistoryHash, member: int, *, asks: bool = False) -> HashReport:
        """Build a member's hash report."""
        return cls(0, 0, 0, member, held, asks)


class LazyKeyValues(msgspec.Struct, frozen=True, gc=False):
    """The key-value pairs of a large result, which are loaded only as they are sent."""

    revision: int
    """The revision that was read. A later compaction may remove the records before they are loaded."""
    entries: bytes
    """The concatenated index entries of the key-value pairs."""
    size: int
    """The encoded size of the key-value pairs in a response."""

    def __len__(self) -> int:
        return self.size


class RangeResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a range request."""

    revision: int
    """The store's current revision, regardless of the requested revision."""
    kvs: Sequence[bytes]
    more: bool
    """Whether the limit truncated the result."""
    count: int
    """Keys in the range, regardless of limit and filters."""
    unread: LazyKeyValues | None = None
    """The key-value pairs that follow `kvs`. Only set for reads with a `ReadBudget`."""


class TxnResult(msgspec.Struct, frozen=True):
    """The result of a transaction."""

    revision: int
    """The store's revision after the transaction. Unchanged if nothing was written."""
    succeeded: bool
    """Whether all compares succeeded."""
    results: Sequence[Any]
    """One result for each operation of the chosen branch: of a put, a deletion, a range or a transaction."""


def response_bytes(result: Any) -> int:
    """Total size of the key-value pairs in the result of one command."""
    kind = type(result)
    if kind is PutResult:
        return len(result.prev_kv or b"")
    if kind is TxnResult:
        size = 0
        for each in result.results:
            size += response_bytes(each)
        return size
    if kind is RangeResult:
        return sum(map(len, result.kvs))
    return sum(map(len, result.prev_kvs)) if kind is DeleteResult else 0
