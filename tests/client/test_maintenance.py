"""A snapshot that is damaged on the way is never saved."""

import hashlib
import os
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError, Server, ServerStream

STORE = bytes(range(256)) * 10


@pytest.mark.parametrize("cuts", [[2560], [2559], [1], [2560, 2570, 2591], list(range(2500, 2592))])
async def test_a_snapshot_is_saved_whatever_the_size_of_its_pieces(tmp_path: Path, cuts: list[int]) -> None:
    assert await saved(tmp_path, STORE + hashlib.sha256(STORE).digest(), cuts) == {"backup.db": 2592}


async def test_a_damaged_snapshot_is_not_saved(tmp_path: Path) -> None:
    with pytest.raises(RpcError, match="corrupted in transit"):
        await saved(tmp_path, STORE + hashlib.sha256(b"other bytes").digest(), [1000])
    assert list(os.scandir(tmp_path)) == []


async def saved(directory: Path, data: bytes, cuts: list[int]) -> dict[str, int]:
    """Save a snapshot that a server sends in these pieces; returns the resulting files and their sizes."""

    async def send(stream: ServerStream) -> None:
        await stream.receive()
        assert await stream.receive() is None  # recent releases of etcd wait for this
        for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
            await stream.send(rpc_pb2.SnapshotResponse(blob=data[start:end]).SerializeToString())

    server = Server()
    server.add_stream("/etcdserverpb.Maintenance/Snapshot", send)
    _, port = await server.listen("127.0.0.1", 0)
    try:
        async with Client(f"127.0.0.1:{port}") as client:
            await client.snapshot(directory / "backup.db")
    finally:
        await server.close(0)
    return {file.name: file.stat().st_size for file in os.scandir(directory)}
