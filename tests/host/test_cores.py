"""The number of usable cores follows the quotas of both versions of cgroups."""

import os
from pathlib import Path

import pytest

from oarlock.host.cores import usable_cores


@pytest.mark.parametrize(
    ("cgroup", "files", "cores"),
    [
        ("0::/pod/app", {"pod/app/cpu.max": "max 100000"}, 16),
        ("0::/pod/app", {"pod/app/cpu.max": "max 100000", "pod/cpu.max": "250000 100000"}, 3),
        ("0::/elsewhere", {"cpu.max": "10000 100000"}, 1),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 16),
        ("nonsense", {}, 16),
    ],
)
def test_the_lowest_quota_counts(tmp_path: Path, monkeypatch, cgroup: str, files: dict[str, str], cores: int):
    monkeypatch.setattr(os, "process_cpu_count", lambda: 16)
    contents = {"proc/self/cgroup": cgroup} | {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in contents.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert usable_cores(tmp_path) == cores
