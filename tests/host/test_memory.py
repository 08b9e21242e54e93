"""How much memory a process can still get."""

import math
from pathlib import Path

import pytest

from oarlock.host.memory import available_bytes

HOST = {"proc/meminfo": "MemTotal: 9000 kB\nMemAvailable: 4000 kB\n"}
VERSION_2 = {
    "proc/self/cgroup": "0::/pod/member\n",
    "sys/fs/cgroup/pod/member/memory.max": "max\n",
    "sys/fs/cgroup/pod/memory.max": "1000\n",
    "sys/fs/cgroup/pod/memory.current": "900\n",
    "sys/fs/cgroup/pod/memory.stat": "anon 500\ninactive_file 300\n",
}
VERSION_1 = {
    "proc/self/cgroup": "5:cpu:/docker/1\n4:memory:/docker/1\n",
    "sys/fs/cgroup/memory/memory.limit_in_bytes": "1000\n",
    "sys/fs/cgroup/memory/memory.usage_in_bytes": "800\n",
    "sys/fs/cgroup/memory/memory.stat": "total_inactive_file 50\n",
}


@pytest.mark.parametrize(
    ("files", "room"), [({}, math.inf), (HOST, 4000 << 10), (HOST | VERSION_2, 400), (HOST | VERSION_1, 250)]
)
def test_the_tightest_limit_counts(files: dict[str, str], room: float, tmp_path: Path) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert available_bytes(tmp_path) == room
