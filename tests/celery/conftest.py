"""`Shop`: the app in the test's process, and its workers in real ones."""

import fcntl
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from celery import current_app
from kombu import pools

from tests.celery import shop as project
from tests.polling import PATIENCE, insist


class Shop:
    def __init__(self, directory: Path, url: str = "oarlock://", **settings: Any) -> None:
        self.directory, self._url, self._settings = directory, url, settings
        self.prefix = f"{directory.name}/celery"
        self.app = project.create(directory, url, dict(settings))
        self._stack, self._numbers = ExitStack(), count()
        self._stack.callback(current_app._get_current_object().set_current)
        self.app.set_current()
        for name in ("ledger", "gate", "log"):
            (directory / name).touch()

    def __getattr__(self, name: str) -> Any:
        return self.app.tasks[name]

    def close(self) -> None:
        self._stack.close()
        self.app.close()
        pools.reset()
        print(self.log()[-20_000:])

    def start(self, arguments: str, **settings: Any) -> subprocess.Popen[bytes]:
        variables = {
            "SHOP": json.dumps([self._url, self._settings | settings]),
            "PYTHONPATH": str(Path(project.__file__).parent),
        }
        with (self.directory / "log").open("a") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", "celery", "-A", "shop", *arguments.split(), "--loglevel", "info"],
                cwd=self.directory,
                env=os.environ | variables,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._stack.callback(kill, self._stack.enter_context(process))
        return process

    def worker(
        self, arguments: str = "", *, mingle: bool = False, **settings: Any
    ) -> subprocess.Popen[bytes]:
        """Start a worker, and wait until it consumes."""
        name = f"w{next(self._numbers)}@shop"
        options = f"--hostname {name} --concurrency 2 {'' if mingle else '--without-mingle'} {arguments}"
        worker = self.start(f"worker {options}", **settings)
        self.until(lambda: f"{name} ready" in self.log())
        return worker

    def ledger(self, kind: str) -> list[Any]:
        lines = (self.directory / "ledger").read_text().split("\n")[:-1]
        return [value for each, value in map(json.loads, lines) if each == kind]

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def until(self, condition: Callable[[], object]) -> None:
        def claim() -> None:
            assert condition()

        insist(claim)

    @contextmanager
    def gate_closed(self) -> Iterator[None]:
        """Keep the task `hold` from finishing."""
        with (self.directory / "gate").open() as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            yield


def kill(worker: subprocess.Popen[bytes]) -> None:
    """Kill a worker with its pool, as the loss of its machine would."""
    if worker.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


def stop(worker: subprocess.Popen[bytes]) -> int:
    worker.terminate()
    return worker.wait(PATIENCE)


@pytest.fixture
def shop(tmp_path: Path, oarlock_member: Any) -> Iterator[Shop]:
    with closing(Shop(tmp_path)) as shop:
        yield shop
