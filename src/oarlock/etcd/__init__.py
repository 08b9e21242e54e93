"""The server side of the etcd v3 API, with etcd's services, error codes and error messages.

::

    services                                  registers everything on an `oarlock.grpc.Server`
    kv  lease  watch  auth  cluster           one file for each service
    maintenance  lock  election  health
    large_reads  responses                    parts of the KV service
    access/      access control               scheduling/  fairness between clients
    watching/    delivery of changes          upkeep/      space, history, consistency, backups
    gateway/     the API as JSON over HTTP
    service_base  handlers  header  errors    what the services have in common
    ports  limits  ids                        the interface to the replica, limits of services, member IDs

docs/reference/etcd-compatibility.md lists the supported parts of the API.
"""

from oarlock.etcd.gateway.gateway import Gateway
from oarlock.etcd.ids import cluster_id, member_id
from oarlock.etcd.limits import Limits
from oarlock.etcd.maintenance import CLUSTER_VERSION, ETCD_VERSION
from oarlock.etcd.ports import ReplicaPort
from oarlock.etcd.services import AuthSettings, register_services
from oarlock.etcd.upkeep.corruption_check import Comparison
from oarlock.etcd.upkeep.healing import Healing
from oarlock.etcd.upkeep.store_check import StoreCheck
from oarlock.etcd.watching.hub import Hub

__all__ = [
    "CLUSTER_VERSION",
    "ETCD_VERSION",
    "AuthSettings",
    "Comparison",
    "Gateway",
    "Healing",
    "Hub",
    "Limits",
    "ReplicaPort",
    "StoreCheck",
    "cluster_id",
    "member_id",
    "register_services",
]
