"""Backups: streams the whole store to a client, as etcd's `Maintenance.Snapshot` does.

The backup is an etcd database (`oarlock.server.kv.file.to_etcd`) followed by its SHA-256, so etcd's tools can
read it and an etcd cluster can be restored from it.

A store cannot remove compacted history while it is being copied. The member therefore makes a fast local copy
of the store first, and builds the backup from that copy. The backup is then streamed as fast as the client
reads it.
"""

import asyncio
import hashlib
import shutil
import tempfile
import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import IO

from oarlock.errors import RequestError, StorageError
from oarlock.host.concurrency.cleanups import shielded
from oarlock.machine.ports import Capture, CaptureFailed
from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError, Server, ServerStream, StatusCode
from oarlock.server.api.handlers import parsed
from oarlock.server.api.maintenance import CLUSTER_VERSION
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv import Store
from oarlock.server.kv.file.lmdb_env import DATA_FILE
from oarlock.server.kv.file.to_etcd import export_store

PIECE_BYTES = 256 << 10
"""Size of one message in the backup stream: far below the 4 MiB that gRPC clients accept by default."""
CONCURRENT_MAX = 4
"""Maximum concurrent backups. A backup needs up to twice the store's size on disk."""
STALL_SECONDS = 600.0
"""How long a client may stop reading before its backup is aborted.

A stalled backup keeps using disk space, and counts against the limit on concurrent backups.
"""
ATTEMPTS = 5
"""Maximum attempts to copy the store.

A copy is aborted if the store's file has to grow, so each attempt reserves more space first.
"""
COPY_PREFIX = ".oarlock-backup-"
"""Prefix of the temporary directories.

At startup, a member deletes all directories with this prefix, so the prefix is reserved for backups.
"""
PAUSE_SECONDS = 2.0
"""Delay between attempts.

The store cannot be copied while a large command is being applied, which can take seconds.
"""


class BackupService:
    """Streams backups of one member's store to clients."""

    def __init__(self, store: Store, replica: ReplicaInterface) -> None:
        self._replica = replica
        self._store = store
        self._sending = 0
        for left in store.path.parent.glob(f"{COPY_PREFIX}*"):
            shutil.rmtree(left, ignore_errors=True)

    def register(self, server: Server) -> None:
        server.add_stream("/etcdserverpb.Maintenance/Snapshot", self.snapshot)

    async def snapshot(self, stream: ServerStream) -> None:
        parsed(rpc_pb2.SnapshotRequest, await stream.receive() or b"")
        await self._check_data()
        if self._sending >= CONCURRENT_MAX:
            raise RpcError(StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many concurrent snapshots")
        self._sending += 1
        try:
            with await self._copy() as file:
                await _send(stream, file)
        except TimeoutError:
            text = f"etcdserver: the snapshot was abandoned: the client read nothing for {STALL_SECONDS:g} s"
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, text) from None
        finally:
            self._sending -= 1

    async def _check_data(self) -> None:
        """Reject the backup if this member has not received the cluster's data yet.

        A backup normally needs no quorum.
        """
        replica = self._replica
        is_voter = replica.committed_configuration.is_voter(replica.node_id)
        if is_voter and BOOTSTRAP_INDEX < replica.commit_index <= replica.applied_index:
            return
        if replica.leader_id:  # without a leader, the client would time out before seeing the error
            with suppress(RequestError):
                await replica.barrier()
                return
        text = "etcdserver: this member does not have the cluster's data yet: back up another member"
        raise RpcError(StatusCode.UNAVAILABLE, text)

    async def _copy(self) -> IO[bytes]:
        """Copy the store to an unlinked temporary file, which disappears on close or after a crash."""
        for _ in range(ATTEMPTS):
            await self._store.rewritten()
            try:
                capture, abandoned = self._store.capture(), threading.Event()
                copying = asyncio.get_running_loop().run_in_executor(
                    None, _write, capture, self._store.path.parent, abandoned
                )
                try:
                    return await shielded(copying)
                except asyncio.CancelledError:
                    abandoned.set()  # the worker thread exits on this flag or the closed capture
                    capture.close()
                    copying.add_done_callback(_discard)
                    raise
            except CaptureFailed:
                await asyncio.sleep(PAUSE_SECONDS)
            except (StorageError, OSError) as error:
                raise RpcError(
                    StatusCode.UNAVAILABLE, f"etcdserver: cannot copy the store: {error}"
                ) from error
        raise RpcError(StatusCode.UNAVAILABLE, "etcdserver: the store grows too fast to be copied: try again")


def _write(capture: Capture, directory: Path, abandoned: threading.Event) -> IO[bytes]:
    """Write the backup, in a worker thread."""
    file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115  # the caller closes it
    try:
        with tempfile.TemporaryDirectory(dir=directory, prefix=COPY_PREFIX) as copy:
            with closing(capture), (Path(copy) / DATA_FILE).open("wb") as pages:
                pages.writelines(capture.chunks())
            export_store(Path(copy), file, abandoned.is_set)
        file.flush()
        return file
    except BaseException:
        file.close()
        raise


def _discard(copying: asyncio.Future[IO[bytes]]) -> None:
    """Close the temporary copy of the store after the client that requested it has disconnected."""
    if not copying.cancelled() and copying.exception() is None:
        copying.result().close()


async def _send(stream: ServerStream, file: IO[bytes]) -> None:
    left = file.tell()
    file.seek(0)
    digest = hashlib.sha256()
    while left:
        piece = await asyncio.to_thread(_read, file, digest)
        left -= len(piece)
        async with asyncio.timeout(STALL_SECONDS):
            await stream.send(_message(left, piece))
    await stream.send(_message(0, digest.digest()))


def _message(left: int, piece: bytes) -> bytes:
    response = rpc_pb2.SnapshotResponse(remaining_bytes=left, blob=piece, version=CLUSTER_VERSION)
    return response.SerializeToString()


def _read(file: IO[bytes], digest: hashlib._Hash) -> bytes:
    piece = file.read(PIECE_BYTES)
    digest.update(piece)
    return piece
