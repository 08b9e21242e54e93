"""Starts members by forking a process that has already imported Oarlock.

Imports are most of a member's startup time, and the tests start hundreds of members. A forked member is
still a real process with its own session, environment and log file. `install` makes `MemberProcess` use this
server for Oarlock's own programs, also of earlier releases, and `install_for_subprocess` does the same for
`subprocess`. Other programs are executed as usual.
"""

from __future__ import annotations

import ctypes
import gc
import importlib
import inspect
import itertools
import os
import runpy
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection
from multiprocessing.reduction import recv_handle, send_handle
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pytest

PRELOADED = (
    *("oarlock.cli.etcd.serve", "oarlock.server.serve", "oarlock.server.settings", "oarlock.library.replica"),
    *("oarlock.server.transient_errors", "encodings.idna", "pkgutil", "uvloop"),
    *("oarlock.cli.etcd.kv", "oarlock.cli.etcd.maintenance", "oarlock.cli.tools.inspect"),
    *("oarlock.cli.serve", "oarlock.cli.kv", "oarlock.cli.maintenance", "oarlock.cli.inspect"),  # until 0.4
    *("oarlock.batteries", "oarlock.sync", "email.parser"),
    *("oarlock.cli.replica.commands", "oarlock.ready.member"),
)
ALSO_PRELOAD = "PYTHON_FORK_SERVER_IMPORTS"
"""An environment variable that names more modules. Like Python's own variables, it selects a server."""
SEGMENT_BYTES = 4 << 20
"""The size of log segments, as on a small disk. Reading 64 MiB would be half the cost of a restart."""
_POLL_SECONDS = 0.005
_PR_SET_CHILD_SUBREAPER = 36
_EXECUTE_CHILD = inspect.signature(subprocess.Popen._execute_child)
_ADOPTION_LOCK = threading.Lock()


