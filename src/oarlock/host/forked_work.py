"""`run_in_child`: lets a forked child read this process's memory as it is now, and send back bytes.

The child has nothing but a pipe: it writes no file, handles no signal, runs no exit handler, and ends with
its parent. A fork copies the locks that other threads hold, but not those threads, so the child may hang. The
parent therefore watches its progress. Only a last, empty message shows that the result is complete. The exit
status does not count, because the application may collect it first, or ignore `SIGCHLD`.
"""

import asyncio
import gc
import os
import signal
import sys
import time
import warnings
from collections.abc import Callable, Iterable
from contextlib import suppress
from importlib import import_module
from io import FileIO
from pathlib import Path
from typing import Any, NoReturn

from oarlock.host.memory import resident_bytes
from oarlock.host.pauses import Cause, activity

POLL_SECONDS = 0.5
IDLE_POLLS_MAX = 10
"""A child hangs if it has used no CPU time at this many looks. A stopped container makes no looks."""
NICENESS = 5
"""On a busy core, a child gets a third as much time as its parent, whose callers are waiting."""
_CPU_SECONDS_MIN, _CPU_SECONDS_PER_BYTE = 60.0, 1e-6
"""A child is in an endless loop if it has computed for about twenty times as long as the work should take."""
_REAP_SECONDS, _REAP_POLLS_MAX = 0.005, 400
_LENGTH_BYTES = 8
_PIPE_BYTES = 64 << 10
_TRIM_BYTES = 4 << 20
_PR_SET_PDEATHSIG = 1
_FORBIDDEN_STATUS = 77
_OUTSIDE = ("open", "os.", "shutil.", "socket.", "sqlite3.", "subprocess.", "tempfile.")
"""The audit events with which code reaches outside its process."""
_ANONYMOUS = ("/dev/zero", "/SYSV", "/memfd:", "[", "anon_inode:")


class ChildFailed(Exception):
    """A child could not be started, has died, or hangs. It no longer exists."""


def can_fork() -> bool:
    """Whether a child can work without `exec`, and be tied to its parent. On macOS, it cannot."""
    return sys.platform == "linux"


def shares_mapped_files() -> bool:
    """Whether this process can write to a file through its memory, as a child then could too."""
    try:
        lines = Path("/proc/self/maps").read_text(errors="replace").splitlines()
    except OSError:
        return True
    mappings = (line.split(maxsplit=5) for line in lines if " rw-s " in line)
    return any(len(fields) > 5 and not fields[5].startswith(_ANONYMOUS) for fields in mappings)


async def run_in_child(
    work: Callable[[], Iterable[bytes]], cause: Cause, *, confined: bool, is_urgent: bool = False
) -> list[bytes]:
    """Fork at once, and return what a function yields in the child, except for empty messages.

    Args:
        cause: Explains the pause of the fork itself, which copies the page tables.
        confined: Whether the child is ended as soon as it tries to use a file, a socket or another program.
        is_urgent: Whether callers wait for the child, which then keeps its parent's priority.

    Raises:
        ChildFailed: There is no complete result.
    """
    try:
        reading, writing = os.pipe()
    except OSError as error:
        raise ChildFailed(f"it cannot have a pipe: {error.strerror}") from None
    with open(reading, "rb", buffering=0) as pipe:  # noqa: ASYNC230 - It is already open.
        try:
            with activity(cause):
                child = _Child(_fork(work, writing, confined, 0 if is_urgent else NICENESS))
        except (OSError, RuntimeError, ImportError) as error:
            raise ChildFailed(f"it cannot be forked: {error}") from None
        finally:
            _posix().close(writing)
        receiving = asyncio.ensure_future(_receive(pipe))
        try:
            await child.watch(receiving)
        finally:
            receiving.cancel()
            child.kill()
            await asyncio.wait([receiving])
            await child.reap()
    if (messages := receiving.result()) is None:
        raise ChildFailed(child.cause_of_death())
    return messages


def _posix() -> Any:
    """Return the system calls of `os`, which gevent replaces there with versions for its own event loop."""
    return import_module("posix")


async def _receive(pipe: FileIO) -> list[bytes] | None:
    loop, reader, messages = asyncio.get_running_loop(), asyncio.StreamReader(), []

    def read() -> None:
        try:
            data = pipe.read(_PIPE_BYTES)
        except OSError:
            data = b""
        if data:
            reader.feed_data(data)
        elif data is not None:
            reader.feed_eof()

    # uvloop's `connect_read_pipe` would close the descriptor twice, and it may be another thread's by then.
    os.set_blocking(pipe.fileno(), False)
    loop.add_reader(pipe.fileno(), read)
    try:
        while size := int.from_bytes(await reader.readexactly(_LENGTH_BYTES)):
            messages.append(await reader.readexactly(size))
    except asyncio.IncompleteReadError:
        return None
    finally:
        loop.remove_reader(pipe.fileno())
    return messages


