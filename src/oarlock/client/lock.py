"""Locks between the clients of a cluster.

::

    async with client.lock("nightly-jobs", ttl=10) as lock:
        await run_the_job(fencing_token=lock.token)

Each client that wants the lock puts a key below the lock's name, with its own lease. The client with the
oldest key holds the lock. Each of the others waits until the key before its own is deleted. etcd's Go package
`concurrency` uses the same keys, so Go clients and `etcdctl lock` share the same locks. As there,
the lock `jobs` also waits for the lock `jobs/nightly`, whose keys are below its name.

A holder watches its own key. If the key is deleted, the lock is lost, as if the lease had ended.

A holder may be suspended until its lease has expired, and then continue although it has lost the lock.
Therefore pass the fencing token to the resource that the lock protects. Each new holder has a higher token,
so the resource can refuse a token that is lower than the highest it has seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import msgspec

from oarlock.client import txn
from oarlock.client.errors import Compacted, LeaseLost
from oarlock.client.keys import Key, Keys, to_bytes
from oarlock.client.lease import RENEWALS_PER_TTL, Lease, Leases
from oarlock.client.results import txn_done
from oarlock.client.txn import Transactions
from oarlock.client.watch import Watches
from oarlock.errors import OarlockError, RequestTimeout
from oarlock.rpc.etcd_pb import rpc_pb2


class Lock(msgspec.Struct, frozen=True):
    """A lock that a client holds, with its key and fencing token."""

    key: bytes
    """The client's key: it holds the lock as long as the key exists. A transaction that compares the key's
    `create_revision` with the token succeeds only while the lock is held."""
    token: int
    """A fencing token, higher than that of every earlier holder."""


def _deleted(lock: Lock) -> str:
    return f"the key {lock.key!r} is gone: lease expired or revoked, or a client deleted the key"


class WaitQueues(Keys, Transactions, Watches, Leases):
    """The part of `Client` that waits in a queue of clients, for a lock or an election."""

    async def _wait_in_queue(self, name: Key, value: Key, lease: Lease) -> Lock:
        """Join the queue with a key on this lease, and return when that key is the first.

        From then on, the lease counts as lost if the key is deleted.

        Raises:
            LeaseLost: The key was deleted.
        """
        queue = to_bytes(name) + b"/"
        key = queue + b"%x" % lease.id
        place = rpc_pb2.TxnRequest(
            compare=[txn.create_revision(key) == 0],
            success=[txn.put(key, value, lease=lease.id)],
            failure=[txn.get(key)],
        )
        # Only this client uses the key, so the transaction is idempotent and may be repeated.
        done = txn_done(await self.call("KV/Txn", place, rpc_pb2.TxnResponse))
        first_try = done.responses[0] if not done.succeeded else None
        token = first_try.kvs[0].create_revision if first_try is not None else done.header.revision
        while True:
            try:
                if not await self._wait_for_predecessor(queue, token):
                    break
            except (RequestTimeout, Compacted):
                pass  # keep waiting: the lease limits the time
        lock = Lock(key, token)
        lease._guard(self._watch_key(lock, lease, await self._confirm(lock)))
        return lock

    async def _confirm(self, lock: Lock) -> int:
        """Return a current revision at which the key of a lock exists. Raises `LeaseLost` if it does not."""
        found = await self.get(lock.key)
        if not found.kvs or found.kvs[0].create_revision != lock.token:
            raise LeaseLost(_deleted(lock))
        return found.header.revision

    async def _watch_key(self, lock: Lock, lease: Lease, revision: int) -> None:
        """Give up a lease when the key of its lock, which existed at `revision`, is deleted.

        The key is also read as often as the lease is renewed, because a watch on a frozen member is silent.
        """
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(lease.ttl / RENEWALS_PER_TTL):
                    try:
                        async with self.watch(lock.key, revision=revision + 1, puts=False) as watch:
                            await anext(watch)
                        lease._lose(LeaseLost(_deleted(lock)))
                        return
                    except OarlockError:
                        await asyncio.Event().wait()  # until it is time to read the key
            try:
                revision = await self._confirm(lock)
            except LeaseLost as error:
                lease._lose(error)
                return
            except OarlockError:
                pass  # an outage, which the lease limits

    async def _wait_for_predecessor(self, queue: bytes, token: int) -> bool:
        """Wait until the key before this one is deleted. Returns False if there is none."""
        before = await self.get(
            queue, prefix=True, max_create_revision=token - 1, sort_by="create", descending=True, limit=1
        )
        if not before.kvs:
            return False
        async with self.watch(before.kvs[0].key, revision=before.header.revision + 1, puts=False) as watch:
            await anext(watch)
        return True


class Locks(WaitQueues):
    """The part of `Client` that acquires locks."""

    @asynccontextmanager
    async def lock(self, name: Key, *, ttl: int = 60) -> AsyncIterator[Lock]:
        """Wait for a lock, and hold it for the duration of an `async with` block.

        If its lease or key is lost, the block is cancelled and raises `LeaseLost`: see `Leases.lease`.

        Args:
            ttl: Seconds after which the lock is released if this process dies.

        Example::

            async with asyncio.timeout(30), client.lock("printer") as lock: ...
        """
        async with self.lease(ttl) as lease:
            yield await self._wait_in_queue(name, b"", lease)
