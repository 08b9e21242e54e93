"""`Site`: runs the processes of the Django project in `project/`, with or without the backport."""

import fcntl
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.fork_server import ALSO_PRELOAD
from tests.polling import PATIENCE, insist

MANAGE = Path(__file__).parent / "project/manage.py"
DJANGO, BACKPORT = "django.tasks", "django_tasks"
"""The packages from which a project can import the tasks framework."""
PRELOADED = {ALSO_PRELOAD: "django.core.management django.urls django.utils.log django.views.debug"}


class Raised(Exception):
    """An exception in the console, as its class's name and its message."""


class Site:
    """A console, which plays the web server, and any number of workers."""

    def __init__(self, directory: Path, framework: str = DJANGO, **environment: str) -> None:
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
                [sys.executable, str(MANAGE), *arguments],
                cwd=self.directory,
                env=os.environ | PRELOADED | {"FRAMEWORK": self.framework} | self.environment | environment,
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
    except FileNotFoundError, ProcessLookupError:
        return False
