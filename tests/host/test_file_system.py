"""Finding out which file system a directory is on."""

from pathlib import Path

import pytest

from oarlock.host.file_system import COPY_ON_WRITE, is_remote, kind_of

MOUNTS = """\
22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
30 22 0:40 / /data rw - btrfs /dev/sdb rw
31 22 0:41 / /data/with\\040space rw shared:7 - nfs4 server:/export rw
32 22 0:42 / /data/covered rw - xfs /dev/sdc rw
33 22 0:43 / /data/covered rw - zfs pool/a rw
nonsense
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/srv/x", "ext4"),
        ("/data", "btrfs"),
        ("/database", "ext4"),
        ("/data/with space/m1/kv", "nfs4"),
        ("/data/covered/m1", "zfs"),
    ],
)
def test_a_path_has_the_file_system_of_the_innermost_mount(
    tmp_path: Path, path: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text(MOUNTS)
    assert kind_of(Path(path), mounts) == kind
    assert kind_of(Path(path), tmp_path / "missing") == ""
    monkeypatch.setattr("sys.platform", "darwin")
    assert kind_of(Path(path), tmp_path / "missing") in COPY_ON_WRITE


def test_network_file_systems_are_recognised() -> None:
    assert all(map(is_remote, ["nfs", "nfs4", "cifs", "smb3", "9p", "fuse.sshfs", "fuse.glusterfs", "ceph"]))
    assert not any(map(is_remote, ["", "ext4", "xfs", "tmpfs", "btrfs", "zfs", "overlay", "fuse"]))
