"""`Client`: the client for any etcd v3 server, for threads and scripts.

The client's methods are documented in `oarlock.client.Client`.
"""

import ssl as tls
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence

from oarlock.client import Client as AsyncClient
from oarlock.client import KeyValue
from oarlock.client.election import PAUSE_SECONDS, OutageTracker
from oarlock.client.keys import Key
from oarlock.host.concurrency.callbacks import call_blocking, require_blocking
from oarlock.sync.background import makes, wait, waits
from oarlock.sync.held import OnLost
from oarlock.sync.lease import INSTEAD, Leadership, Lease, Lock
from oarlock.sync.watch import Watch


class Client:
    """A client for the whole etcd v3 API, with the arguments and methods of `oarlock.client.Client`.

    Any number of threads can use a client at the same time. In a forked child process, the client opens new
    connections.

    Example::

        with Client(["10.0.0.1:2379", "10.0.0.2:2379"], timeout=5) as client:
            client.put("greeting", "hello")
    """

    _async_advice = INSTEAD

    def __init__(
        self,
        endpoints: str | Sequence[str] = "127.0.0.1:2379",
        *,
        timeout: float = 5.0,
        dial_timeout: float = 2.0,
        ssl: tls.SSLContext | None = None,
        retry: bool = True,
        user: str = "",
        password: str = "",
        token: str = "",
    ) -> None:
        self._client = AsyncClient(
            endpoints,
            timeout=timeout,
            dial_timeout=dial_timeout,
            ssl=ssl,
            retry=retry,
            user=user,
            password=password,
            token=token,
        )
        self._timeout = timeout

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _asynchronous(self) -> AsyncClient:
        return self._client

    close = waits(AsyncClient.close)
    call = waits(AsyncClient.call)

    # ---- Keys

    put = waits(AsyncClient.put)
    get = waits(AsyncClient.get)
    delete = waits(AsyncClient.delete)
    compact = waits(AsyncClient.compact)
    txn = waits(AsyncClient.txn)
    watch = makes(Watch, AsyncClient.watch)

    # ---- Leases, locks and elections

    def lease(self, ttl: int, *, on_lost: OnLost | None = None) -> Lease:
        """Grant a lease for the duration of a `with` block. `on_lost` is called if the lease is lost.

        Example::

            with client.lease(ttl=10) as lease:
                client.put("workers/7", "here", lease=lease.id)
                work()
        """
        return Lease(self._asynchronous, ttl, on_lost=on_lost)

    def lease_keep_alive(self, lease_id: int, *, on_lost: OnLost | None = None) -> Lease:
        """Renew an existing lease for the duration of a `with` block, without revoking it at the end."""
        return Lease(self._asynchronous, 0, lease_id=lease_id, on_lost=on_lost)

    def lock(
        self, name: Key, *, ttl: int = 60, timeout: float | None = None, on_lost: OnLost | None = None
    ) -> Lock:
        """Wait for a lock, and hold it for the duration of a `with` block.

        Args:
            ttl: Seconds after which the lock is released if this process dies.
            timeout: Seconds to wait before `RequestTimeout` is raised; 0: try once; None: no limit.
            on_lost: A function to call if the lock is lost. The callback runs in a separate thread.

        Example::

            with client.lock("printer", ttl=10) as lock:
                lock.check()  # raises `LeaseLost` if the lock is lost
        """
        return Lock(self._asynchronous, ttl, name, timeout=timeout, on_lost=on_lost)

    def election(self, name: Key) -> Election:
        """Return the election with this name, without sending a request."""
        return Election(self, name)

    lease_grant = waits(AsyncClient.lease_grant)
    lease_revoke = waits(AsyncClient.lease_revoke)
    lease_renew = waits(AsyncClient.lease_renew)
    lease_time_to_live = waits(AsyncClient.lease_time_to_live)
    leases = waits(AsyncClient.leases)

    # ---- Members

    members = waits(AsyncClient.members)
    member_add = waits(AsyncClient.member_add)
    member_remove = waits(AsyncClient.member_remove)
    member_update = waits(AsyncClient.member_update)
    member_promote = waits(AsyncClient.member_promote)
    change_members = waits(AsyncClient.change_members)
    move_leader = waits(AsyncClient.move_leader)

    # ---- Users and roles

    auth_enable = waits(AsyncClient.auth_enable)
    auth_disable = waits(AsyncClient.auth_disable)
    auth_status = waits(AsyncClient.auth_status)
    users = waits(AsyncClient.users)
    user_add = waits(AsyncClient.user_add)
    user_delete = waits(AsyncClient.user_delete)
    user_roles = waits(AsyncClient.user_roles)
    user_change_password = waits(AsyncClient.user_change_password)
    user_grant_role = waits(AsyncClient.user_grant_role)
    user_revoke_role = waits(AsyncClient.user_revoke_role)
    roles = waits(AsyncClient.roles)
    role_add = waits(AsyncClient.role_add)
    role_delete = waits(AsyncClient.role_delete)
    role_permissions = waits(AsyncClient.role_permissions)
    role_grant = waits(AsyncClient.role_grant)
    role_revoke = waits(AsyncClient.role_revoke)

    # ---- Maintenance

    status = waits(AsyncClient.status)
    alarms = waits(AsyncClient.alarms)
    alarm_disarm = waits(AsyncClient.alarm_disarm)
    defragment = waits(AsyncClient.defragment)
    hash_kv = waits(AsyncClient.hash_kv)
    snapshot = waits(AsyncClient.snapshot)


