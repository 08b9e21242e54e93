"""The tutorial "Take an application to production" works as shown, and so do the members that it leads to."""

import contextlib
import os
import re
import runpy
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Counter
from oarlock.server.processes import HOST, PortReservation
from tests.fork_server import ALSO_PRELOAD
from tests.polling import PATIENCE, insist, until
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.processes

TUTORIAL = ROOT / "docs/application.md"


class Shell:
    """Runs the tutorial's commands in the working directory, on free ports."""

    def __init__(self, ports: PortReservation) -> None:
        shown = (7001, 7002, 7003, 8001, 8002, 8003)
        self.addresses = {f"127.0.0.1:{port}": f"{HOST}:{ports.take()}" for port in shown}
        self.servers: dict[str, subprocess.Popen[bytes]] = {}

    def _with_free_ports(self, text: str) -> str:
        return re.sub(r"127\.0\.0\.1:\d+", lambda shown: self.addresses[shown[0]], text)

    def run(self, script: str) -> str:
        command = ["bash", "-ec", self._with_free_ports(script)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def expect(self, script: str, shown: str) -> None:
        """Repeat a script until it prints what the page shows, since an election may fail any request."""

        def claims() -> None:
            assert re.sub(r"\d{4}-\d\d-\d\d [\d:]{8}", "…", self.run(script)) == shown

        insist(claims)

    def start(self, name: str, line: str) -> None:
        """Start gunicorn without a shell, so that it can be forked."""
        variables, _, arguments = self._with_free_ports(line).partition("gunicorn")
        settings = dict(re.findall(r"(\w+)=(\S+)", Path("settings").read_text() + variables))
        options = ["--timeout=120", "--graceful-timeout=120", "--no-control-socket"]
        command = [sys.executable, "-m", "gunicorn", *options, *arguments.split()]
        self.servers[name] = subprocess.Popen(command, env=os.environ | settings)

    def until_healthy(self, name: str) -> None:
        self.expect(f"curl --fail 127.0.0.1:{8001 + 'abc'.index(name)}/health > /dev/null", "")

    def stop(self, names: str) -> None:
        for name in names:
            self.servers[name].terminate()
        for name in names:
            self.servers.pop(name).wait(PATIENCE)


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fork_programs: None) -> Iterator[Shell]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    # gunicorn is not preloaded, because it would keep the working directory of the first test.
    monkeypatch.setenv(ALSO_PRELOAD, "flask oarlock.sync.replica oarlock.sqlite.machine")
    monkeypatch.setenv("no_proxy", "*")
    with contextlib.closing(PortReservation()) as ports:
        shell = Shell(ports)
        try:
            yield shell
        finally:
            shell.stop("".join(shell.servers))


@pytest.mark.lengthy
@pytest.mark.peers
def test_members_that_began_empty_get_the_file_with_the_current_class(shell: Shell, tmp_path: Path) -> None:
    before, _, app, later_notes = blocks(TUTORIAL, "python")
    move_in, start_three, *_ = blocks(TUTORIAL, "sh")
    lines = dict(zip("abc", start_three.splitlines(), strict=True))
    [restore] = re.findall(r"`(oarlock replica restore [^`]+)`", TUTORIAL.read_text())

    def start_all() -> None:
        for name, line in lines.items():
            shell.start(name, line)
        for name in lines:
            shell.until_healthy(name)

    exec(before, {})
    Path("notes.py").write_text(later_notes)
    # The three hosts share one file system here, so each has a directory in the place of /var/lib/notes.
    Path("app.py").write_text(app.replace('f"data/{name}"', f'f"{tmp_path}/hosts/{{name}}"'))
    shell.run(move_in)  # This restores the file where no member looks for it.
    start_all()
    shell.expect("curl 127.0.0.1:8002/notes", "[]\n")

    shell.stop("abc")
    shell.run("mkdir -p aside backups; mv hosts backups aside")
    for name in lines:
        on_host = restore.replace("/var/lib/notes", f"{tmp_path}/hosts/{name}")
        shell.run(". ./settings; " + on_host.replace("--name a", f"--name {name}"))
    start_all()
    migrated = '[{"body":"needs paint","saved":"…","size":11,"title":"boat"}]\n'
    shell.expect("curl 127.0.0.1:8002/notes", migrated)


def test_a_file_moves_in_is_migrated_and_returns_from_a_backup(shell: Shell) -> None:
    before, notes, app, later_notes = blocks(TUTORIAL, "python")
    move_in, start_three, first_calls, later_calls, lose_disks = blocks(TUTORIAL, "sh")
    first_answers, later_answers = blocks(TUTORIAL, "text")
    lines = dict(zip("abc", start_three.splitlines(), strict=True))

    exec(before, {})
    Path("notes.py").write_text(notes)
    Path("app.py").write_text(app.replace("log_every=10", "log_every=1"))
    shell.run(move_in)
    for name, line in lines.items():
        shell.start(name, line)
    for name in lines:
        shell.until_healthy(name)
    shell.expect(first_calls, first_answers)

    Path("notes.py").write_text(later_notes)
    for name in "ab":  # A majority is enough for the upgrade. Member c gets its new build below.
        shell.stop(name)
        shell.start(name, lines[name])
        shell.until_healthy(name)
    shell.expect(later_calls, later_answers)

    def is_shipped() -> None:
        """The next backup is an hour away, so only the shipped log has the upgrade and the last note."""
        assert list(Path("backups").glob("*.pieces/*.piece"))
        trial = Path(tempfile.mkdtemp(dir="."), "data")
        oarlock.restore("backups", trial, name="a", initial_cluster="a=http://127.0.0.1:7001")
        oarlock.replay(saved := runpy.run_path("notes.py")["Notes"](), trial)
        assert saved.read()[-1]["body"] == "oiled"

    insist(is_shipped)
    shell.stop("abc")
    shell.run(lose_disks)
    for name, line in lines.items():
        shell.start(name, line)
    for name in lines:
        shell.until_healthy(name)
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
        monkeypatch.setenv("BACKUPS", str(tmp_path / "backups"))
        program = program.replace("7201", f'"http://{HOST}:{ports.take()}"')
        program = program.replace("shared=True", "shared=False")  # The tutorial covers that costly setting.
        exec(program.replace("/var/lib", str(tmp_path)), names := {"Shop": Counter[str]})
        with contextlib.closing(names["replica"]) as replica:
            assert replica.within(PATIENCE).submit(Counter.add, "visits") == 1
            insist(is_backed_up)


async def test_the_member_in_the_guide_to_backups_writes_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    [program] = blocks(ROOT / "docs/guide/backup.md", "python")
    with contextlib.closing(PortReservation()) as ports:
        names = {"oarlock": oarlock, "Shop": Counter[str], "peers": f"a=http://{HOST}:{ports.take()}"}
        names["secret"] = "the secret of the guide to backups"
        exec(re.sub(r's3://[^"]*', "backups", program), names)
        async with names["replica"] as replica:
            await replica.within(PATIENCE).submit(Counter.add, "visits")
            await until(lambda: list(tmp_path.glob("backups/*.backup")))
