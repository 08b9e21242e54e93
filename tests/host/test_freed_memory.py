"""Whether a process reuses the memory that it has freed."""

import os
import platform
import subprocess
import sys

import pytest

COPY_IN_PIECES = """
import resource, sys
from oarlock.host.malloc_tuning import keep_freed_memory

if sys.argv[1] == "keep":
    keep_freed_memory()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(100):
    pieces = [bytes(range(256)) * 4096 for _ in range(4)]
    del pieces
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""
READ_FROM_A_SOCKET = """
import resource, socket
from oarlock.host.malloc_tuning import raise_mmap_threshold

raise_mmap_threshold()
reader, writer = socket.socketpair()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(1000):
    writer.send(b"ping")
    reader.recv(512 << 10)
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def new_pages(setting: str) -> int:
    """Return how many new pages a process needs for 100 times four pieces of 1 MiB."""
    command = (sys.executable, "-c", COPY_IN_PIECES, setting)
    # glibc's default, but fixed: glibc otherwise adapts it, with results that depend on the heap's layout.
    environment = os.environ | {"MALLOC_MMAP_THRESHOLD_": str(128 << 10)}
    return int(subprocess.run(command, env=environment, capture_output=True, check=True, text=True).stdout)


@pytest.mark.processes
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has these options")
def test_large_objects_reuse_the_pages_of_earlier_ones() -> None:
    assert new_pages("keep") < new_pages("usual") / 10


@pytest.mark.processes
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc adapts this threshold")
def test_the_buffers_of_reads_reuse_the_pages_of_earlier_ones() -> None:
    """Without the call, each read needs a new page, unless Python's startup has freed a large block."""
    assert int(subprocess.check_output((sys.executable, "-c", READ_FROM_A_SOCKET))) < 100