class _Child:
    """A child, as its parent sees it."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._has_ended = False
        self._status: int | None = None

    async def watch(self, receiving: asyncio.Future[Any]) -> None:
        """Wait for the result, as long as the child makes progress. Raises `ChildFailed`."""
        limit = _CPU_SECONDS_MIN + _CPU_SECONDS_PER_BYTE * resident_bytes()
        used, idle = 0.0, 0
        while not (await asyncio.wait([receiving], timeout=POLL_SECONDS))[0]:
            before, used = used, self._cpu_seconds()
            idle = idle + 1 if used == before else 0
            if idle >= IDLE_POLLS_MAX:
                raise ChildFailed(f"it has done nothing for {idle * POLL_SECONDS:g} s")
            if used > limit:
                raise ChildFailed(f"it has not finished after {used:.0f} s of CPU time")

    def _cpu_seconds(self) -> float:
        try:
            return time.clock_gettime(~self._pid << 3 | 2)  # the result of `clock_getcpuclockid` on Linux
        except OSError:
            return 0.0

    def _is_running(self) -> bool:
        if not self._has_ended:
            try:
                pid, status = _posix().waitpid(self._pid, os.WNOHANG)
            except ChildProcessError:  # The application has collected it, so its ID may be reused.
                self._has_ended = True
            else:
                if pid:
                    self._has_ended, self._status = True, os.waitstatus_to_exitcode(status)
        return not self._has_ended

    def kill(self) -> None:
        if self._is_running():
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)

    async def reap(self) -> None:
        for _ in range(_REAP_POLLS_MAX):
            if not self._is_running():
                return
            await asyncio.sleep(_REAP_SECONDS)

    def cause_of_death(self) -> str:
        if self._status == _FORBIDDEN_STATUS:
            return "the application's code has tried to use a file, a socket or another program"
        if self._status is not None and self._status < 0:
            return f"it was ended by signal {-self._status}"
        return "it has ended without a result"


def _fork(work: Callable[[], Iterable[bytes]], pipe: int, confined: bool, niceness: int) -> int:
    import ctypes  # A member with a small state never needs it.

    libc, parent, posix = ctypes.CDLL(None), os.getpid(), _posix()
    # A collection in the child could run the finalizers of the parent's garbage.
    collects = gc.isenabled()
    gc.disable()
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        with warnings.catch_warnings():
            # Python warns that the child of a process with threads may hang, which the parent notices.
            warnings.simplefilter("ignore", DeprecationWarning)
            if not (pid := posix.fork()):
                try:
                    if end_with_parent(parent):
                        _be_child(work, pipe, confined, niceness, libc)
                finally:
                    os._exit(1)
        return int(pid)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        if collects:
            gc.enable()


def end_with_parent(parent: int) -> bool:
    """Have this child killed when its parent ends. Return False if that fails, or comes too late."""
    import ctypes

    is_tied = ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)) == 0
    return is_tied and os.getppid() == parent


def offer_to_oom_killer() -> None:
    """If memory runs out, the kernel is to kill this child rather than the member."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")


def _be_child(
    work: Callable[[], Iterable[bytes]], pipe: int, confined: bool, niceness: int, libc: Any
) -> NoReturn:
    posix = _posix()
    pipe = _close_all_but(pipe)
    offer_to_oom_killer()
    with suppress(OSError):
        os.nice(niceness)
    gc.freeze()
    gc.enable()
    if confined:
        _confine()

    def send(data: bytes) -> None:
        left = memoryview(len(data).to_bytes(_LENGTH_BYTES) + data)
        while left:
            left = left[posix.write(pipe, left) :]

    sent = 0
    for message in filter(None, work()):
        send(message)
        # The parent now holds these bytes, so the child returns their memory to the system.
        if (sent := sent + len(message)) > _TRIM_BYTES and hasattr(libc, "malloc_trim"):
            libc.malloc_trim(0)
            sent = 0
    send(b"")
    os._exit(0)


def _close_all_but(pipe: int) -> int:
    """Close all descriptors except for the pipe, and return its new number."""
    import fcntl

    posix = _posix()
    pipe = fcntl.fcntl(pipe, fcntl.F_DUPFD, 3)  # It may have the number of a standard stream.
    null = posix.open(os.devnull, os.O_RDWR)
    for standard in range(3):
        posix.dup2(null, standard)
    posix.closerange(3, pipe)
    posix.closerange(pipe + 1, max(os.sysconf("SC_OPEN_MAX"), pipe + 1))
    return pipe


def _confine() -> None:
    import resource

    def end_if_outside(event: str, arguments: Any) -> None:
        if event.startswith(_OUTSIDE):
            os._exit(_FORBIDDEN_STATUS)

    resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))  # for libraries in C, which announce nothing
    sys.addaudithook(end_if_outside)
