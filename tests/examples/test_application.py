"""The tutorial "Take an application to production", and the member of "Before production", work as shown."""

from __future__ import annotations

import contextlib
import os
import re
import runpy
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Counter
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, insist
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.processes

TUTORIAL = ROOT / "docs/application.md"


class Shell:
    """Runs the tutorial's commands in the working directory, on free ports."""

    def __init__(self, ports: PortReservation) -> None:
        shown = (7001, 7002, 7003, 8001, 8002, 8003)
        self.addresses = {f"127.0.0.1:{port}": f"{HOST}:{ports.take()}" for port in shown}
        self.servers: dict[str, subprocess.Popen[bytes]] = {}

    def _bash(self, script: str) -> list[str]:
        return ["bash", "-ec", re.sub(r"127\.0\.0\.1:\d+", lambda shown: self.addresses[shown[0]], script)]

    def run(self, script: str) -> str:
        done = subprocess.run(self._bash(script), capture_output=True, text=True, timeout=2 * PATIENCE)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def expect(self, script: str, shown: str) -> None:
        """Repeat a script until it prints what the page shows, since an election may fail any request."""

        def claims() -> None:
            assert re.sub(r"\d{4}-\d\d-\d\d [\d:]{8}", "…", self.run(script)) == shown

        insist(claims)

    def start(self, name: str, line: str) -> None:
        self.servers[name] = subprocess.Popen(self._bash(f". ./settings; exec env {line}"), process_group=0)

    def until_healthy(self, name: str) -> None:
        self.expect(f"curl --fail 127.0.0.1:{8001 + 'abc'.index(name)}/health > /dev/null", "")

    def stop(self, names: str) -> None:
        """Press Ctrl-C in the terminals of these members."""
        for name in names:
            os.killpg(self.servers[name].pid, signal.SIGINT)
        for name in names:
            self.servers.pop(name).wait(PATIENCE)


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("GUNICORN_CMD_ARGS", "--timeout 120 --no-control-socket")
    monkeypatch.setenv("no_proxy", "*")
    with contextlib.closing(PortReservation()) as ports:
        shell = Shell(ports)
        try:
            yield shell
        finally:
            shell.stop("".join(name for name, server in shell.servers.items() if server.poll() is None))


@pytest.mark.peers
def test_a_file_moves_in_is_migrated_and_returns_from_a_backup(shell: Shell) -> None:
    before, notes, app, later_notes = blocks(TUTORIAL, "python")
    move_in, start_three, first_calls, later_calls, lose_disks = blocks(TUTORIAL, "sh")
    first_answers, later_answers = blocks(TUTORIAL, "text")
    lines = dict(zip("abc", start_three.splitlines(), strict=True))

    exec(before, {})
    Path("notes.py").write_text(notes)
    Path("app.py").write_text(app.replace("every=10", "every=1"))
    shell.run(move_in)
    for name, line in lines.items():
        shell.start(name, line)
    for name in lines:
        shell.until_healthy(name)
    shell.expect(first_calls, first_answers)

    Path("notes.py").write_text(later_notes)
    lines = {name: line.replace("BUILD=1", "BUILD=2") for name, line in lines.items()}
    for name, line in lines.items():
        shell.stop(name)
        shell.start(name, line)
        shell.until_healthy(name)
    shell.expect(later_calls, later_answers)

    def is_backed_up() -> None:
        backups = sorted(Path("backups").glob("*.backup"))
        assert backups
        oarlock.replay(saved := runpy.run_path("notes.py")["Notes"](), backups[-1])
        assert saved.read()[-1]["body"] == "oiled"

    insist(is_backed_up)
    shell.stop("abc")
    shell.run(lose_disks)
    for name, line in lines.items():
        shell.start(name, line)
    shell.expect("curl 127.0.0.1:8003/notes", later_answers.removeprefix("saved\n"))


def test_the_member_for_production_serves_and_backs_itself_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_backed_up() -> None:
        assert list(tmp_path.glob("backups/*.backup"))

    [program] = blocks(ROOT / "docs/guide/production.md", "python")
    with contextlib.closing(PortReservation()) as ports:
        monkeypatch.setenv("MEMBER", "a")
        monkeypatch.setenv("PEERS", f"a=http://{HOST}:{ports.take()}")
        monkeypatch.setenv("SECRET", os.urandom(32).hex())
        monkeypatch.setenv("GIT_SHA", "1")
        monkeypatch.setenv("BACKUPS", str(tmp_path / "backups"))
        program = program.replace("7201", f'"http://{HOST}:{ports.take()}"')
        exec(program.replace("/var/lib", str(tmp_path)), names := {"Shop": Counter[str]})
        with contextlib.closing(names["replica"]) as replica:
            assert replica.within(PATIENCE).submit(Counter.add, "visits") == 1
            insist(is_backed_up)