class ForkServer:
    """The client of a fork server, which is started on first use."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._lock = threading.Lock()
        self._running: tuple[subprocess.Popen[bytes], Connection] | None = None

    def call(self, *request: object, streams: Sequence[int] = ()) -> Any:
        """Send a request. A new process gets the descriptors in `streams` as its standard streams."""
        with self._lock:
            if self._running is None:
                ours, theirs = socket.socketpair()
                with theirs:
                    process = subprocess.Popen(
                        [sys.executable, "-P", __file__],
                        stdin=theirs,
                        env=self._environment,
                        start_new_session=True,
                    )
                self._running = process, Connection(ours.detach())
            process, connection = self._running
            try:
                connection.send(request)
                for descriptor in streams:
                    send_handle(connection, descriptor, process.pid)
                return connection.recv()
            except BaseException:  # after a timeout, the next call would get this call's reply
                self.close()
                raise

    def close(self) -> None:
        """Stop the server, which kills the members that are still running."""
        if self._running is not None:
            (process, connection), self._running = self._running, None
            connection.close()
            with suppress(subprocess.TimeoutExpired):
                process.wait(timeout=30)
            process.kill()  # in case it is stuck in a request
            process.wait()


class ForkServers:
    """Two fork servers for each combination of Python's environment variables, such as PYTHONPATH.

    The forks of one server share a hash seed, which would hide any dependence on the order of a set. The two
    servers therefore take turns.
    """

    def __init__(self) -> None:
        self._environment = {name: value for name, value in os.environ.items() if not _is_pythons(name)}
        self._servers: dict[tuple[int, frozenset[tuple[str, str]]], ForkServer] = {}
        self._turns = itertools.cycle((0, 1))

    def get(self, environment: Mapping[str, str]) -> ForkServer:
        """Return the server whose forks behave like a new interpreter with this environment."""
        variables = {name: value for name, value in environment.items() if _is_pythons(name)}
        turn = 0 if "PYTHONPATH" in variables else next(self._turns)  # earlier releases are not under test
        return self._servers.setdefault(
            (turn, frozenset(variables.items())), ForkServer(self._environment | variables)
        )

    def close(self) -> None:
        for server in self._servers.values():
            server.close()


def _is_pythons(variable: str) -> bool:
    return variable.startswith("PYTHON")


def is_oarlock(command: list[str]) -> bool:
    return command[:3] == [sys.executable, "-m", "oarlock.cli"]


def is_python(command: list[str]) -> bool:
    """Whether the command runs a script, a module or a string, without options for the interpreter."""
    return command[0] == sys.executable and (command[1] in ("-c", "-m") or command[1].endswith(".py"))


def _can_fork(command: list[str]) -> bool:
    return is_oarlock(command) or (is_python(command) and command[1].endswith(".py"))


class ForkedProcess:
    """The part of `subprocess.Popen` that `MemberProcess` uses, for a child of the fork server."""

    def __init__(self, server: ForkServer, pid: int) -> None:
        self.pid = pid
        self.server = server
        self._lock = threading.Lock()
        self._code: int | None = None

    def poll(self) -> int | None:
        with self._lock:
            if self._code is None:
                # The process remains a zombie until it is reaped here, so its ID cannot be reused.
                state = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[0]
                if state == "Z":
                    self._code = self.server.call("reap", self.pid)
            return self._code

    def send_signal(self, number: int) -> None:
        with self._lock:
            if self._code is None:
                os.kill(self.pid, number)

    def wait(self, timeout: float | None = None) -> int:
        began = time.monotonic()
        while (code := self.poll()) is None:
            if timeout is not None and time.monotonic() - began > timeout:
                raise subprocess.TimeoutExpired(str(self.pid), timeout)
            time.sleep(_POLL_SECONDS)
        return code


def install(servers: ForkServers, patch: pytest.MonkeyPatch) -> None:
    """Make `MemberProcess` fork its processes where possible."""
    from oarlock.server.processes import MemberProcess

    execute, freeze_child = MemberProcess.start, MemberProcess.freeze

    def start(member: Any, environment: Mapping[str, str] | None = None) -> None:
        if member.running or not _can_fork(member.command):
            return execute(member, environment)
        variables = {**os.environ, **member.environment, **(environment or {})}
        server = servers.get(variables)
        request = "fork", member.command[1:], variables, os.path.abspath(member.directory)
        with open(os.devnull, "rb") as null, member.log_file.open("ab") as log:
            pid = server.call(*request, streams=(null.fileno(), log.fileno(), log.fileno()))
        member._process, member.stopped = ForkedProcess(server, pid), False

    def freeze(member: Any) -> None:
        if not isinstance(member._process, ForkedProcess):
            freeze_child(member)
        elif member.running:
            member.signal(signal.SIGSTOP)
            member._process.server.call("wait until stopped", member.pid)
            member.stopped = True

    patch.setattr(MemberProcess, "start", start)
    patch.setattr(MemberProcess, "freeze", freeze)


def install_for_subprocess(
    servers: ForkServers, patch: pytest.MonkeyPatch, accepts: Callable[[list[str]], bool]
) -> None:
    """Make `subprocess.Popen` fork the commands for which `accepts` is true.

    The server orphans the new process, and this process adopts it as a subreaper. `Popen` and asyncio can
    then wait for it like for any other child.
    """
    execute, prctl = subprocess.Popen._execute_child, ctypes.CDLL(None).prctl

    def execute_child(process: Any, *arguments: Any) -> None:
        given = _EXECUTE_CHILD.bind(process, *arguments).arguments
        command = list(map(os.fsdecode, given["args"])) if isinstance(given["args"], list | tuple) else [""]
        if not accepts(command) or any(given[name] for name in ("executable", "preexec_fn", "pass_fds")):
            return execute(process, *arguments)
        variables = dict(os.environ if given["env"] is None else given["env"])
        pipes = [
            given[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        ]
        streams = [inherited if end == -1 else end for inherited, end in enumerate(pipes[:1] + pipes[3::2])]
        request = "fork an orphan", command[1:], variables, os.path.abspath(given["cwd"] or ".")
        with _ADOPTION_LOCK:
            assert prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
            try:
                process.pid = servers.get(variables).call(*request, streams=streams)
            finally:
                prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
        process._child_created = True
        process._close_pipe_fds(*pipes)

    patch.setattr(subprocess.Popen, "_execute_child", execute_child)


# ---- The server's process


def _serve(connection: Connection) -> list[Any] | None:
    """Handle requests until the client disconnects. In a forked child, return the request's arguments."""
    children: set[int] = set()
    while True:
        try:
            request, *arguments = connection.recv()
        except (EOFError, ConnectionError):
            for pid in children:
                os.kill(pid, signal.SIGKILL)
            return None
        if request.startswith("fork"):
            streams = [recv_handle(connection) for _ in range(3)]
            if (result := os.fork() if request == "fork" else _fork_orphan()) == 0:
                return [*arguments, streams]
            if request == "fork":
                children.add(result)
            for descriptor in streams:
                os.close(descriptor)
        elif request == "reap":
            children.remove(arguments[0])
            result = os.waitstatus_to_exitcode(os.waitpid(arguments[0], 0)[1])
        else:
            os.waitid(os.P_PID, arguments[0], os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            result = 0
        with suppress(ConnectionError):  # the next `recv` notices it
            connection.send(result)


def _fork_orphan() -> int:
    """Like `os.fork`, but through an intermediate process that exits immediately."""
    reader, writer = os.pipe()
    try:
        if (intermediate := os.fork()) == 0:
            if (pid := os.fork()) == 0:
                return 0
            os.write(writer, b"%d" % pid)
            os._exit(0)
        assert os.waitpid(intermediate, 0)[1] == 0
        return int(os.read(reader, 32))
    finally:
        os.close(reader)
        os.close(writer)


def _run(arguments: list[str], environment: dict[str, str], directory: str, streams: list[int]) -> None:
    """Do what `python ARGUMENTS` does."""
    os.setsid()
    os.chdir(directory)
    for standard, descriptor in enumerate(streams):
        os.dup2(descriptor, standard)
        os.close(descriptor)
    os.environ.clear()
    os.environ.update(environment)
    if "PYTHONPATH" in environment:
        # Earlier releases unfreeze all objects at the start. Collecting the inherited ones would copy them.
        unfreeze = gc.unfreeze
        gc.unfreeze = lambda: setattr(gc, "unfreeze", unfreeze)
    sys.orig_argv = [sys.executable, *arguments]
    if arguments[0] == "-m":
        sys.argv = arguments[1:]
        sys.path.insert(0, directory)
        runpy.run_module(arguments[1], run_name="__main__")
    elif arguments[0] == "-c":
        sys.argv = ["-c", *arguments[2:]]
        sys.path.insert(0, "")
        main = sys.modules["__main__"] = ModuleType("__main__")
        exec(arguments[1], vars(main))
    else:
        sys.argv = arguments
        sys.path.insert(0, os.path.dirname(os.path.abspath(arguments[0])))
        runpy.run_path(arguments[0], run_name="__main__")


if __name__ == "__main__":
    gc.disable()
    for name in (*PRELOADED, *os.environ.get(ALSO_PRELOAD, "").split()):
        with suppress(ModuleNotFoundError):  # earlier releases have other modules
            importlib.import_module(name)
    if "PYTHONPATH" not in os.environ:  # earlier releases keep their defaults
        importlib.import_module("oarlock.storage.space").SEGMENT_BYTES = SEGMENT_BYTES
        importlib.import_module("oarlock.monitoring.doctor")._SLOW_WRITE_SHARE = float("inf")  # see conftest
        importlib.import_module("oarlock.monitoring.pause_findings").RECENT_SECONDS = 0.0
    gc.freeze()
    gc.enable()
    with Connection(os.dup(0)) as control:
        forked = _serve(control)
    if forked is not None:
        _run(*forked)
