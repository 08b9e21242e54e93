"""How many cores this process can use."""

import math
import os
from contextlib import suppress
from pathlib import Path

from oarlock.host.cgroups import cgroup_directories

_QUOTA_FILES = {"": ("cpu.max",), "cpu": ("cpu.cfs_quota_us", "cpu.cfs_period_us")}
"""By the controller's name, which is empty in version 2: the files with a quota and its period."""


def usable_cores(root: Path = Path("/")) -> int:
    """Return the number of cores that the affinity and the cgroups' quotas allow, rounded up."""
    counts = [os.process_cpu_count() or 1]
    for controller, directory in cgroup_directories(root, _QUOTA_FILES):
        with suppress(OSError, ValueError):  # It has no quota, or is not visible.
            files = (directory / each for each in _QUOTA_FILES[controller])
            quota, period = (int(word) for each in files for word in each.read_text().split())
            if quota > 0:
                counts.append(math.ceil(quota / period))
    return min(counts)