class Election:
    """An election between clients, identified by its name. Returned by `Client.election`."""

    def __init__(self, client: Client, name: Key) -> None:
        self._client = client
        self._name = name

    def campaign(
        self, value: Key, *, ttl: int = 60, timeout: float | None = None, on_lost: OnLost | None = None
    ) -> Leadership:
        """Wait to be elected, and lead for the duration of a `with` block.

        Args:
            value: The value that `leader` and `observe` return to other clients, such as an address.
            ttl, timeout, on_lost: See `Client.lock`.
        """
        return Leadership(
            self._client._asynchronous, ttl, self._name, value, timeout=timeout, on_lost=on_lost
        )

    def run[R](
        self,
        job: Callable[[Leadership], R],
        *,
        value: Key = b"",
        ttl: int = 60,
        on_lost: OnLost | None = None,
    ) -> R:
        """Run a job on one client at a time, and return its result.

        This method works like `oarlock.client.Election.run`, except that a blocking job cannot be cancelled.
        The job has to call `check` on its argument before each step. `check` raises `LeaseLost` if another
        client may have become the leader. If the leadership is lost before the job returns, the client
        campaigns again, and the job's result is discarded.

        Example::

            def schedule(leadership):
                while True:
                    leadership.check()
                    run_next_job(leadership.token)

            client.election("scheduler").run(schedule, value="host-7:8080", ttl=10)
        """
        require_blocking(job, INSTEAD)
        outages = OutageTracker(self._name)
        while True:
            try:
                with self.campaign(value, ttl=ttl, on_lost=on_lost) as leadership:
                    outages.over()
                    return call_blocking(job, leadership)
            except Exception as error:
                if not outages.explain(error):
                    raise
            time.sleep(PAUSE_SECONDS)

    def leader(self) -> KeyValue | None:
        """The leader's key and value, or None if there is no leader."""
        client = self._client
        return wait(lambda: client._asynchronous().election(self._name).leader(), INSTEAD, client._timeout)

    def observe(self) -> Iterator[KeyValue]:
        """Yield the current leader, and then yield again whenever the leader or its value changes."""
        leaders = wait(self._observe, INSTEAD)
        while True:
            yield wait(lambda: anext(leaders), INSTEAD)

    async def _observe(self) -> AsyncIterator[KeyValue]:
        return self._client._asynchronous().election(self._name).observe()
