"""`Client`: a client for any server that speaks the etcd v3 API.

The methods are grouped into one module per API area: `keys`, `txn`, `watch`, `lease`, `lock`, `election`,
`cluster`, `auth`, `maintenance`.
"""

from oarlock.client.auth import Auth
from oarlock.client.cluster import Cluster
from oarlock.client.election import Elections
from oarlock.client.lock import Locks
from oarlock.client.maintenance import Maintenance
from oarlock.host.concurrency.cleanups import after_cleanups


class Client(Locks, Elections, Cluster, Auth, Maintenance):
    """A client for the whole etcd v3 API.

    The client uses one endpoint until it fails, then fails over to the next. The client connects lazily, with
    at most one connection per endpoint and event loop. Any number of calls may run concurrently.

    Threads, event loops and forked children can share a client. A watch, lease or lock belongs to the event
    loop that entered it.

    Args:
        endpoints: `host:port` or URLs, in a list or separated by commas. `unix:///path` is a Unix socket.
        timeout: Seconds for a whole call, including retries.
        dial_timeout: Seconds for one connection attempt.
        ssl: A TLS context for `https` endpoints and for endpoints without a scheme. `oarlock.tls` can create
            one. By default only `https` endpoints use TLS, with the system's CA certificates.
        retry: Whether to retry a failed call, at the same or another endpoint, if a retry is safe.
        user, password: The user to log in as, if the server requires authentication.
        token: A signed token (JWT) to use instead of a user and password. It is not renewed.

    Every call raises `RpcError` if the server rejects it, and `RequestTimeout` if it times out. A write
    raises `OutcomeUnknown` if it may or may not have been applied. Keys and values that are given as `str`
    are encoded as UTF-8.

    Example::

        async with Client(["10.0.0.1:2379", "10.0.0.2:2379"], timeout=5) as client:
            await client.put("greeting", "hello")
    """

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections of this process. In-flight calls fail. Idempotent."""
        await after_cleanups(self._pool.close, 1)
