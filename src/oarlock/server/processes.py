"""Runs clusters of real processes on this machine, for the demo, the benchmarks and the integration tests.

A `ProcessCluster` starts members with etcd's flags, so it can run either `oarlock serve` or etcd. Each
member's data and log output are kept in the cluster's directory, so both survive SIGKILL. A `ProcessCluster`
only sends signals to processes that it has started. On Linux with `setpriv`, the members are killed when
their parent exits.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from ssl import SSLContext
from typing import TYPE_CHECKING

from oarlock.decoders import json_decoder
from oarlock.errors import OarlockError
from oarlock.host.ports import HOST as HOST
from oarlock.host.ports import PortReservation as PortReservation
from oarlock.runtime.startup import connected, unfinished
from oarlock.runtime.status import Status

if TYPE_CHECKING:
    from oarlock.server.demo_certificates import DemoCertificates

OARLOCK = (sys.executable, "-m", "oarlock.cli", "serve")
_POLL_SECONDS = 0.02
_LOG_TAIL_LINES = 15
TIMEOUT = 60.0
"""Timeout for a start or a shutdown.

Starting or stopping usually takes a second, but a dozen fsyncs on a busy disk may take twenty seconds. If a
member exits, the wait ends immediately.
"""


class ProcessError(OarlockError):
    """A member did not start, respond or stop as requested. The message shows the member's latest output."""


def _die_with_parent() -> Sequence[str]:
    """Return a command prefix that makes the kernel kill the child process when its parent thread exits.

    If this process exits before the parent-death signal is set, the command is not run.
    """
    setpriv = shutil.which("setpriv")
    if setpriv is None:
        return ()
    return (setpriv, "--pdeathsig", "KILL", "sh", "-c", '[ "$PPID" = "$0" ] && exec "$@"', str(os.getpid()))


