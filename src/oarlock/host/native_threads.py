"""Finds the threads that a library has started outside Python, beside which a fork is not safe.

A fork runs that library's fork handlers. OpenBLAS's may wait forever for its threads, in the parent and with
the GIL held, and gRPC's may abort the child. Python's own threads can only make the child hang, which
`oarlock.host.forked_work` notices.
"""

import os
import threading
from contextlib import suppress
from pathlib import Path

from oarlock.host.concurrency.threads import unlisted_threads, unpatched

_TASKS = Path("/proc/self/task")
_HARMLESS = ("libuv-worker", "iou-")
"""The names of uvloop's thread pool, for which a fork does not wait, and of the kernel's io_uring threads."""
_OURS = ("oarlock", "asyncio_")
_LOOKS, _LOOK_SECONDS = 5, 0.005


def native_thread() -> str | None:
    """Return the name of one thread that Python has not started, if any. Raises `OSError` without /proc."""
    unknown = {int(task.name) for task in _TASKS.iterdir()} - _python_threads()
    for thread in sorted(unknown):
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has ended.
            name = (_TASKS / str(thread) / "comm").read_text(errors="replace").strip()
            if not name.startswith(_HARMLESS) and _stays_unknown(thread):
                return name
    return None


def has_application_threads() -> bool:
    """Whether the application's modules have started a Python thread in a process of Oarlock's own."""
    others = set(_started_by_threading()) - {threading.main_thread()}
    return any(not thread.name.startswith(_OURS) for thread in others)


def _stays_unknown(thread: int) -> bool:
    """Whether a thread is more than one of Python's that starts or ends, which only the kernel lists."""
    for _ in range(_LOOKS):
        unpatched("time", "sleep")(_LOOK_SECONDS)
        if thread in _python_threads() or not (_TASKS / str(thread)).exists():
            return False
    return True


def _python_threads() -> set[int]:
    listed = {thread.native_id for thread in _started_by_threading() if thread.native_id is not None}
    return listed | unlisted_threads | {os.getpid(), threading.get_native_id()}


def _started_by_threading() -> list[threading.Thread]:
    # A native thread gets a dummy if it calls back into Python, for example to log.
    return [thread for thread in threading.enumerate() if not isinstance(thread, threading._DummyThread)]
