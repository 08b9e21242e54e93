"""`Members`: ready members in real processes, which a test can freeze, kill and restart."""

import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import msgspec

from oarlock.cli import run
from oarlock.monitoring.status_pages import open_page
from oarlock.runtime.status import Status
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, have_started, insist


class Members:
    """Three ready members, with TLS and tokens."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory, self._stack = directory, stack
        assert run(["replica", "init", str(directory), *(f"{name}={HOST}" for name in "abc")]) == 0
        reservation = stack.enter_context(closing(PortReservation()))
        self._ports = {f"7{kind}0{number}": reservation.take() for kind in "012" for number in "123"}
        for path in directory.glob("*.toml"):
            path.write_text(
                re.sub(r"(?<=:)7[012]0[123]\b", lambda at: str(self._ports[at[0]]), path.read_text())
            )
        self.client_file = str(directory / "client.toml")
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.start("abc")

    def start(self, names: str) -> None:
        for name in names:
            serve = ["replica", "serve", "--config", str(self._directory / f"{name}.toml")]
            self.processes[name] = process = subprocess.Popen([sys.executable, "-m", "oarlock.cli", *serve])
            self._stack.callback(self._stack.enter_context(process).kill)
        insist(lambda: have_started(self._statuses()))

    def leader(self) -> str:
        leaders: list[str] = []

        def has_one() -> None:
            leaders[:] = [
                name for name, each in zip("abc", self._statuses(), strict=True) if each.role == "leader"
            ]
            assert len(leaders) == 1

        insist(has_one)
        return leaders[0]

    @contextmanager
    def frozen(self, names: str) -> Iterator[None]:
        for name in names:
            self.processes[name].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for name in names:
                self.processes[name].send_signal(signal.SIGCONT)

    def replace_tokens(self, old: str, new: str) -> None:
        for name in "abc":
            path = self._directory / f"{name}.toml"
            (draft := path.with_suffix(".new")).write_text(path.read_text().replace(old, new))
            draft.replace(path)

    def _statuses(self) -> list[Status]:
        statuses = []
        for number in "123":
            try:
                with open_page(f"http://{HOST}:{self._ports[f'720{number}']}/status", PATIENCE, None) as page:
                    statuses.append(msgspec.json.decode(page.read(), type=Status))
            except OSError as error:
                raise AssertionError(error) from error
        return statuses
