"""Reads the CPU time and memory of other processes on Linux."""

import os
import time
from pathlib import Path

from oarlock.errors import OarlockError


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of a process, with its threads and the children that it has reaped."""
    try:
        # The clock of clock_getcpuclockid(3) counts nanoseconds, whereas /proc counts ticks of 10 ms.
        own = time.clock_gettime(~pid << 3 | 2)
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        raise OarlockError(f"process {pid} has exited") from None
    return own + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def resident_megabytes(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) / 1024


def peak_megabytes(pid: int) -> float:
    """Return the largest resident size of a process since its start, or since `reset_peak`."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def reset_peak(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")  # See proc_pid_clear_refs(5).
