"""Kill all members of a cluster at once, and count the acknowledged commands that were lost.

The benchmark runs both libraries' programs from docs/guide/library/from-pysyncobj.md. Each program runs as
three processes under load, which are killed with SIGKILL and then restarted::

    .venv/bin/pip install pysyncobj
    .venv/bin/python benchmarks/kill_all.py --rounds 5
"""

import argparse
import contextlib
import os
import re
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from pathlib import Path

from oarlock.server.processes import HOST, PortReservation

PAGE = Path(__file__).resolve().parent.parent / "docs/guide/library/from-pysyncobj.md"
LIBRARIES = ("pysyncobj", "oarlock")
LINES = {"votes": "ann 1", "prices": "{member}{number} 1", "locks": "{member}{number}"}
"""The input lines for each program."""
MEMBERS = "abc"
PATIENCE = 60.0
"""Seconds to wait for a response."""


def programs() -> dict[tuple[str, str], str]:
    """Return the programs of the page by name and library."""
    blocks = re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    keys = [(name, library) for name in LINES for library in LIBRARIES]
    return dict(zip(keys, [block for block in blocks if "sys.argv" in block], strict=True))


class Trio:
    """Three processes of one program, which respond to each input line."""

    def __init__(self, code: str, directory: Path, ports: PortReservation) -> None:
        for host in range(1, len(MEMBERS) + 1):
            code = re.sub(rf"10\.0\.0\.{host}:\d+", f"{HOST}:{ports.take()}", code)
        # On a busy machine, everything may take longer than usual.
        code = code.replace("initial_cluster=HOSTS", f"initial_cluster=HOSTS, request_timeout={PATIENCE}")
        code = code.replace("autoUnlockTime=60", "autoUnlockTime=3600").replace("ttl=60", "ttl=3600")
        self._directory = directory
        self._processes: dict[str, subprocess.Popen[str]] = {}
        (directory / "program.py").write_text(code)

    def start(self) -> None:
        self.close()
        for name in MEMBERS:
            with (self._directory / f"{name}.log").open("a") as log:
                self._processes[name] = subprocess.Popen(
                    [sys.executable, "program.py", name],
                    cwd=self._directory,
                    env=os.environ | {"SECRET": "the secret of this benchmark"},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                    text=True,
                )

    def ask(self, name: str, line: str) -> str:
        """Return the response to a line, or "" on a timeout or if the process is killed."""
        process = self._processes[name]
        assert process.stdin is not None
        assert process.stdout is not None
        limit = threading.Timer(PATIENCE, process.kill)
        limit.start()
        try:
            process.stdin.write(f"{line}\n")
            process.stdin.flush()
            return process.stdout.readline().strip()
        except BrokenPipeError:
            return ""
        finally:
            limit.cancel()

    def kill(self) -> None:
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()

    def close(self) -> None:
        self.kill()
        for process in self._processes.values():
            with contextlib.suppress(BrokenPipeError), process:
                pass  # closes its pipes


def work(trio: Trio, line: str, answers: int) -> Counter[str]:
    """Load all members until there are enough responses, kill them, and return each one's count."""
    answered: Counter[str] = Counter()
    enough = threading.Event()

    def write(member: str) -> None:
        while trio.ask(member, line.format(member=member, number=answered[member])):
            answered[member] += 1
            if answered.total() >= answers:
                enough.set()
        enough.set()

    writers = [threading.Thread(target=write, args=(member,)) for member in MEMBERS]
    for writer in writers:
        writer.start()
    enough.wait()
    trio.kill()
    for writer in writers:
        writer.join()
    return answered


def missing(trio: Trio, program: str, answered: Counter[str]) -> int:
    """Return how many acknowledged commands were lost; raise `ValueError` if there is no response.

    The number is negative if commands were applied but not acknowledged (at most one per member).
    """
    if program == "votes":
        return answered.total() - int(trio.ask("a", "ann 0"))
    if program == "prices":
        return answered.total() - int(trio.ask("a", "check 1")) + 1
    answers = [trio.ask("b", f"a{number}") for number in range(answered["a"])]
    if "" in answers:
        raise ValueError("no answer")
    return answers.count("True")  # locks of `a` that another member gets


def trial(program: str, library: str, answers: int) -> tuple[int, int | None]:
    """Kill a program under load, and restart it.

    Returns:
        The number of acknowledged commands, and how many of them were lost (None if the restarted program
        does not respond).
    """
    with tempfile.TemporaryDirectory() as directory, contextlib.closing(PortReservation()) as ports:
        trio = Trio(programs()[program, library], Path(directory), ports)
        if library == "pysyncobj":
            ports.close()  # it binds all addresses, including the one that reserves the port
        try:
            trio.start()
            answered = work(trio, LINES[program], answers)
            trio.start()
            return answered.total(), missing(trio, program, answered)
        except ValueError:
            return answered.total(), None
        finally:
            trio.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--answers", type=int, default=60, help="responses to wait for before the kill")
    options = parser.parse_args()
    for program in LINES:
        for library in LIBRARIES:
            for _ in range(options.rounds):
                answered, lost = trial(program, library, options.answers)
                result = "does not answer any more" if lost is None else f"{max(0, lost)} missing"
                print(f"{program:8}{library:12}{answered:4} answered, {result}", flush=True)


if __name__ == "__main__":
    main()
