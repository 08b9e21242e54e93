"""The election and the growing store run as real processes with a secret, and survive `kill -9` of each."""

import contextlib
import os
import re
import secrets
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from oarlock.server.processes import PortReservation
from tests.polling import PATIENCE, insist

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("fork_programs")]

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


class Hosts:
    """Processes that each run an example under a name, and write to a file of that name."""

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory = directory
        self.urls: dict[str, str] = defaultdict(lambda: f"http://127.0.0.1:{ports.take()}")
        self.secret = secrets.token_hex(32)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, example: str, name: str, *arguments: str) -> None:
        program = (EXAMPLES / example).read_text()
        assert len(program.splitlines()) <= 40
        patient = self.directory / f"{name}-{example}"  # On a busy machine, a request may take seconds.
        patient.write_text(program.replace("secret=secret", f"secret=secret, request_timeout={PATIENCE}"))
        with (self.directory / name).open("wb") as output:
            self.processes[name] = subprocess.Popen(
                [sys.executable, str(patient), name, *arguments],
                cwd=self.directory,
                env={**os.environ, "SECRET": self.secret},
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def kill(self, name: str) -> None:
        with self.processes.pop(name) as process:
            process.kill()

    def type(self, name: str, line: str) -> None:
        self.processes[name].stdin.write(f"{line}\n".encode())
        self.processes[name].stdin.flush()

    def output(self, name: str) -> str:
        return (self.directory / name).read_text()

    def latest(self, name: str, pattern: str) -> str:
        """Return the last text in the output of a process that matches a pattern, or ""."""
        return ["", *re.findall(pattern, self.output(name))][-1]

    def until(self, names: str, pattern: str, expected: str) -> None:
        def claims() -> None:
            for name in names:
                assert self.latest(name, pattern) == expected, self.output(name)

        insist(claims)


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    with contextlib.closing(PortReservation()) as ports:
        hosts = Hosts(tmp_path, ports)
        try:
            yield hosts
        finally:
            for name in list(hosts.processes):
                hosts.kill(name)


def until_one_leads(hosts: Hosts, names: str) -> None:
    def claims() -> None:
        said = {name: hosts.latest(name, r"leading|following \w+") for name in names}
        leaders = [name for name in names if said[name] == "leading"]
        assert len(leaders) == 1, said
        assert set(said.values()) == {"leading", f"following {leaders[0]}"}, said

    insist(claims)


@pytest.mark.promise
def test_the_election_calls_back_when_any_member_is_killed_and_returns(hosts: Hosts) -> None:
    peers = ",".join(f"{name}={hosts.urls[name]}" for name in "abc")
    for name in "abc":
        hosts.start("election.py", name, peers)
    until_one_leads(hosts, "abc")
    for name in "abc":
        others = "abc".replace(name, "")
        assert "Traceback" not in hosts.output(name)
        hosts.kill(name)
        hosts.until(others, rf"{name} is (back|unreachable)", "unreachable")
        until_one_leads(hosts, others)
        hosts.start("election.py", name, peers)
        hosts.until(others, rf"{name} is (back|unreachable)", "back")
        until_one_leads(hosts, "abc")


def test_the_election_notices_a_suspended_member(hosts: Hosts) -> None:
    peers = ",".join(f"{name}={hosts.urls[name]}" for name in "abc")
    for name in "abc":
        hosts.start("election.py", name, peers)
    until_one_leads(hosts, "abc")
    hosts.processes["c"].send_signal(signal.SIGSTOP)
    hosts.until("ab", r"c is (back|unreachable)", "unreachable")
    hosts.processes["c"].send_signal(signal.SIGCONT)
    hosts.until("ab", r"c is (back|unreachable)", "back")


@pytest.mark.lengthy
def test_the_store_grows_to_five_members_and_shrinks_to_three(hosts: Hosts) -> None:
    def start(name: str) -> None:
        hosts.start("growing_store.py", name, hosts.urls[name], *([] if name == "a" else [hosts.urls["a"]]))

    def until_all_see(voters: str, down: str = "") -> None:
        expected = f"voters {list(voters)}, down {list(down)}"
        hosts.until("".join(hosts.processes), r"voters .*?down \[.*?\]", expected)

    def store(name: str, key: str) -> None:
        hosts.type(name, f"{key} {key.upper()}")
        hosts.until(name, r"stored (\w+)", key)
        stored.append(key)

    def read_all(name: str) -> None:
        for key in stored:
            hosts.type(name, key)
            hosts.until(name, rf"\b{key} is (\w+)", key.upper())

    stored: list[str] = []
    start("a")
    store("a", "alone")
    for name in "bcde":
        start(name)
    until_all_see("abcde")
    for name, other in zip("abcde", "bcdea", strict=True):
        hosts.kill(name)
        until_all_see("abcde", down=name)
        store(other, f"without_{name}")
        start(name)
        until_all_see("abcde")
        read_all(name)
    for name in "ab":
        hosts.type(name, "leave")
        with hosts.processes.pop(name) as process:
            assert process.wait(PATIENCE) == 0, hosts.output(name)
    until_all_see("cde")
    hosts.kill("c")
    store("d", "at_last")
    start("c")  # The member that it has joined through is gone.
    read_all("c")
    assert not any(hosts.secret in hosts.output(name) for name in "abcde")
