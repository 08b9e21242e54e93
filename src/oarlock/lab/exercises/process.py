"""Checks a learner's file in a subprocess, because the check runs that code and patches the core."""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, suppress

import msgspec

from oarlock.lab.exercises.catalogue import EXERCISES
from oarlock.lab.exercises.verdict import FILE, FILE_NAME, TOGETHER, Verdict

SECONDS_MAX = 10.0
"""Timeout for code that takes no steps, such as `time.sleep`. Loops are limited by their steps instead."""


def verdicts_on(source: str) -> Iterator[Verdict]:
    """Yield the verdict on the file, on each function, and on those that have passed in the same cluster."""
    passed: list[str] = []
    names = [FILE, *EXERCISES, TOGETHER]
    while names:
        with closing(_Worker()) as worker:
            while names and not worker.ended:
                verdict = worker.check(source, names.pop(0), passed)
                yield verdict
                if verdict.name == FILE and verdict.status == "failed":
                    return
                if verdict.name in EXERCISES and verdict.status == "passed":
                    passed.append(verdict.name)


class _Worker:
    """One process of `oarlock.lab.exercises.worker`."""

    def __init__(self) -> None:
        self.ended = False
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "oarlock.lab.exercises.worker", str(SECONDS_MAX)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            env={**os.environ, "PYTHONHASHSEED": "0"},  # the same order of sets in every check
        )

    def check(self, source: str, name: str, passed: list[str]) -> Verdict:
        requests, verdicts = self._process.stdin, self._process.stdout
        if requests and verdicts:
            with suppress(OSError):  # the process has ended
                requests.write(msgspec.json.encode([source, name, passed]) + b"\n")
                requests.flush()
                if (line := verdicts.readline()).endswith(b"\n"):
                    return msgspec.json.decode(line, type=Verdict)
        self.ended = True
        return self._verdict_on_exit(name)

    def _verdict_on_exit(self, name: str) -> Verdict:
        code = self._process.wait()
        self._errors.seek(max(0, self._errors.seek(0, os.SEEK_END) - 20_000))
        errors = self._errors.read().decode(errors="replace")
        if "Timeout (" not in errors:
            return Verdict(name, "failed", text=f"Python exited with code {code}.\n{errors}".strip())
        innermost = re.search(rf'File "{FILE_NAME}", line (\d+)', errors)
        text = f"The code was still running after {SECONDS_MAX:g} seconds."
        return Verdict(name, "failed", text=text, line=int(innermost[1]) if innermost else None)

    def close(self) -> None:
        self._process.kill()
        with suppress(OSError), self._errors, self._process:
            pass  # closes the pipes, and waits for the process
