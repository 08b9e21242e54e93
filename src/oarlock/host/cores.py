"""How many cores this process can use."""

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_QUOTA_FILES = {"": ("cpu.max",), "cpu": ("cpu.cfs_quota_us", "cpu.cfs_period_us")}
"""By the controller's name, which is empty in version 2: the files with a quota and its period."""


def usable_cores(root: Path = Path("/")) -> int:
    """Return the number of cores that the affinity and the cgroups' quotas allow, rounded up."""
    counts = [os.process_cpu_count() or 1]
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, group = line.split(":", 2)
            for name in _QUOTA_FILES.keys() & controllers.split(","):
                counts += _quotas_in(root / "sys/fs/cgroup" / name, group, _QUOTA_FILES[name])
    return min(counts)


def _quotas_in(mount: Path, group: str, files: tuple[str, ...]) -> Iterator[int]:
    own = Path(group.lstrip("/"))
    for directory in (mount / each for each in (own, *own.parents)):
        with suppress(OSError, ValueError):  # It has no quota, or is not visible.
            quota, period = (int(word) for each in files for word in (directory / each).read_text().split())
            if quota > 0:
                yield math.ceil(quota / period)
