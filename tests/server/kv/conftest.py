"""A store in a temporary directory, and a helper that applies commands to it."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv import (
    ALARM,
    COMPACT,
    DELETE_RANGE,
    LEASE_EXPIRE,
    LEASE_GRANT,
    LEASE_KEEP_ALIVE,
    LEASE_REVOKE,
    PUT,
    Expire,
    KeepAlive,
    RangeResult,
    Store,
)


class Feeder:
    """Takes the replica's part: applies commands to the store with consecutive indexes."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.log: list[Command] = []
        self.time = 0
        """The cluster's clock, in milliseconds."""

    def apply(self, *datas: bytes) -> list[Any]:
        first = self.store.applied_index + 1
        commands = [Command(first + number, 1, data, None, self.time) for number, data in enumerate(datas)]
        self.log += commands
        return self.store.apply(commands, first + len(datas) - 1)

    def put(self, key: bytes, value: bytes = b"", **options: Any) -> Any:
        return self.apply(put_command(key, value, **options))[0]

    def delete(self, key: bytes, range_end: bytes = b"", **options: Any) -> Any:
        request = rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end, **options)
        return self.apply(DELETE_RANGE + request.SerializeToString())[0]

    def compact(self, revision: int) -> Any:
        return self.apply(COMPACT + rpc_pb2.CompactionRequest(revision=revision).SerializeToString())[0]

    def alarm(self, action: str, member: int = 0, kind: str = "NONE") -> Any:
        request = rpc_pb2.AlarmRequest(action=action, memberID=member, alarm=kind)  # type: ignore[arg-type]
        return self.apply(ALARM + request.SerializeToString())[0]

    def grant(self, lease_id: int, ttl: int) -> Any:
        request = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl)
        return self.apply(LEASE_GRANT + request.SerializeToString())[0]

    def revoke(self, lease_id: int) -> Any:
        return self.apply(LEASE_REVOKE + rpc_pb2.LeaseRevokeRequest(ID=lease_id).SerializeToString())[0]

    def renew(self, *lease_ids: int) -> Any:
        return self.apply(LEASE_KEEP_ALIVE + msgspec.msgpack.encode(KeepAlive(lease_ids)))[0]

    def expire(self, *lease_ids: int) -> None:
        """End these leases, or without arguments those that a leader would consider expired."""
        ids = lease_ids or tuple(self.store.leases.due(self.time, 1000))
        assert self.apply(LEASE_EXPIRE + msgspec.msgpack.encode(Expire(ids)))[0] is None

    def remove_all(self) -> None:
        while self.store.remove_compacted():
            pass

    def range(self, key: bytes, range_end: bytes = b"", **options: Any) -> RangeResult:
        return self.store.range(rpc_pb2.RangeRequest(key=key, range_end=range_end, **options))

    def keys(self, key: bytes, range_end: bytes = b"", **options: Any) -> list[bytes]:
        return [pair.key for pair in pairs(self.range(key, range_end, **options))]


def put_command(key: bytes, value: bytes = b"", **options: Any) -> bytes:
    return PUT + rpc_pb2.PutRequest(key=key, value=value, **options).SerializeToString()


def pairs(result: RangeResult) -> list[kv_pb2.KeyValue]:
    return [kv_pb2.KeyValue.FromString(encoded) for encoded in result.kvs]


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Feeder]:
    store = Store.open(tmp_path / "kv")
    yield Feeder(store)
    store.close()
