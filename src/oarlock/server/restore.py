"""`oarlock snapshot restore`: creates a new cluster from an Oarlock or etcd backup.

Revisions are preserved. The code shared with the library is in `oarlock.node.restore`.
"""

from contextlib import closing
from pathlib import Path

import msgspec

from oarlock.errors import UsageError
from oarlock.node.restore import TERM, begin_with, create_directory
from oarlock.raft.types import Configuration, Snapshot
from oarlock.server import api
from oarlock.server.identity import initial_configuration
from oarlock.server.kv.file.from_backup import check_verifiable, create_store, fingerprint
from oarlock.server.settings import Settings
from oarlock.storage import DataDir


class RestoredMember(msgspec.Struct, frozen=True):
    """A member that was created from a snapshot file: its ID, its cluster's ID, and its data's revision."""

    cluster_id: int
    member_id: int
    revision: int


def restore(saved: Path, settings: Settings, skipped: int = 0, *, verify: bool = True) -> RestoredMember:
    """Create the data directory of the member `settings.name` of the cluster `settings.initial_cluster`.

    Blocking: do not call it on an event loop.

    Args:
        skipped: the amount by which to bump the revision. Bumping the revision also compacts all earlier
            revisions.
        verify: whether an etcd snapshot must have a correct digest.

    Raises:
        UsageError: `settings` are for joining a cluster, or the data directory is not empty.
        StorageError: `saved` is not a snapshot or is damaged, or the disk is full.
    """
    if settings.join:
        raise UsageError(
            "a member that joins a cluster gets its data from there, and cannot be restored from a snapshot"
        )
    configuration = initial_configuration(settings)
    member_id = next(member.id for member in configuration.members if member.name == settings.name)

    def build(path: Path) -> RestoredMember:
        if verify:
            check_verifiable(saved)
        token = settings.initial_cluster_token
        return build_member(path, saved, fingerprint(saved), configuration, member_id, token, skipped, verify)

    return create_directory(settings.data_dir, build, "--data-dir")


def build_member(
    directory: Path,
    saved: Path,
    digest: int,
    configuration: Configuration,
    member_id: int,
    token: str = "",
    skipped: int = 0,
    verify: bool = True,
) -> RestoredMember:
    """Write a member's data to a new directory.

    `digest` identifies the backup file `saved`, and must be the same on all members.
    """
    # The ID differs from that of a cluster bootstrapped with these flags, and is the same on all members.
    content = [digest, skipped] if skipped else [digest]
    cluster_id = api.cluster_id([*configuration.voters, *content])
    data_dir = DataDir.open(directory, cluster_id=cluster_id, member_id=member_id, token=token)
    try:
        store = create_store(saved, data_dir.kv_dir, verify=verify)
    except BaseException:
        data_dir.close(clean=False)
        raise
    try:
        if skipped:
            store.skip_revisions(skipped)
        index = store.applied_index
        snapshot = Snapshot(
            index, TERM, configuration, configuration_index=index, time=store.reset_for_restore()
        )
        with closing(store.capture()) as capture:
            begin_with(data_dir, snapshot, capture.chunks(), cluster_id, member_id)
        revision = store.revision
    finally:
        store.close()
        data_dir.close(clean=True)
    return RestoredMember(cluster_id, member_id, revision)
