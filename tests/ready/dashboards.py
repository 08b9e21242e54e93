"""Ready members and `oarlock replica dashboard` as processes, for the tests of the page and of its server."""

import asyncio
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from oarlock.cli import run
from oarlock.ready.statuses import gather_statuses
from oarlock.runtime.status import Status
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, have_started, insist

OARLOCK = [sys.executable, "-u", "-m", "oarlock.cli", "replica"]
_TOLERANT_OARLOCK = str(Path(__file__).parents[1] / "tolerant_oarlock.py")


class ReadyCluster:
    """The members of `oarlock replica init`, with its files unchanged."""

    def __init__(self, directory: Path, names: str, parts: ExitStack) -> None:
        self.admin, self.client = directory / "admin.toml", directory / "client.toml"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._directory, self._parts = directory, parts
        self._ports = parts.enter_context(closing(PortReservation()))
        hosts = [f"{name}={HOST}:{self._client_port()}" for name in names]
        assert run(["replica", "init", str(directory), *hosts, "--days", "400"]) == 0
        parts.callback(lambda: self.kill(*self.processes))
        self.start(*names)

    def _client_port(self) -> int:
        """Reserve a port together with the peer port and the monitoring port that follow from it."""
        while True:
            port = self._ports.take()
            with suppress(OSError):
                for other in (port - 100, port + 100):
                    self._parts.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((HOST, other))
                    socket.create_server((HOST, other)).close()
                return port

    def start(self, *names: str) -> None:
        for name in names:
            with (self._directory / f"{name}.log").open("ab") as log:
                command = [*OARLOCK, "serve", "--config", str(self._directory / f"{name}.toml")]
                self.processes[name] = subprocess.Popen(command, stderr=log)

    def kill(self, *names: str) -> None:
        for name in names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def wait_until_level(self) -> None:
        """Wait until the running members have started, and have applied the same entries."""

        def claims() -> None:
            found = asyncio.run(gather_statuses(self.admin, PATIENCE)).values()
            statuses = [each for each in found if isinstance(each, Status)]
            assert len(statuses) == len(self.processes)
            have_started(statuses)
            assert len({each.applied_index for each in statuses}) == 1

        insist(claims)


@contextmanager
def ready_cluster(directory: Path, names: str) -> Iterator[ReadyCluster]:
    with ExitStack() as parts:
        cluster = ReadyCluster(directory, names, parts)
        with ThreadPoolExecutor(1) as thread:  # Playwright holds this thread's event loop.
            thread.submit(cluster.wait_until_level).result()
        yield cluster


@contextmanager
def dashboard(*options: object) -> Iterator[str]:
    """Run the dashboard as a user starts it, and yield its address. It must end without a complaint."""
    program = sys.executable, "-u", "-P", _TOLERANT_OARLOCK, "replica", "dashboard"
    command = [*program, "--no-browser", "--port", "0", "--timeout", "20", *map(str, options)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            if address := re.search(r"http://\S+", process.stdout.readline()):
                yield address[0]
        finally:
            process.terminate()
            complaints = process.communicate()[1]
            sys.stderr.write(complaints)
        assert (process.returncode, complaints) == (0, "")
