"""The README's counter and the tutorial "Replicate a class" work as shown, with real processes."""

import contextlib
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from oarlock import cli
from oarlock.server.processes import PortReservation
from tests.ctrl_c import OWN_CONSOLE, press_ctrl_c
from tests.polling import PATIENCE, insist
from tests.setups.replica import in_setup
from tests.setups.setup import Setup
from tests.test_docs import ROOT, blocks

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("fork_programs")]

TUTORIAL = ROOT / "docs/replicate.md"
SUBMIT_ONCE = """
import oarlock

def submit_once(replica, *call):
    session = None
    while True:
        try:
            session = session or replica.session(3600)
            return replica.resume_session(session.id, 1, 3600).submit(*call)
        except (oarlock.OutcomeUnknown, oarlock.RequestTimeout):
            pass
"""
"""Replaces `submit`, whose result is lost if a busy machine causes an election just then."""


def create_secret(directory: Path) -> None:
    """Run the tutorial's command for this system."""
    command = blocks(TUTORIAL, "sh")[0]
    if sys.platform == "win32":
        command = f'"{sys.executable}" ' + re.search(r"`python (-c .*?)`", TUTORIAL.read_text())[1]
    subprocess.run(command, shell=True, cwd=directory, check=True)


class Terminals:
    """Runs a page's program in one process per member, on free ports."""

    def __init__(self, directory: Path, ports: PortReservation, setup: Setup) -> None:
        self.setup = setup
        self.directory = directory
        self.ports = {str(port): str(ports.take()) for port in (*range(7001, 7005), *range(7201, 7205))}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def with_free_ports(self, text: str) -> str:
        return re.sub(r"\b7[02]0\d\b", lambda port: self.ports[port[0]], text)

    def save(self, file: str, program: str) -> None:
        program = SUBMIT_ONCE + program.replace("replica.submit(", "submit_once(replica, ")
        (self.directory / file).write_text(in_setup(self.with_free_ports(program), self.setup))

    def start(self, command: str) -> None:
        """Start a command such as `python votes.py a`."""
        _, file, name, *rest = self.with_free_ports(command).split()
        with (
            (self.directory / f"{name}.out").open("wb") as output,
            (self.directory / f"{name}.log").open("ab") as log,
        ):
            self.processes[name] = subprocess.Popen(
                [sys.executable, "-u", file, name, *rest],
                cwd=self.directory,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=log,
                creationflags=OWN_CONSOLE,
            )

    def kill(self, name: str) -> None:
        with self.processes.pop(name) as process:
            process.kill()

    def answers(self, name: str) -> list[str]:
        lines = (self.directory / f"{name}.out").read_text().split("\n")[:-1]
        return [line for line in lines if not line.startswith("Type ")]

    def type(self, name: str, line: str) -> str:
        """Type a line in a member's terminal, and return the answer."""
        process, count = self.processes[name], len(self.answers(name))
        process.stdin.write(f"{line}\n".encode())
        process.stdin.flush()

        def has_answered() -> None:
            log = self.directory / f"{name}.log"
            if process.poll() is not None:
                pytest.fail(log.read_text())
            assert len(self.answers(name)) > count, log.read_text()

        insist(has_answered)
        return self.answers(name)[count]


@pytest.fixture
def terminals(tmp_path: Path, setup: Setup) -> Iterator[Terminals]:
    with contextlib.closing(PortReservation()) as ports:
        terminals = Terminals(tmp_path, ports, setup)
        try:
            yield terminals
        finally:
            for name in list(terminals.processes):
                terminals.kill(name)


@pytest.mark.promise
@pytest.mark.setups
def test_the_counter_in_the_readme_survives_the_loss_of_a_process(terminals: Terminals) -> None:
    def shows_total(name: str, total: str) -> None:
        assert terminals.type(name, "") == total

    terminals.save("counter.py", blocks(ROOT / "README.md", "python")[0])
    for name in "abc":
        terminals.start(f"python counter.py {name}")
    assert [terminals.type(name, "5") for name in "abc"] == ["5", "10", "15"]
    assert terminals.type("a", "five").startswith("failed: ")
    insist(lambda: shows_total("a", "15"))
    terminals.kill("a")
    assert terminals.type("b", "1") == "16"
    terminals.start("python counter.py a")
    assert terminals.type("a", "1") == "17"


def test_the_counter_in_the_readme_says_that_the_others_are_missing_and_goes_on(terminals: Terminals) -> None:
    program = terminals.with_free_ports(blocks(ROOT / "README.md", "python")[0])
    (terminals.directory / "counter.py").write_text(
        program.replace("=PEERS)", "=PEERS, request_timeout=0.2)")
    )
    terminals.start("python counter.py a")
    for line in ("5", ""):
        assert terminals.type("a", line).startswith("failed: no answer within 0.2 s")
    terminals.processes["a"].stdin.close()
    assert terminals.processes["a"].wait(PATIENCE) == 0


