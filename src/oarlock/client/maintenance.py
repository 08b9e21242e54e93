"""Maintenance of members: status, alarms, hashes, defragmentation and snapshots.

Most maintenance calls apply only to the member that receives the call. To target a specific member, create a
client with one endpoint.
"""

import asyncio
import hashlib
import os
from pathlib import Path
from typing import Any, BinaryIO

from oarlock.client.calls import Calls, decoded
from oarlock.client.results import AlarmResponse, HashResponse, StatusResponse, header
from oarlock.host.durability import sync, sync_name
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError, StatusCode


class Maintenance(Calls):
    """The part of `Client` for status, alarms, hashes, defragmentation and snapshots."""

    async def status(self, *, timeout: float | None = None) -> StatusResponse:
        """Return the status reported by the current endpoint."""
        response = await self._send("Maintenance/Status", timeout=timeout)
        return StatusResponse(
            header=header(response.header),
            version=response.version,
            db_size=response.dbSize,
            leader=response.leader,
            raft_index=response.raftIndex,
            raft_applied_index=response.raftAppliedIndex,
            raft_term=response.raftTerm,
            is_learner=response.isLearner,
            errors=list(response.errors),
            db_size_in_use=response.dbSizeInUse,
            db_size_quota=response.dbSizeQuota,
        )

    async def alarms(self, *, timeout: float | None = None) -> AlarmResponse:
        """Return the active alarms of all members."""
        return await self._alarm(timeout)

    async def alarm_disarm(self, member_id: int, kind: str, *, timeout: float | None = None) -> AlarmResponse:
        """Clear an alarm. The response lists the alarm if it was active.

        Example::

            for member_id, kind in (await client.alarms()).alarms:
                await client.alarm_disarm(member_id, kind)
        """
        alarm, clear = rpc_pb2.AlarmType.Value(kind), rpc_pb2.AlarmRequest.DEACTIVATE
        return await self._alarm(timeout, write=True, action=clear, memberID=member_id, alarm=alarm)

    async def _alarm(self, timeout: float | None, **options: Any) -> AlarmResponse:
        response = await self._send("Maintenance/Alarm", timeout=timeout, **options)
        alarms = [(alarm.memberID, rpc_pb2.AlarmType.Name(alarm.alarm)) for alarm in response.alarms]
        return AlarmResponse(header(response.header), alarms)

    async def defragment(self, *, timeout: float | None = None) -> None:
        """Release the member's unused disk space.

        An etcd member serves no requests while it is being defragmented.
        """
        await self._send("Maintenance/Defragment", write=True, timeout=timeout)

    async def hash_kv(self, revision: int = 0, *, timeout: float | None = None) -> HashResponse:
        """Return the hash of the member's data up to `revision` (0 for the latest), to compare members."""
        response = await self._send("Maintenance/HashKV", timeout=timeout, revision=revision)
        return HashResponse(
            header(response.header), response.hash, response.compact_revision, response.hash_revision
        )

    async def snapshot(self, path: str | os.PathLike[str]) -> int:
        """Save the member's data to a file, which appears only when it is complete and synced.

        If `path` is a pipe or a device, such as `/dev/stdout`, the data is written to it directly.

        Returns:
            The size of the snapshot in bytes.

        Raises:
            RpcError: The snapshot was truncated or corrupted in transit.

        Example::

            await client.snapshot("backup.db")
        """
        stream, first = await self._open_stream(
            "Maintenance/Snapshot", rpc_pb2.SnapshotRequest(), rpc_pb2.SnapshotResponse, only=True
        )
        part, target = _paths(path)
        digest, end, size = hashlib.sha256(), b"", len(first.blob)

        def write(file: BinaryIO, held: bytes, piece: bytes) -> bytes:
            """Write a chunk, and hash it except for the trailing bytes, which may be the checksum."""
            file.write(piece)
            piece = held + piece
            digest.update(piece[: -digest.digest_size])
            return piece[-digest.digest_size :]

        try:
            with part.open("wb") as file:
                end = await asyncio.to_thread(write, file, end, first.blob)
                async for data in stream.messages():
                    response = decoded("Snapshot", data, rpc_pb2.SnapshotResponse)
                    end = await asyncio.to_thread(write, file, end, response.blob)
                    size += len(response.blob)
                if end != digest.digest():
                    raise RpcError(StatusCode.DATA_LOSS, "the snapshot was corrupted in transit")
                if part != target:
                    await asyncio.to_thread(file.flush)
                    await asyncio.to_thread(sync, file.fileno())
            if part != target:
                part.replace(target)
                await asyncio.to_thread(sync_name, target)
        finally:
            stream.cancel()
            if part != target:
                part.unlink(missing_ok=True)
        return size


def _paths(path: str | os.PathLike[str]) -> tuple[Path, Path]:
    """Return a snapshot's temporary and final paths, which are the same for a pipe or device."""
    if os.path.exists(path) and not os.path.isfile(path):
        return Path(path), Path(path)
    target = Path(os.path.realpath(path))  # write through a symlink instead of replacing it
    if target.parent == Path("/dev/fd"):  # on macOS, these are no symlinks
        return target, target
    return target.with_name(f"{target.name}.part"), target
