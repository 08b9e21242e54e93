"""The results of the client's calls, as immutable values."""

from typing import Any

import msgspec

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2


class Header(msgspec.Struct, frozen=True, gc=False):
    """A response header: the responding member, and its revision and term at the time."""

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int


class KeyValue(msgspec.Struct, frozen=True, gc=False):
    """A key with its value, revisions, version and lease."""

    key: bytes
    value: bytes
    create_revision: int
    """Revision of the put that created the key, or recreated it after a deletion."""
    mod_revision: int
    """Revision of the latest put."""
    version: int
    """Number of puts since the key was created; 1 for the first."""
    lease: int = 0
    """ID of the attached lease; 0 for none."""


class PutResponse(msgspec.Struct, frozen=True):
    header: Header
    prev_kv: KeyValue | None = None


class GetResponse(msgspec.Struct, frozen=True):
    header: Header
    kvs: list[KeyValue]
    more: bool
    """Whether the result was truncated by the limit."""
    count: int
    """Number of keys in the range, regardless of the limit."""


class DeleteResponse(msgspec.Struct, frozen=True):
    header: Header
    deleted: int
    prev_kvs: list[KeyValue]


class CompactResponse(msgspec.Struct, frozen=True):
    header: Header


class TxnResponse(msgspec.Struct, frozen=True):
    header: Header
    succeeded: bool
    """Whether all comparisons held."""
    responses: list[Any]
    """The result of each executed operation, in order: `GetResponse`,
    `PutResponse`, `DeleteResponse` or `TxnResponse`."""


class LeaseGrantResponse(msgspec.Struct, frozen=True):
    header: Header
    id: int
    ttl: int
    """TTL in seconds. The server may grant a longer TTL than requested."""


class LeaseTimeToLiveResponse(msgspec.Struct, frozen=True):
    header: Header
    id: int
    ttl: int
    """Remaining TTL in seconds; -1 if the lease does not exist or has expired."""
    granted_ttl: int
    keys: list[bytes]


class Permission(msgspec.Struct, frozen=True):
    """The permission of a role to read or write a key, or a range of keys.

    The range begins with `key` and ends before `range_end`. If `range_end` is empty, the permission
    is only for `key`. If `range_end` is a zero byte, the range has no end.
    """

    access: str
    """READ, WRITE or READWRITE."""
    key: bytes
    range_end: bytes


class AuthStatusResponse(msgspec.Struct, frozen=True):
    header: Header
    enabled: bool
    auth_revision: int
    """The auth revision, which increases with every change to users or roles."""


class Member(msgspec.Struct, frozen=True):
    id: int
    name: str
    peer_urls: list[str]
    client_urls: list[str]
    is_learner: bool


class MemberListResponse(msgspec.Struct, frozen=True):
    header: Header
    members: list[Member]


class MemberAddResponse(msgspec.Struct, frozen=True):
    header: Header
    member: Member
    """The new member, which has an ID but no name until it is started."""
    members: list[Member]
    """All members, including the new one."""


class MoveLeaderResponse(msgspec.Struct, frozen=True):
    old_leader: int
    """ID of the member that transferred leadership."""


class StatusResponse(msgspec.Struct, frozen=True):
    """The status of a member, as reported by that member."""

    header: Header
    version: str
    db_size: int
    """Size of the store's file in bytes."""
    leader: int
    """ID of the leader; 0 if the member knows of no leader."""
    raft_index: int
    raft_applied_index: int
    raft_term: int
    is_learner: bool
    errors: list[str]
    db_size_in_use: int = 0
    """Bytes in use; the rest of the file is free."""
    db_size_quota: int = 0
    """Storage quota in bytes; 0 if the server does not report it (etcd before 3.6)."""


class AlarmResponse(msgspec.Struct, frozen=True):
    header: Header
    alarms: list[tuple[int, str]]
    """Member ID and kind of each alarm: NOSPACE or CORRUPT."""


class HashResponse(msgspec.Struct, frozen=True):
    header: Header
    hash: int
    compact_revision: int
    hash_revision: int = 0
    """The last revision that the hash covers; 0 if the server does not report it (etcd before 3.6)."""


def header(message: rpc_pb2.ResponseHeader) -> Header:
    return Header(message.cluster_id, message.member_id, message.revision, message.raft_term)


def pair(message: kv_pb2.KeyValue) -> KeyValue:
    return KeyValue(
        message.key,
        message.value,
        message.create_revision,
        message.mod_revision,
        message.version,
        message.lease,
    )


def member(message: rpc_pb2.Member) -> Member:
    return Member(
        message.ID, message.name, list(message.peerURLs), list(message.clientURLs), message.isLearner
    )


def member_list(message: Any) -> MemberListResponse:
    """Convert any response of the Cluster service."""
    return MemberListResponse(header(message.header), list(map(member, message.members)))


def put_done(message: rpc_pb2.PutResponse) -> PutResponse:
    previous = pair(message.prev_kv) if message.HasField("prev_kv") else None
    return PutResponse(header(message.header), previous)


def range_done(message: rpc_pb2.RangeResponse) -> GetResponse:
    return GetResponse(header(message.header), list(map(pair, message.kvs)), message.more, message.count)


def deleted(message: rpc_pb2.DeleteRangeResponse) -> DeleteResponse:
    return DeleteResponse(header(message.header), message.deleted, list(map(pair, message.prev_kvs)))


def txn_done(message: rpc_pb2.TxnResponse) -> TxnResponse:
    responses = list(map(_operation_done, message.responses))
    return TxnResponse(header(message.header), message.succeeded, responses)


def _operation_done(message: rpc_pb2.ResponseOp) -> Any:
    match message.WhichOneof("response"):
        case "response_range":
            return range_done(message.response_range)
        case "response_put":
            return put_done(message.response_put)
        case "response_delete_range":
            return deleted(message.response_delete_range)
        case _:
            return txn_done(message.response_txn)