@pytest.mark.lengthy
@pytest.mark.setups
@pytest.mark.not_with("shared")  # A shared leader would outlive the process that the reader kills.
def test_the_votes_survive_the_leader_and_reach_a_fourth_member(
    terminals: Terminals, capsys: pytest.CaptureFixture[str]
) -> None:
    [program] = blocks(TUTORIAL, "python")
    _, start_three, doctor, start_fourth = blocks(TUTORIAL, "sh")
    first, after_kill, finding, after_restart, on_fourth = blocks(TUTORIAL, "text")
    commands = dict(zip("abc", start_three.splitlines(), strict=True))

    def leader_once_shown(name: str, shown: str) -> str:
        """Wait until a member answers an empty line as the tutorial shows, and return its leader."""
        pattern = re.sub(r"leader: \w", "leader: ([a-d])", shown.strip())

        def claims() -> None:
            assert re.fullmatch(pattern, terminals.type(name, ""))

        insist(claims)
        return re.fullmatch(pattern, terminals.answers(name)[-1])[1]

    terminals.save("votes.py", program)
    create_secret(terminals.directory)
    for command in commands.values():
        terminals.start(command)
    terminals.type("a", "tea")
    terminals.type("b", "coffee")
    leader = [leader_once_shown(name, first) for name in "abc"][-1]

    terminals.kill(leader)
    survivor = min(terminals.processes)
    terminals.type(survivor, "tea")
    assert leader_once_shown(survivor, after_kill) != leader

    def names_the_member_that_is_down() -> None:
        assert cli.run(terminals.with_free_ports(doctor).split()[1:]) == 1
        shown = finding.replace("member c", f"member {leader}").replace("7203", f"720{'_abc'.index(leader)}")
        without_id = partial(re.sub, r" \([0-9a-f]+\)", "")
        assert without_id(terminals.with_free_ports(shown)) in without_id(capsys.readouterr().out)

    insist(names_the_member_that_is_down)

    terminals.start(commands[leader])
    leader_once_shown(leader, after_restart)
    terminals.start(start_fourth)
    leader_once_shown("d", on_fourth)


def test_the_counter_in_the_readme_says_in_one_line_that_its_port_is_taken(terminals: Terminals) -> None:
    terminals.save("counter.py", blocks(ROOT / "README.md", "python")[0])
    with socket.create_server(("127.0.0.1", int(terminals.ports["7001"]))):
        terminals.start("python counter.py a")
        assert terminals.processes["a"].wait(PATIENCE) == 1
    [line] = (terminals.directory / "a.log").read_text().splitlines()
    assert line.startswith("failed: cannot listen for peers")


@pytest.mark.parametrize(
    ("arguments", "way_out"),
    [
        ("", "usage: python votes.py"),
        ("d", "usage: python votes.py"),
        ("a b", "usage: python votes.py"),
        ("a", "openssl rand"),
        ("d 127.0.0.1:7004", "as in http://host:port"),
    ],
)
def test_a_mistake_at_the_start_of_the_tutorial_gets_one_line(
    tmp_path: Path, arguments: str, way_out: str
) -> None:
    (tmp_path / "votes.py").write_text(blocks(TUTORIAL, "python")[0])
    if way_out != "openssl rand":
        create_secret(tmp_path)
    command = [sys.executable, "votes.py", *arguments.split()]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE)
    [line] = ended.stderr.splitlines()
    assert (ended.returncode, way_out in line) == (1, True), line


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("page", "arguments"),
    [(ROOT / "README.md", "a"), (TUTORIAL, "a"), (TUTORIAL, "d http://127.0.0.1:7004")],
    ids=["counter", "votes", "joining"],
)
def test_ctrl_c_ends_a_member_without_a_traceback(terminals: Terminals, page: Path, arguments: str) -> None:
    name = arguments[0]
    log = terminals.directory / f"{name}.log"
    terminals.save("program.py", blocks(page, "python")[0])
    create_secret(terminals.directory)
    terminals.start(f"python program.py {arguments}")

    def waits_for_the_others() -> None:
        assert log.read_text()

    insist(waits_for_the_others)
    press_ctrl_c(terminals.processes[name])
    # If the signal arrives just before Python blocks in a read, it is only handled once that read ends.
    with contextlib.suppress(OSError):
        os.write(terminals.processes[name].stdin.fileno(), b"\n")
    assert terminals.processes[name].wait(PATIENCE) == 0, log.read_text()
    assert "Traceback" not in log.read_text()
