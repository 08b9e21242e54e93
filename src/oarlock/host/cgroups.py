"""The cgroups that limit this process, on Linux."""

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path


def cgroup_directories(root: Path, controllers: Collection[str]) -> list[tuple[str, Path]]:
    """Return the directories of this process's cgroups and of those above them, each with its controller.

    Some of them may not exist, because a container sees its own cgroup as the topmost.

    Args:
        controllers: The names of the controllers to look for. That of version 2 is empty.
    """
    found: list[tuple[str, Path]] = []
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, names, group = line.split(":", 2)
            own = Path(group.lstrip("/"))
            for name in names.split(","):
                if name in controllers:
                    found += [(name, root / "sys/fs/cgroup" / name / each) for each in (own, *own.parents)]
    return found
