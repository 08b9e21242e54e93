"""What is put together from bytes equals what the protobuf library would write."""

import pytest

from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv import LEASE_GRANT, PUT
from oarlock.server.kv.protobuf import field, last_field, varint
from tests.server.kv.conftest import Feeder


def test_varints_of_every_length() -> None:
    for value in [(1 << bits) + step for bits in range(1, 64) for step in (-1, 0, 1)]:
        assert b"\x08" + varint(value) == rpc_pb2.ResponseHeader(cluster_id=value).SerializeToString()


@pytest.mark.parametrize("size", [0, 1, 126, 127, 128, 129, 16_383])
def test_a_field_is_recognized_only_at_the_end_and_with_its_tag(size: int) -> None:
    message = b"abc" + field(b"\x12", bytes(size))
    assert last_field(message, 3, 0x12) == len(message) - size
    assert not last_field(message, 3, 0x0A)
    assert not last_field(message + b"\0", 3, 0x12)
    assert not last_field(message[:-1], 3, 0x12)


@pytest.mark.parametrize("lease", [0, 7, -7, (1 << 63) - 1])
def test_records_have_the_bytes_of_the_library(kv: Feeder, lease: int) -> None:
    """Members of different releases compare hashes of these bytes."""
    if lease:
        kv.apply(LEASE_GRANT + rpc_pb2.LeaseGrantRequest(ID=lease, TTL=5).SerializeToString())
    for key in (b"k", b"k" * 128, b"k" * 20_000):
        created = kv.store.revision + 1
        for version, size in enumerate((0, 1, 128, 16_384), 1):
            fields = {"key": key, "value": bytes(size), "lease": lease}
            kv.apply(PUT + rpc_pb2.PutRequest(**fields).SerializeToString())
            history = {"create_revision": created, "mod_revision": kv.store.revision, "version": version}
            assert kv.store.get(key) == kv_pb2.KeyValue(**fields, **history).SerializeToString()
