"""How much memory this process has, and how much more it can get, on Linux."""

import math
from contextlib import suppress
from pathlib import Path

from oarlock.host.cgroups import cgroup_directories

_CGROUP_FILES = {
    "": ("memory.max", "memory.current", "inactive_file"),
    "memory": ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file"),
}
"""By the controller's name, which is empty in version 2: the limit, the usage, and what can be reclaimed."""


def resident_bytes() -> int:
    """Return the memory of this process that no file backs, or 0 if that is unknown."""
    with suppress(OSError, KeyError, ValueError):
        return _numbers(Path("/proc/self/status"))["RssAnon:"] << 10
    return 0


def available_bytes(root: Path = Path("/")) -> float:
    """Return how much more memory the host and this process's cgroups allow; infinity if that is unknown."""
    rooms = [math.inf]
    with suppress(OSError, KeyError, ValueError):
        rooms.append(_numbers(root / "proc/meminfo")["MemAvailable:"] << 10)
    for controller, directory in cgroup_directories(root, _CGROUP_FILES):
        limit, usage, reclaimable = _CGROUP_FILES[controller]
        with suppress(OSError, ValueError):  # It has no limit, or is not visible.
            room = int((directory / limit).read_text()) - int((directory / usage).read_text())
            rooms.append(room + _numbers(directory / "memory.stat").get(reclaimable, 0))
    return min(rooms)


def _numbers(path: Path) -> dict[str, int]:
    lines = (line.split() for line in path.read_text(errors="replace").splitlines())
    return {words[0]: int(words[1]) for words in lines if len(words) > 1 and words[1].isdecimal()}
