"""Starts members by forking a process that has already imported Oarlock.

Imports are most of a member's startup time, and the tests start hundreds of members. A forked member is
still a real process with its own session, environment and log file. `install` makes `MemberProcess` use this
server for Oarlock's own programs, also of earlier releases. Other programs are executed as usual.
"""

from __future__ import annotations

import gc
import importlib
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pytest

PRELOADED = (
    *("oarlock.cli.serve", "oarlock.server.serve", "oarlock.server.settings", "oarlock.library.replica"),
    *("oarlock.cli.maintenance", "oarlock.server.transient_errors", "encodings.idna", "pkgutil", "uvloop"),
)
SEGMENT_BYTES = 4 << 20
"""The size of log segments, as on a small disk. Reading 64 MiB would be half the cost of a restart."""
_POLL_SECONDS = 0.005


class ForkServer:
    """The client of a fork server, which is started on first use."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._lock = threading.Lock()
        self._running: tuple[subprocess.Popen[bytes], Connection] | None = None

    def call(self, *request: object) -> Any:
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
            _, connection = self._running
            connection.send(request)
            return connection.recv()

    def close(self) -> None:
        """Stop the server, which kills the members that are still running."""
        if self._running is not None:
            process, connection = self._running
            connection.close()
            process.wait()


class ForkServers:
    """One fork server for each combination of Python's environment variables, such as PYTHONPATH."""

    def __init__(self) -> None:
        self._environment = {name: value for name, value in os.environ.items() if not _is_pythons(name)}
        self._servers: dict[frozenset[tuple[str, str]], ForkServer] = {}

    def get(self, environment: Mapping[str, str]) -> ForkServer:
        """Return the server whose forks behave like a new interpreter with this environment."""
        variables = {name: value for name, value in environment.items() if _is_pythons(name)}
        return self._servers.setdefault(
            frozenset(variables.items()), ForkServer(self._environment | variables)
        )

    def close(self) -> None:
        for server in self._servers.values():
            server.close()


def _is_pythons(variable: str) -> bool:
    return variable.startswith("PYTHON")


def _can_fork(command: list[str]) -> bool:
    return command[0] == sys.executable and (
        command[1:3] == ["-m", "oarlock.cli"] or command[1].endswith(".py")
    )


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
        member.log_file.touch()
        directory, log = os.path.abspath(member.directory), os.path.abspath(member.log_file)
        pid = server.call("fork", member.command[1:], variables, directory, log, log)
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


def install_for_commands(servers: ForkServers, patch: pytest.MonkeyPatch) -> None:
    """Make `subprocess.run` fork `oarlock` commands that have no input and whose output is captured."""
    execute = subprocess.run

    def run(command: Any, **options: Any) -> subprocess.CompletedProcess[Any]:
        given = {name for name, value in options.items() if value} - {"cwd", "env", "timeout"}
        words = list(map(str, command)) if isinstance(command, list | tuple) else []
        if words[:3] != [sys.executable, "-m", "oarlock.cli"] or given != {"capture_output", "text"}:
            return execute(command, **options)
        variables = dict(options.get("env") or os.environ)
        server, directory = servers.get(variables), os.path.abspath(options.get("cwd") or ".")
        with tempfile.NamedTemporaryFile("r") as out, tempfile.NamedTemporaryFile("r") as err:
            process = ForkedProcess(
                server, server.call("fork", words[1:], variables, directory, out.name, err.name)
            )
            try:
                code = process.wait(options.get("timeout"))
            finally:
                process.send_signal(signal.SIGKILL)
            return subprocess.CompletedProcess(command, code, out.read(), err.read())

    patch.setattr(subprocess, "run", run)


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
        if request == "fork":
            if (result := os.fork()) == 0:
                return arguments
            children.add(result)
        elif request == "reap":
            children.remove(arguments[0])
            result = os.waitstatus_to_exitcode(os.waitpid(arguments[0], 0)[1])
        else:
            os.waitid(os.P_PID, arguments[0], os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            result = 0
        with suppress(ConnectionError):  # the next `recv` notices it
            connection.send(result)


def _run(arguments: list[str], environment: dict[str, str], directory: str, out: str, err: str) -> None:
    """Do what `python ARGUMENTS` does."""
    os.setsid()
    os.chdir(directory)
    for descriptor, (path, mode) in enumerate(((os.devnull, "rb"), (out, "ab"), (err, "ab"))):
        with open(path, mode) as file:
            os.dup2(file.fileno(), descriptor)
    os.environ.clear()
    os.environ.update(environment)
    # A member unfreezes all objects when it starts. Collecting the inherited ones would copy their pages.
    unfreeze = gc.unfreeze
    gc.unfreeze = lambda: setattr(gc, "unfreeze", unfreeze)
    sys.orig_argv = [sys.executable, *arguments]
    if arguments[0] == "-m":
        sys.argv = arguments[1:]
        runpy.run_module(arguments[1], run_name="__main__")
    else:
        sys.argv = arguments
        runpy.run_path(arguments[0], run_name="__main__")


if __name__ == "__main__":
    gc.disable()
    for name in PRELOADED:
        with suppress(ModuleNotFoundError):  # earlier releases have other modules
            importlib.import_module(name)
    if "PYTHONPATH" not in os.environ:  # earlier releases keep their defaults
        importlib.import_module("oarlock.storage.space").SEGMENT_BYTES = SEGMENT_BYTES
    gc.freeze()
    gc.enable()
    with Connection(os.dup(0)) as control:
        forked = _serve(control)
    if forked is not None:
        _run(*forked)
