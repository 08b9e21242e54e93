"""The HTTP paths of the JSON gateway, and the gRPC method for each, as in etcd's latest 3.5 releases."""

from typing import Final

_TABLE = """
etcdserverpb.KV           kv/range Range               kv/put Put                     kv/txn Txn
                          kv/deleterange DeleteRange   kv/compaction Compact
etcdserverpb.Watch        watch Watch
etcdserverpb.Lease        lease/grant LeaseGrant       lease/keepalive LeaseKeepAlive
                          lease/revoke LeaseRevoke             kv/lease/revoke LeaseRevoke
                          lease/timetolive LeaseTimeToLive     kv/lease/timetolive LeaseTimeToLive
                          lease/leases LeaseLeases             kv/lease/leases LeaseLeases
etcdserverpb.Cluster      cluster/member/list MemberList       cluster/member/add MemberAdd
                          cluster/member/remove MemberRemove   cluster/member/update MemberUpdate
                          cluster/member/promote MemberPromote
etcdserverpb.Maintenance  maintenance/status Status            maintenance/alarm Alarm
                          maintenance/defragment Defragment    maintenance/hash Hash
                          maintenance/hashkv HashKV
                          maintenance/snapshot Snapshot        maintenance/downgrade Downgrade
                          maintenance/transfer-leadership MoveLeader
etcdserverpb.Auth         auth/enable AuthEnable               auth/disable AuthDisable
                          auth/status AuthStatus               auth/authenticate Authenticate
                          auth/user/add UserAdd                auth/user/get UserGet
                          auth/user/list UserList              auth/user/delete UserDelete
                          auth/user/changepw UserChangePassword
                          auth/user/grant UserGrantRole        auth/user/revoke UserRevokeRole
                          auth/role/add RoleAdd                auth/role/get RoleGet
                          auth/role/list RoleList              auth/role/delete RoleDelete
                          auth/role/grant RoleGrantPermission  auth/role/revoke RoleRevokePermission
v3lockpb.Lock             lock/lock Lock                       lock/unlock Unlock
v3electionpb.Election     election/campaign Campaign           election/proclaim Proclaim
                          election/leader Leader               election/observe Observe
                          election/resign Resign
"""


def _read(table: str) -> dict[str, tuple[str, str]]:
    paths = {}
    service = ""
    for line in table.strip().splitlines():
        words = line.split()
        if len(words) % 2:
            service = words.pop(0)
        for path, method in zip(words[::2], words[1::2], strict=True):
            paths[path] = service, method
    return paths


PATHS: Final = _read(_TABLE)
"""Maps each path below ``/v3/`` to its gRPC service and method."""
