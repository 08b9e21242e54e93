"""Finds, measures, suspends and kills the processes of a cluster on Linux, including shared members."""

import ctypes
import os
import re
import signal
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from harness.meters import cpu_seconds
from oarlock.errors import OarlockError

PR_SET_CHILD_SUBREAPER = 36


def adopt_shared_members() -> None:
    """Become the parent of the members that detach from their workers, so that their CPU time counts."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot adopt the processes of shared members")


def kill_shared_members() -> None:
    """Kill the adopted members, which would outlive their workers, and then their children."""
    while (pid := _find_shared_member()) is not None:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def _find_shared_member() -> int | None:
    # Other children may come from the shell, as `tee` does.
    for child in children_of(os.getpid()):
        if any("oarlock.library.shared.process" in text for text in _read_threads(child, "cmdline")):
            return child
    return None


def children_of(pid: int) -> set[int]:
    return {int(child) for text in _read_threads(pid, "children") for child in text.split()}


def with_descendants(pids: Iterable[int]) -> list[int]:
    """Return the processes and their descendants, with each parent before its children."""
    return [each for pid in pids for each in (pid, *with_descendants(children_of(pid)))]


def signal_trees(pids: Iterable[int], how: signal.Signals) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, how)
        signal_trees(children_of(pid), how)


def cpu_of(pids: Iterable[int]) -> float:
    """Return the CPU time of those processes that still exist, in seconds."""
    seconds = 0.0
    for pid in pids:
        with suppress(OarlockError):
            seconds += cpu_seconds(pid)
    return seconds


def cpu_of_tree(pid: int) -> float:
    """Return the CPU time of a process and its descendants, in seconds."""
    return cpu_of(with_descendants([pid]))


def wake_ups_of(pids: Iterable[int]) -> dict[str, int]:
    """Return how often each thread of these processes has gone to sleep, by its ID."""
    pattern = re.compile(r"^Pid:\s*(\d+).*^voluntary_ctxt_switches:\s*(\d+)", re.MULTILINE | re.DOTALL)
    found = [pattern.search(text) for pid in pids for text in _read_threads(pid, "status")]
    return {each[1]: int(each[2]) for each in found if each}


def _read_threads(pid: int, name: str) -> list[str]:
    """Read a file of each thread of a process. Any of them can exit meanwhile."""
    texts = []
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                texts.append((thread / name).read_text(errors="replace"))
    return texts
