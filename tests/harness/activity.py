"""Asks Linux whether anything besides an event loop still has work for it.

No answer depends on how long something has taken. A thread that has been woken counts as working, however
long it has to wait for a core, and so does a packet that the kernel has yet to deliver.
"""

import os
import platform
import selectors
import sys
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from enum import IntEnum
from pathlib import Path

from oarlock.host.unix import fcntl

_TASKS, _BACKLOGS = "/proc/self/task", "/proc/net/softnet_stat"
_FUTEX = {"x86_64": b"202 ", "aarch64": b"98 "}.get(platform.machine())
"""How the file `syscall` of a thread begins while it waits for a lock, a queue, an event or the GIL."""
_BACKLOG_COLUMN = slice(11 * 9, 11 * 9 + 8)
_UNSENT_BYTES = 0x894B
"""The request SIOCOUTQNSD. SIOCOUTQ would also count delivered bytes whose acknowledgment is delayed."""

IS_OBSERVABLE = (
    sys.platform == "linux"
    and _FUTEX is not None
    and all(os.access(each, os.R_OK) for each in ("/proc/self/syscall", _BACKLOGS))
)


class Activity(IntEnum):
    """What is going on. Of several answers, the highest counts."""

    IDLE = 0
    """Only the event loop can make anything happen."""
    WAITING = 1
    """Something waits for what may be real time: a thread sleeps or reads a socket, or a socket is full."""
    WORKING = 2


class Threads:
    """The threads of this process, except for the one that creates and uses this object.

    Those that are already there belong to pytest or to earlier tests, so their waits do not count. Their work
    does, because other threads may be waiting behind them for the GIL.
    """

    def __init__(self) -> None:
        self._tasks = os.open(_TASKS, os.O_RDONLY)
        self._calls: dict[int, int] = {}
        """For each thread, a descriptor of the file that shows its system call."""
        self._earlier = self._list()

    def activity(self, follower: int = 0) -> Activity:
        """Look at each thread, and make sure that none has run meanwhile, and so could have woken another.

        A thread that waits for the GIL looks idle. But each read releases the GIL, which wakes such a thread.

        Args:
            follower: a thread that waits for its sockets and for virtual time, and so is idle when it waits.
        """
        try:
            before = self._cpu_times()
            if os.fstat(self._tasks).st_nlink != len(self._calls) + 3:  # It counts ".", "..", and this one.
                self._follow()
                return Activity.WORKING
            found = Activity.IDLE
            for thread, file in self._calls.items():
                if not (call := os.pread(file, 8, 0)).startswith(_FUTEX):
                    found = max(found, self._activity_in(call, thread, follower))
                    if found is Activity.WORKING:
                        return found
            return found if self._cpu_times() == before else Activity.WORKING
        except OSError:  # A thread has ended.
            self._follow()
            return Activity.WORKING

    def close(self) -> None:
        for file in (self._tasks, *self._calls.values()):
            os.close(file)

    def _activity_in(self, call: bytes, thread: int, follower: int) -> Activity:
        if call.startswith(b"running"):
            return Activity.WORKING
        if thread in self._earlier or thread == follower:
            return Activity.IDLE
        state = Path(_TASKS, str(thread), "stat").read_bytes().rpartition(b")")[2].split()[0]
        return Activity.WAITING if state == b"S" else Activity.WORKING  # The others include disk I/O.

    def _cpu_times(self) -> list[int]:
        # This is the result of `pthread_getcpuclockid`, which would crash on a thread that has ended.
        return [time.clock_gettime_ns(~thread << 3 | 6) for thread in self._calls]

    def _list(self) -> set[int]:
        return set(map(int, os.listdir(self._tasks))) - {threading.get_native_id()}

    def _follow(self) -> None:
        threads = self._list()
        for ended in self._calls.keys() - threads:
            os.close(self._calls.pop(ended))
        for started in threads - self._calls.keys():
            with suppress(FileNotFoundError, ProcessLookupError):
                self._calls[started] = os.open(f"{started}/syscall", os.O_RDONLY, dir_fd=self._tasks)


class Loopback:
    """The bytes that have been written to a socket, and have not reached the other end."""

    def __init__(self) -> None:
        self._backlogs = os.open(_BACKLOGS, os.O_RDONLY)

    def activity(self, keys: Iterable[selectors.SelectorKey]) -> Activity:
        """A packet usually arrives before `send` returns, but a busy kernel leaves it in a backlog."""
        cores = os.pread(self._backlogs, 1 << 16, 0).splitlines()
        if any(core[_BACKLOG_COLUMN].strip(b"0") for core in cores):
            return Activity.WORKING
        # TCP goes on by its own timers, or never, if the other end does not read.
        return Activity.WAITING if any(map(_is_held_up, keys)) else Activity.IDLE

    def close(self) -> None:
        os.close(self._backlogs)


def _is_held_up(key: selectors.SelectorKey) -> bool:
    if key.events & selectors.EVENT_WRITE:
        return True
    try:
        return any(fcntl.ioctl(key.fd, _UNSENT_BYTES, bytes(4)))
    except OSError:  # It is a listener, or no TCP socket.
        return False
