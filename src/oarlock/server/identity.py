"""Derives the IDs of a server's initial cluster from its flags, as etcd does.

The flags only matter at the first start. On later starts, the IDs come from the data directory, and the
membership from the Raft log.
"""

import logging

from oarlock.node.ports import Bootstrap
from oarlock.raft import Configuration, Member
from oarlock.runtime.runtime import Runtime
from oarlock.server import api
from oarlock.server.settings import Settings

_log = logging.getLogger("oarlock.server")


def initial_configuration(settings: Settings) -> Configuration:
    """The initial members, with the IDs that etcd would derive for them."""
    members = []
    for name, peer_urls in settings.initial_cluster:
        # No client URLs: this becomes the first log entry and must be identical on all members, but each
        # member knows only its own. They are published through the log later.
        member_id = api.member_id(peer_urls, settings.initial_cluster_token)
        members.append(Member(member_id, name, tuple(sorted(peer_urls))))
    members.sort(key=lambda member: member.id)
    return Configuration(voters=tuple(member.id for member in members), members=tuple(members))


def bootstrap_of(settings: Settings) -> Bootstrap | None:
    """Return the cluster to bootstrap at the first start, or None if this server joins an existing one."""
    if settings.join:
        return None
    configuration = initial_configuration(settings)
    member_id = api.member_id(settings.advertise_peer_urls, settings.initial_cluster_token)
    return Bootstrap(api.cluster_id(configuration.voters), member_id, configuration, _sole_cluster_id)


def _sole_cluster_id(member_id: int) -> int:
    return api.cluster_id((member_id,))


def warn_of_mismatch(settings: Settings, runtime: Runtime, token: str) -> None:
    """Log a warning if the flags and the data directory describe different clusters.

    The data directory takes precedence.

    Args:
        token: the cluster token with which the data directory was created, or "".
    """
    bootstrap = bootstrap_of(settings)
    if bootstrap is None or settings.discovery_srv:
        return
    whose = f"{settings.data_dir} belongs to member {runtime.node_id:x} of cluster {runtime.cluster_id:x}"
    if token and token != settings.initial_cluster_token:
        _log.warning(
            "%s, which was bootstrapped with --initial-cluster-token %s. The token %s is ignored. A "
            "different token is normal after a restore; otherwise the data directory is from another cluster",
            *(whose, token, settings.initial_cluster_token),
        )
    initial = bootstrap.configuration
    is_initial = runtime.cluster_id == bootstrap.cluster_id and runtime.node_id in initial.voters
    # A single-member cluster may have changed its address since, as containers do.
    has_moved = len(initial.voters) == 1 and _sole_cluster_id(runtime.node_id) == runtime.cluster_id
    flagged = {frozenset(member.peer_urls) for member in initial.members}
    stored = {frozenset(member.peer_urls) for member in runtime.configuration.members}
    if not (is_initial or has_moved) and flagged != stored:
        _log.warning(
            "%s, whose members differ from --initial-cluster, which is ignored. The mismatch is normal if "
            "members were added, removed or moved; otherwise the data directory is from another member",
            whose,
        )
