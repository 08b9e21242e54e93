"""Distributed locks.

::

    async with client.lock("nightly-jobs", ttl=10) as lock:
        await run_the_job(fencing_token=lock.token)

Each contender puts a key under the lock's name, attached to its own lease. The client with the oldest key
holds the lock, and every other client waits for its predecessor's key to be deleted. The package
`concurrency` of etcd's Go client uses the same keys, so Go clients and `etcdctl lock` share these locks. As
in etcd, a contender for the lock `jobs` also waits for the lock `jobs/nightly`, because the keys of both
locks begin with `jobs/`.

The lock holder watches its own key. If the key is deleted, the lock is lost, as if the lease had expired.

A lock holder's process may be paused for so long that its lease expires, and may then resume without knowing
that the lock is lost. To guard against a paused holder, pass the fencing token to the resource that the lock
protects. Each new holder has a higher token, so the resource can reject any token lower than the highest it
has seen.
"""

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
from oarlock.errors import LockHeld, OarlockError, RequestTimeout
from oarlock.rpc.etcd_pb import rpc_pb2


class Lock(msgspec.Struct, frozen=True):
    """A lock that a client holds, with its key and fencing token."""

    key: bytes
    """The holder's key. The lock is held as long as this key exists. A transaction that compares the key's
    `create_revision` with the token succeeds only while the lock is held."""
    token: int
    """A fencing token, higher than that of every earlier holder."""


def _deleted(lock: Lock) -> str:
    return f"the key {lock.key!r} is gone: lease expired or revoked, or a client deleted the key"


class WaitQueues(Keys, Transactions, Watches, Leases):
    """The part of `Client` that implements the wait queue behind locks and elections."""

    async def _wait_in_queue(self, name: Key, value: Key, lease: Lease, *, wait: bool = True) -> Lock:
        """Join the wait queue by putting a key attached to `lease`, and return once that key is the oldest.

        After this method returns, deleting the key has the same effect as losing the lease.

        Raises:
            LeaseLost: The key was deleted.
            LockHeld: `wait` is false, and another key is older.
        """
        queue = to_bytes(name) + b"/"
        key = queue + b"%x" % lease.id
        enqueue = rpc_pb2.TxnRequest(
            compare=[txn.create_revision(key) == 0],
            success=[txn.put(key, value, lease=lease.id)],
            failure=[txn.get(key)],
        )
        # Only this client uses the key, so the transaction is idempotent and safe to retry.
        done = txn_done(await self.call("KV/Txn", enqueue, rpc_pb2.TxnResponse))
        first_try = done.responses[0] if not done.succeeded else None
        token = first_try.kvs[0].create_revision if first_try is not None else done.header.revision
        if not wait and (await self.get(queue, prefix=True, max_create_revision=token - 1, limit=1)).kvs:
            raise LockHeld(0, outcome_unknown=False)
        while wait:
            with suppress(RequestTimeout, Compacted):  # keep waiting: the lease detects a long outage
                if not await self._wait_for_predecessor(queue, token):
                    break
        lock = Lock(key, token)
        lease._guard(self._watch_key(lock, lease, await self._confirm(lock)))
        return lock

    async def _confirm(self, lock: Lock) -> int:
        """Check that the key of a lock still exists, and return the revision of that read.

        Raises `LeaseLost` if the key no longer exists.
        """
        found = await self.get(lock.key)
        if not found.kvs or found.kvs[0].create_revision != lock.token:
            raise LeaseLost(_deleted(lock))
        return found.header.revision

    async def _watch_key(self, lock: Lock, lease: Lease, revision: int) -> None:
        """Mark the lease as lost when the lock's key, which existed at `revision`, is deleted.

        The key is also polled at the renewal interval, because a watch on a hung member reports nothing.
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
                        await asyncio.Event().wait()  # until the next poll
            try:
                revision = await self._confirm(lock)
            except LeaseLost as error:
                lease._lose(error)
                return
            except OarlockError:
                pass  # an outage: the lease expires if it lasts too long

    async def _wait_for_predecessor(self, queue: bytes, token: int) -> bool:
        """Wait until the preceding key in the queue is deleted.

        Return False if no key precedes this client's key.
        """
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

        If the lock's lease or key is lost, the `async with` block is cancelled and raises `LeaseLost`: see
        `Leases.lease`.

        Args:
            ttl: Seconds after which the lock is released if this process dies.

        Example::

            async with asyncio.timeout(30), client.lock("printer") as lock: ...
        """
        async with self.lease(ttl) as lease:
            yield await self._wait_in_queue(name, b"", lease)
