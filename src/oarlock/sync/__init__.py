"""Blocking versions of the client and the replica, for threads and scripts: the same methods, no `await`.

::

    with Client(["127.0.0.1:2379", "127.0.0.1:22379"], timeout=5) as client:
        client.put("greeting", "hello")
        with client.lock("door", ttl=10) as lock:
            lock.check()

Reading order: `background`, which runs the event loop; then `held` and `items`, and `client`, `lease` and
`watch`, or `handle`, `replica`, `remote`, `held_lease`, `recipes`, `leadership` and `changes`. Results and
errors have the same types as in `oarlock.client` and `oarlock`. `budgets` serves the two task backends.
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily
from oarlock.host.extras import ETCD_CLIENT, first_missing

if TYPE_CHECKING:
    from oarlock.sync.client import Client, Election
    from oarlock.sync.handle import Session
    from oarlock.sync.leadership import ReplicaLeadership
    from oarlock.sync.lease import Leadership, Lease, Lock
    from oarlock.sync.named import Consumer, NamedChannel, NamedCounter, NamedDict, NamedQueue, NamedSet
    from oarlock.sync.recipes import Job, QueryWatch, ReplicaLock
    from oarlock.sync.remote import Cluster, RemoteClient, connect
    from oarlock.sync.replica import Replica
    from oarlock.sync.transaction import Transaction
    from oarlock.sync.watch import Watch
else:
    export_lazily(
        __name__,
        {
            ".client": "Client Election",
            ".handle": "Session",
            ".leadership": "ReplicaLeadership",
            ".lease": "Leadership Lease Lock",
            ".named": "Consumer NamedChannel NamedCounter NamedDict NamedQueue NamedSet",
            ".recipes": "Job QueryWatch ReplicaLock",
            ".remote": "Cluster RemoteClient connect",
            ".replica": "Replica",
            ".transaction": "Transaction",
            ".watch": "Watch",
        },
    )

__all__ = [
    "Client",
    "Cluster",
    "Consumer",
    "Election",
    "Job",
    "Leadership",
    "Lease",
    "Lock",
    "NamedChannel",
    "NamedCounter",
    "NamedDict",
    "NamedQueue",
    "NamedSet",
    "QueryWatch",
    "RemoteClient",
    "Replica",
    "ReplicaLeadership",
    "ReplicaLock",
    "Session",
    "Transaction",
    "Watch",
    "connect",
]

if not TYPE_CHECKING and first_missing(ETCD_CLIENT):
    # `import *` and `help` load every listed name, and have to work without the extra `etcd`.
    __all__ = sorted(set(__all__) - {"Client", "Election", "Leadership", "Lease", "Lock", "Watch"})
