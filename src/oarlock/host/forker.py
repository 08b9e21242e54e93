"""`Forker`: a process that is split off early, and forks the children that its parent asks for.

A child of a running program would inherit locks without their threads, and SQLite's belief that it holds the
parent's file locks. The forker's children get the program as it was at the split. On Linux, all of them end
with the parent, also after `kill -9`.
"""

import gc
import os
import signal
import socket
import stat
import threading
import time
import traceback
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path

from oarlock.host.concurrency.threads import has_greenlets
from oarlock.host.forked_work import end_with_parent, offer_to_oom_killer
from oarlock.host.forks import keep_from_children
from oarlock.host.native_threads import native_thread
from oarlock.host.unix import fcntl

PID_BYTES = 4
_NUMBER_BYTES = 8
_STOPPED_SECONDS = 0.1
"""For how long a child may be stopped. The processes of a suspended program continue one by one."""


def obstacle_to_split(ignored: Collection[int]) -> str:
    """Return why a child could not do this process's work, or "". Raises `OSError` without /proc.

    Args:
        ignored: The descriptors that no child will use.
    """
    if has_greenlets():
        return "gevent has patched the standard library"
    others = [each.name for each in threading.enumerate() if each is not threading.current_thread()]
    if thread := others[0] if others else native_thread():
        return f"the thread {thread!r} was started"
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):  # That was the listing's own descriptor.
            target = os.readlink(link)
            if int(link.name) not in ignored and not _can_share(int(link.name)):
                return f"{target} was opened"
    return ""


def _can_share(descriptor: int) -> bool:
    """Whether it only takes output, as a log does. Otherwise, a process could read another one's data."""
    if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
        return fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY
    borrowed = socket.socket(fileno=descriptor)
    try:
        return borrowed.type == socket.SOCK_DGRAM
    finally:
        borrowed.detach()


class Forker:
    """The parent's end. Create it in the main thread, unless there is an `obstacle_to_split`.

    Args:
        work: Runs in each child, with its socket to the parent. The child ends when this returns.

    Raises:
        OSError: The process cannot be started.
    """

    def __init__(self, work: Callable[[socket.socket], None]) -> None:
        self._control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            keep_from_children(self._control)
            self._pid = _fork("oarlock-forker", partial(_serve, theirs, work))
        self._control.setblocking(False)
        self._count = 0

    def fork(self) -> tuple[int, socket.socket]:
        """Ask for a child, and return its number and a socket to it. Raises `OSError`.

        The first `PID_BYTES` on that socket are the child's process ID. No other process can get that ID
        before `release`.
        """
        self._count += 1
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                keep_from_children(ours)
                socket.send_fds(self._control, [self._count.to_bytes(_NUMBER_BYTES)], [theirs.fileno()])
            except OSError:
                ours.close()
                raise
        return self._count, ours

    def release(self, number: int) -> None:
        """Have a child killed and collected."""
        with suppress(OSError):
            self._control.send(number.to_bytes(_NUMBER_BYTES))

    def close(self) -> None:
        """End the forker, and with it all children."""
        self._control.close()
        with suppress(ChildProcessError):  # The program may collect all children of its process.
            if not os.waitpid(self._pid, os.WNOHANG)[0]:
                _end(self._pid)


def _fork(name: str, work: Callable[[], None]) -> int:
    parent = os.getpid()
    if pid := os.fork():
        return pid
    try:
        if end_with_parent(parent):
            with suppress(OSError):
                Path("/proc/self/comm").write_text(name)
            work()
    except ConnectionError:
        pass  # The parent has left.
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(0)  # The program's exit handlers belong to the parent.


def _serve(control: socket.socket, work: Callable[[socket.socket], None]) -> None:
    gc.freeze()  # A collection in a child would copy all pages.
    control.setblocking(True)
    keep_from_children(control)
    # A supervisor sends these to all processes, but the parent decides when its work ends.
    for each in (signal.SIGINT, signal.SIGTERM):
        signal.signal(each, lambda *_: None)
    signal.signal(signal.SIGCHLD, _kill_stopped_children)
    children: dict[bytes, int] = {}
    while True:
        number, descriptors, _, _ = socket.recv_fds(control, _NUMBER_BYTES, 1)
        if not number:
            return
        if number in children:
            _end(children.pop(number))
        for descriptor in descriptors:
            with socket.socket(fileno=descriptor) as connection, suppress(OSError):
                connection.setblocking(True)
                children[number] = _fork("oarlock-reader", partial(_be_child, connection, work))
                connection.sendall(children[number].to_bytes(PID_BYTES))


def _be_child(connection: socket.socket, work: Callable[[socket.socket], None]) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    connection.set_inheritable(False)
    keep_from_children(connection)
    offer_to_oom_killer()
    work(connection)


def _kill_stopped_children(*_: object) -> None:
    """A stopped child would keep its locks, for which its parent may be waiting."""
    with suppress(ChildProcessError):
        if os.waitid(os.P_ALL, 0, os.WSTOPPED | os.WNOHANG | os.WNOWAIT) is None:
            return
        time.sleep(_STOPPED_SECONDS)
        while (stopped := os.waitid(os.P_ALL, 0, os.WSTOPPED | os.WNOHANG)) is not None:
            os.kill(stopped.si_pid, signal.SIGKILL)


def _end(child: int) -> None:
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
