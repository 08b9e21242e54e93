"""`Site`: runs the processes of the Django project in `project/`, with Django 6 or with the backport."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests import tiers
from tests.fork_server import ALSO_PRELOAD
from tests.polling import PATIENCE, insist
from tests.settings import download_failed

ROOT = Path(__file__).parents[2]
MANAGE = Path(__file__).parent / "project/manage.py"


class Framework(NamedTuple):
    package: str
    python: str = sys.executable
    path: str = ""

    def environment(self) -> dict[str, str]:
        modules = "django.core.management django.urls django.utils.log django.views.debug"
        return {**os.environ, "FRAMEWORK": self.package, "PYTHONPATH": self.path, ALSO_PRELOAD: modules}


BACKPORT = Framework("django_tasks")


def django_6() -> Framework:
    """Install Django 6 below the virtual environment, once, with a Python that is new enough."""
    tiers.needs("peers")
    home, pins = Path(sys.prefix) / "django6", ROOT / "requirements/django6.txt"
    python = sys.executable if sys.version_info >= (3, 12) else str(home / "python/bin/python")
    stamp, packages = home / "installed.txt", home / "packages"
    with pins.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (stamp.exists() and stamp.read_text() == pins.read_text()):
            shutil.rmtree(home, ignore_errors=True)
            if python != sys.executable:
                if not shutil.which("micromamba"):
                    pytest.skip("Django 6 needs Python 3.12, or micromamba to install it")
                _install(
                    "micromamba",
                    "create",
                    "-yq",
                    "-p",
                    home / "python",
                    "-c",
                    "conda-forge",
                    "python=3.12",
                    "pip",
                )
            pip = (python, "-m", "pip")  # An older pip, such as Debian's, does not run on that Python.
            _install(*pip, "install", "-q", "--no-deps", "--no-compile", "--target", packages, "-r", pins)
            stamp.write_text(pins.read_text())
    return Framework("django.tasks", python, f"{packages}{os.pathsep}{ROOT / 'src'}")


def _install(*command: Any) -> None:
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=200)
    except (OSError, subprocess.SubprocessError) as error:
        download_failed(f"Django 6 cannot be installed: {error} {getattr(error, 'stderr', '')}")


class Raised(Exception):
    """An exception in the console, as its class's name and its message."""


class Site:
    """A console, which plays the web server, and any number of workers."""

    def __init__(self, directory: Path, framework: Framework, **environment: str) -> None:
        self.directory, self.framework, self.environment = directory, framework, environment
        self._stack = ExitStack()
        self._console: subprocess.Popen[str] | None = None
        for name in ("events", "gate", "log"):
            (directory / name).touch()

    def close(self) -> None:
        self._stack.close()
        print(self.log()[-20_000:])

    def start(self, *arguments: str, pipe: int | None = None, **environment: str) -> subprocess.Popen[str]:
        with (self.directory / "log").open("a") as log:
            process = subprocess.Popen(
                [self.framework.python, str(MANAGE), *arguments],
                cwd=self.directory,
                env=self.framework.environment() | self.environment | environment,
                stdin=pipe,
                stdout=pipe or log,
                stderr=log,
                text=True,
            )
        self._stack.callback(self._stack.enter_context(process).kill)
        return process

    def worker(self, arguments: str = "", **environment: str) -> subprocess.Popen[str]:
        """Start a worker, and wait until it takes jobs."""
        worker = self.start("oarlock_worker", *arguments.split(), **environment)
        self.until_logged(f"/{worker.pid} is ready")
        return worker

    def __call__(self, expression: str) -> Any:
        """Evaluate an expression among the names of `shop.tasks`."""
        self._console = self._console or self.start("console", pipe=subprocess.PIPE)
        print(expression, file=self._console.stdin, flush=True)
        reply = json.loads(self._console.stdout.readline())
        if "error" in reply:
            raise Raised(reply["error"])
        return reply["value"]

    def result(self, enqueued: dict[str, Any]) -> dict[str, Any]:
        return self(f"backend.get_result({enqueued['id']!r})")

    def finished(self, enqueued: dict[str, Any]) -> dict[str, Any]:
        self.until(lambda: self.result(enqueued)["finished_at"])
        return self.result(enqueued)

    def events(self, kind: str) -> list[list[Any]]:
        lines = (self.directory / "events").read_text().split("\n")[:-1]
        return [event[1:] for event in map(json.loads, lines) if event[0] == kind]

    def notes(self) -> list[Any]:
        return [value for [value] in self.events("note")]

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def until(self, condition: Any) -> None:
        def claim() -> None:
            assert condition()

        insist(claim)

    def until_logged(self, text: str) -> None:
        self.until(lambda: text in self.log())

    @contextmanager
    def gate_closed(self) -> Iterator[None]:
        """Keep the task `hold` from finishing."""
        with (self.directory / "gate").open() as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            yield


def stop(worker: subprocess.Popen[str]) -> int:
    worker.terminate()
    return worker.wait(PATIENCE)


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False