class MemberProcess:
    """A member that runs as a process on this machine, and can be started, stopped and killed."""

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        directory: Path,
        client_port: int,
        peer_url: str,
        ssl: SSLContext | None = None,
    ) -> None:
        self.name = name
        self.command = list(command)
        self.directory = directory
        self.client_port = client_port
        self.peer_url = peer_url
        self.ssl = ssl
        """The TLS context for HTTP/1.1 requests to the member, if it accepts only TLS."""
        self.environment: Mapping[str, str] = {}
        """Extra environment variables. Set PYTHONPATH here to run another release of Oarlock."""
        self.cluster: Sequence[MemberProcess] = (self,)
        """All members of its cluster, whether they run or not."""
        self.log_file = directory / f"{name}.log"
        self.stopped = False
        """Whether the process is stopped by SIGSTOP."""
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        return f"{HOST}:{self.client_port}"

    @property
    def pid(self) -> int:
        return self._process.pid if self._process else 0

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self, environment: Mapping[str, str] | None = None) -> None:
        """Start the process, and return immediately; `wait_ready` waits until it has started."""
        if self.running:
            raise ProcessError(f"member {self.name} is already running")
        with self.log_file.open("ab") as log:
            self._process = subprocess.Popen(
                [*_die_with_parent(), *self.command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env={**os.environ, **self.environment, **(environment or {})},
                start_new_session=True,  # keep it out of the terminal's Ctrl-C
            )
        self.stopped = False

    def signal(self, number: signal.Signals) -> None:
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process to exit."""
        self.signal(signal.SIGKILL)
        if self._process is not None:
            self._process.wait()
        self.stopped = False

    def freeze(self) -> None:
        """Send SIGSTOP, and wait until the process has stopped. Its connections stay open."""
        if self.running:
            self.signal(signal.SIGSTOP)
            # A process with several threads stops a little later than kill() returns.
            os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            self.stopped = True

    def thaw(self) -> None:
        """Resume a frozen process with SIGCONT."""
        self.signal(signal.SIGCONT)
        self.stopped = False

    def terminate(self, timeout: float = TIMEOUT) -> int:
        """Send SIGTERM, and wait for a clean shutdown.

        Returns:
            The exit code.

        Raises:
            ProcessError: The process did not exit in time.
        """
        if self.stopped:
            self.thaw()
        self.signal(signal.SIGTERM)
        return self.wait(timeout)

    def wait(self, timeout: float) -> int:
        """Wait for the process to exit, and return its exit code.

        Raises:
            ProcessError: The process did not exit in time.
        """
        if self._process is None:
            return 0
        try:
            return self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise ProcessError(
                f"member {self.name} did not stop in {timeout:g} s\n{self.log_tail()}"
            ) from None

    def log_tail(self, lines: int = _LOG_TAIL_LINES) -> str:
        """The end of the member's output, for an error message."""
        try:
            text = self.log_file.read_text(errors="replace")
        except OSError:
            return ""
        return "\n".join(f"    {self.name}: {line}" for line in text.splitlines()[-lines:])

    async def wait_ready(self, timeout: float = TIMEOUT, page: str = "/health") -> None:
        """Wait until this member serves, and it and the members that it reaches have finished starting.

        See `wait_serving` for the arguments and errors.
        """
        await self.wait_serving(timeout, page)
        await _wait_started([self], timeout)

    async def wait_serving(self, timeout: float = TIMEOUT, page: str = "/health") -> None:
        """Wait until `page` returns status 200, even if startup steps are unfinished.

        Args:
            page: ``/health`` to wait until the member knows a leader and serves requests, or ``/readyz``
                (which etcd 3.5 lacks) to wait until it has also caught up.

        Raises:
            ProcessError: The process exited, or did not respond in time.
        """
        deadline = time.monotonic() + timeout
        while True:
            if not self.running:
                raise ProcessError(f"member {self.name} exited while starting\n{self.log_tail()}")
            if await http_status(self.client_port, page, self.ssl) == 200:
                return
            if time.monotonic() > deadline:
                raise ProcessError(f"member {self.name} was not ready after {timeout:g} s\n{self.log_tail()}")
            await asyncio.sleep(_POLL_SECONDS)

    async def status(self) -> Status | None:
        """Return the member's status; None if it does not respond, or is etcd, which has no such page."""
        if not self.running or self.stopped:
            return None
        code, page = await http_get(self.client_port, "/status", ssl=self.ssl)
        return json_decoder(Status).decode(page) if code == 200 else None


async def _wait_started(members: Sequence[MemberProcess], timeout: float) -> None:
    """Wait until these members, and those to which they are connected, have finished their startup steps."""
    deadline = time.monotonic() + timeout
    while work := unfinished(await _statuses_around(members)):
        if time.monotonic() > deadline:
            output = "\n".join(member.log_tail() for member in members)
            raise ProcessError(f"the start was unfinished after {timeout:g} s: {'; '.join(work)}\n{output}")
        await asyncio.sleep(_POLL_SECONDS)


async def _statuses_around(members: Sequence[MemberProcess]) -> list[Status]:
    others = dict.fromkeys(other for member in members for other in member.cluster if other not in members)
    own = [status for member in members if (status := await member.status())]
    reached = {peer for status in own for peer in connected(status)}
    return own + [status for other in others if (status := await other.status()) and status.id in reached]


async def http_get(
    port: int, target: str, timeout: float = 10.0, ssl: SSLContext | None = None
) -> tuple[int, bytes]:
    """Send an HTTP/1.1 GET to this machine, and return status and body. Status 0 means no response."""
    try:
        async with asyncio.timeout(timeout):
            reader, writer = await asyncio.open_connection(HOST, port, ssl=ssl)
            try:
                writer.write(f"GET {target} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n".encode())
                answer = await reader.read(1 << 20)
                while chunk := await reader.read(1 << 20):
                    answer += chunk
            finally:
                writer.transport.abort()  # nothing more is needed from the connection
    except OSError, TimeoutError:
        return 0, b""
    head, _, body = answer.partition(b"\r\n\r\n")
    words = head.split(b" ", 2)
    return (int(words[1]) if len(words) > 1 and words[1].isdigit() else 0), body


async def http_status(port: int, target: str, ssl: SSLContext | None = None) -> int:
    return (await http_get(port, target, ssl=ssl))[0]


class ProcessCluster:
    """A cluster of members m1 … mN with their data below `directory`. Use it as an async context manager.

    Leaving the context kills the members that are still running.

    Args:
        size: Number of members.
        program: The command that runs a member, without its flags.
        flags: Additional flags for all members.
        tls: The TLS certificates for members and clients. If `tls` is None, no connection uses TLS.
        environments: Additional environment variables for each member, by its name, such as "m1".
    """

    def __init__(
        self,
        directory: Path,
        size: int = 3,
        *,
        program: Sequence[str] = OARLOCK,
        flags: Sequence[str] = (),
        tls: DemoCertificates | None = None,
        environments: Mapping[str, Mapping[str, str]] | None = None,
    ) -> None:
        self.directory = directory
        self._environments = environments or {}
        self._ports = PortReservation()
        self._program = tuple(program)
        self._flags = (*(tls.server_flags if tls else ()), *flags)
        self._scheme = "https" if tls else "http"
        self.ssl = tls.context() if tls else None
        """The TLS context for clients, which also applies to endpoints without https://."""
        self._http_ssl = tls.context(protocols=()) if tls else None
        names = [f"m{number}" for number in range(1, size + 1)]
        peer_ports = {name: self._ports.take() for name in names}
        initial = ",".join(f"{name}={self._scheme}://{HOST}:{peer_ports[name]}" for name in names)
        self.members: list[MemberProcess] = []
        directory.mkdir(parents=True, exist_ok=True)
        for name in names:
            joins = ("--initial-cluster", initial, "--initial-cluster-state", "new")
            self._make(name, peer_ports[name], joins)

    def _make(self, name: str, peer_port: int, joins: Sequence[str]) -> MemberProcess:
        client_port = self._ports.take()
        peer_url, client_url = (f"{self._scheme}://{HOST}:{port}" for port in (peer_port, client_port))
        command = [
            *self._program,
            *("--name", name, "--data-dir", str(self.directory / name)),
            *("--listen-client-urls", client_url, "--advertise-client-urls", client_url),
            *("--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url),
            *joins,
            *self._flags,
        ]
        member = MemberProcess(name, command, self.directory, client_port, peer_url, self._http_ssl)
        member.environment = self._environments.get(name, {})
        member.cluster = self.members
        self.members.append(member)
        return member

    def new_member(self, asks: MemberProcess | None = None) -> MemberProcess:
        """Create one more member without starting it.

        Add the new member's `peer_url` to the cluster before you start the member.

        Args:
            asks: The existing member through which the new one joins; by default the first one.
        """
        join = ("--join", (asks or self.members[0]).peer_url)
        return self._make(f"m{len(self.members) + 1}", self._ports.take(), join)

    @property
    def endpoints(self) -> list[str]:
        return [member.endpoint for member in self.members]

    def start(self) -> None:
        for member in self.members:
            member.start()

    async def wait_ready(self, timeout: float = TIMEOUT) -> None:
        """Wait until every running member serves, and has finished its startup steps."""
        running = [member for member in self.members if member.running]
        await asyncio.gather(*(member.wait_serving(timeout) for member in running))
        await _wait_started(running, timeout)

    def kill(self) -> None:
        """Send SIGKILL to all members at once, so that none sees the others fail, and reap them."""
        for member in self.members:
            member.signal(signal.SIGKILL)
        for member in self.members:
            member.kill()

    def close(self) -> None:
        self.kill()
        self._ports.close()

    async def __aenter__(self) -> ProcessCluster:
        self.start()
        try:
            await self.wait_ready()
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
