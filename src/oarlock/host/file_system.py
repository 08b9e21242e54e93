"""Find out what kind of file system a directory is on."""

import re
import sys
from pathlib import Path

COPY_ON_WRITE = frozenset({"apfs", "bcachefs", "btrfs", "zfs"})
"""Copy-on-write file systems, where preallocation does not guarantee that a write succeeds."""
_REMOTE = re.compile(r"(nfs|cifs|smb|9p|afs|ceph|lustre|gluster|fuse\.(sshfs|gluster|s3|rclone)).*")
_MOUNTS = Path("/proc/self/mountinfo")
_ESCAPED = re.compile(r"\\([0-7]{3})")


def kind_of(path: Path, mounts: Path = _MOUNTS) -> str:
    """Return the type of a path's file system as `mount` names it, such as "ext4"; "" if it is unknown.

    Args:
        path: a path, which need not exist yet.
        mounts: the kernel's mount table.
    """
    try:
        lines = mounts.read_text(errors="surrogateescape").splitlines()
        path = path.resolve()
    except OSError:
        return "apfs" if sys.platform == "darwin" else ""  # macOS has no such table: assume its default
    found, depth = "", -1
    for line in lines:
        before, _, after = line.partition(" - ")
        fields = before.split(" ")
        if len(fields) < 5 or not after:
            continue
        at = Path(_ESCAPED.sub(lambda match: chr(int(match[1], 8)), fields[4]))
        # Of two file systems mounted at the same place, the later one hides the other.
        if path.is_relative_to(at) and len(at.parts) >= depth:
            found, depth = after.split(" ")[0], len(at.parts)
    return found


def is_remote(kind: str) -> bool:
    """Return whether a type of file system (from `kind_of`) may be shared with other machines."""
    return _REMOTE.fullmatch(kind) is not None
