"""The base class of the etcd services, and the components that they share."""

from typing import NamedTuple

from oarlock.server.api.access.authorizer import Authorizer
from oarlock.server.api.background.quota import Quota
from oarlock.server.api.header import HeaderEncoder
from oarlock.server.api.limits import Limits
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv import Store


class ServiceContext(NamedTuple):
    """The components of a member that all its etcd services share, such as the store and the replica."""

    store: Store
    replica: ReplicaInterface
    headers: HeaderEncoder
    limits: Limits
    quota: Quota
    authorizer: Authorizer


class Service:
    """The base class of a member's etcd services."""

    def __init__(self, parts: ServiceContext) -> None:
        self._store, self._replica, self._headers, self._limits, self._quota, self._authorizer = parts
