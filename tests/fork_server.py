"""Starts members by forking a process that has already imported Oarlock.

Imports are most of a member's startup time, and the tests start hundreds of members. A forked member is
still a real process with its own session, environment and log file. `install` makes `MemberProcess` use this
server for Oarlock's own programs; other programs and other releases are executed as usual.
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
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pytest

PRELOADED = ("oarlock.cli.serve", "oarlock.server.serve", "oarlock.library.replica", "uvloop")
_POLL_SECONDS = 0.005


class ForkServer:
    """The client of a fork server, which is started on first use."""

    def __init__(self) -> None:
        self._environment = dict(os.environ)
        self._lock = threading.Lock()
        self._running: tuple[subprocess.Popen[bytes], Connection] | None = None

    def can_run(self, command: list[str], environment: Mapping[str, str]) -> bool:
        """Whether a fork behaves like a new interpreter with this command and environment."""
        return (
            command[0] == sys.executable
            and (command[1:3] == ["-m", "oarlock.cli"] or command[1].endswith(".py"))
            and _python_variables(environment) == _python_variables(self._environment)
        )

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


def _python_variables(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if name.startswith("PYTHON")}


class ForkedProcess:
    """The part of `subprocess.Popen` that `MemberProcess` uses, for a child of the fork server."""

    def __init__(self, server: ForkServer, pid: int) -> None:
        self.pid = pid
        self._server = server
        self._lock = threading.Lock()
        self._code: int | None = None

    def poll(self) -> int | None:
        with self._lock:
            if self._code is None:
                # The process remains a zombie until it is reaped here, so its ID cannot be reused.
                state = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[0]
                if state == "Z":
                    self._code = self._server.call("reap", self.pid)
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


def install(server: ForkServer, patch: pytest.MonkeyPatch) -> None:
    """Make `MemberProcess` fork its processes where possible."""
    from oarlock.server.processes import MemberProcess

    execute, freeze_child = MemberProcess.start, MemberProcess.freeze

    def start(member: Any, environment: Mapping[str, str] | None = None) -> None:
        variables = {**os.environ, **member.environment, **(environment or {})}
        if member.running or not server.can_run(member.command, variables):
            return execute(member, environment)
        member.log_file.touch()
        place = os.path.abspath(member.directory), os.path.abspath(member.log_file)
        pid = server.call("fork", member.command[1:], variables, *place)
        member._process, member.stopped = ForkedProcess(server, pid), False

    def freeze(member: Any) -> None:
        if not isinstance(member._process, ForkedProcess):
            freeze_child(member)
        elif member.running:
            member.signal(signal.SIGSTOP)
            server.call("wait until stopped", member.pid)
            member.stopped = True

    patch.setattr(MemberProcess, "start", start)
    patch.setattr(MemberProcess, "freeze", freeze)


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


def _run(arguments: list[str], environment: dict[str, str], directory: str, log_file: str) -> None:
    """Do what `python ARGUMENTS` does."""
    os.setsid()
    os.chdir(directory)
    with open(os.devnull, "rb") as nothing, open(log_file, "ab") as log:
        for file, descriptor in ((nothing, 0), (log, 1), (log, 2)):
            os.dup2(file.fileno(), descriptor)
    os.environ.clear()
    os.environ.update(environment)
    sys.orig_argv = [sys.executable, *arguments]
    if arguments[0] == "-m":
        sys.argv = arguments[1:]
        runpy.run_module(arguments[1], run_name="__main__")
    else:
        sys.argv = arguments
        runpy.run_path(arguments[0], run_name="__main__")


if __name__ == "__main__":
    for name in PRELOADED:
        importlib.import_module(name)
    gc.freeze()
    with Connection(os.dup(0)) as control:
        forked = _serve(control)
    if forked is not None:
        _run(*forked)
