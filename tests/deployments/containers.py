"""Runs the production set-up in containers: gunicorn, ``shared=True``, a build and `bootstrap_expect`.

A container is a PID namespace whose first process is gunicorn, so the member dies when gunicorn exits. All
containers listen on the loopback interface::

    with containers_in(tmp_path, "abc") as containers:
        containers.start(Release(source, "1"))
        containers.until_healthy()
        with containers.load("visit") as ledger:
            ledger.until_answered("abc")
            containers.stop("a")
            containers.start(Release(source, "2"), "a")
            containers.until_healthy()
        assert ledger.answers.items() <= containers["a"].query("visits").items()
"""

import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import uuid
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, insist

_NAMESPACES = ("unshare", "--map-root-user", "--pid", "--mount-proc", "--kill-child")
_CALL_INTERVAL = 0.03
"""The pause between two calls of a client, which leaves CPU time for the starting processes."""

_LOGGING = """
import logging
logging.basicConfig(level=logging.INFO, format="%(asctime)s [%(process)d] %(levelname)s %(message)s")
"""
"""Ends the module of the class, which is all that the member's process imports."""

_APP = """
import json, os
from pathlib import Path
from flask import Flask, request
from oarlock import CommandFailed, RequestError
from oarlock.sync import Replica
from shop import Shop

replica = Replica(Shop(), **json.loads(Path("settings.json").read_text()))
replica.start()
app = Flask(__name__)
Path("workers", str(os.getpid())).touch()

@app.post("/<any(submit, query):kind>/<method>")
def call(kind, method):
    return json.dumps(getattr(replica, kind)(getattr(Shop, method), *json.loads(request.data)))

@app.post("/health")
def health():
    verdict = replica.health()
    return json.dumps("" if verdict else verdict.reason)

@app.errorhandler(RequestError)
def failed(error):
    return f"{type(error).__name__}: {error}", 422 if isinstance(error, CommandFailed) else 503
"""


@dataclass(frozen=True)
class Release:
    """The source of a module that defines the class `Shop`, and the name of its build."""

    source: str
    build: str | None


class CallFailed(Exception):
    """A container has answered with an error."""


class NoAnswer(CallFailed):
    """A container was down, or went down during a call."""


class Container:
    """One member with its web server. Its directory outlasts it, like a volume.

    Attributes:
        settings: The arguments of `Replica` for the next start or reload.
        environment: The variables for the next start. PYTHONPATH selects a release of Oarlock.
    """

    def __init__(self, directory: Path, port: int, flags: Sequence[str], settings: dict[str, Any]) -> None:
        self.directory, self.data_dir = directory, directory / "data"
        self.settings = settings
        self.environment = os.environ | {"HOME": str(directory), "XDG_RUNTIME_DIR": str(directory)}
        self._port, self._flags = port, flags
        self._process: subprocess.Popen[bytes] | None = None
        directory.mkdir()
        (directory / "app.py").write_text(_APP)
        (directory / "log").touch()
        # Python would take cached bytecode for that of a release with the same size, from the same second.
        # This file prevents a cache here, and leaves those of the libraries alone.
        (directory / "__pycache__").touch()

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def log(self) -> str:
        """Return the output of all runs so far."""
        return (self.directory / "log").read_text()

    def install(self, release: Release) -> None:
        """Replace the files that differ, as `git pull` does."""
        module, source = self.directory / "shop.py", release.source + _LOGGING
        if not module.exists() or module.read_text() != source:
            module.write_text(source)
        settings = {"data_dir": str(self.data_dir), "build": release.build, **self.settings}
        (self.directory / "settings.json").write_text(json.dumps(settings))

    def start(self, release: Release) -> None:
        assert not self.is_running
        self.install(release)
        shutil.rmtree(self.directory / "workers", ignore_errors=True)
        (self.directory / "workers").mkdir()
        gunicorn = [sys.executable, "-m", "gunicorn", "--bind", f"{HOST}:{self._port}", *self._flags]
        with (self.directory / "log").open("a") as log:
            self._process = subprocess.Popen(
                [*_NAMESPACES, *gunicorn, "app:app"],
                cwd=self.directory,
                env=self.environment,
                stdout=log,
                stderr=log,
            )

    def send_signal(self, number: int) -> None:
        """Send a signal to the container's first process."""
        os.kill(self._first_process(), number)

    def _first_process(self) -> int:
        assert self._process is not None
        command = ["pgrep", "--parent", str(self._process.pid)]
        while not (found := subprocess.run(command, capture_output=True).stdout):
            if not self.is_running:
                raise ProcessLookupError(f"the container {self.directory.name} has exited")
        return int(found)

    def workers(self) -> set[str]:
        """Return the running processes that have started their replica, by their IDs in the container."""
        running = os.listdir(f"/proc/{self._first_process()}/root/proc")
        return set(os.listdir(self.directory / "workers")).intersection(running)

    def wait(self) -> int:
        """Wait until all processes of the container have ended, and return the exit code."""
        assert self._process is not None
        return self._process.wait(PATIENCE)

    def submit(self, method: str, *arguments: Any) -> Any:
        """Run a command. The arguments and the result travel as JSON. Raises `CallFailed`."""
        return self._post(f"/submit/{method}", arguments)

    def query(self, method: str, *arguments: Any) -> Any:
        """Do the same as `submit` for a query."""
        return self._post(f"/query/{method}", arguments)

    def problem(self) -> str:
        """Return why the container is not healthy, or ""."""
        try:
            return str(self._post("/health", ()))
        except CallFailed as error:
            return str(error)

    def _post(self, path: str, arguments: Sequence[Any]) -> Any:
        with closing(http.client.HTTPConnection(HOST, self._port, timeout=PATIENCE)) as connection:
            try:
                connection.request("POST", path, json.dumps(arguments))
                response = connection.getresponse()
                body = response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                raise NoAnswer(repr(error)) from None
        if response.status != 200:
            raise CallFailed(body)
        return json.loads(body)


@dataclass
class Ledger:
    """What the clients outside the containers have seen. Each call has a unique key.

    Attributes:
        answers: The result of each acknowledged call.
        errors: The container and the error of each call that was answered with one.
        unanswered: The calls that raised `NoAnswer`, and may still have taken effect.
        counts: How many calls each container has acknowledged.
    """

    answers: dict[str, Any] = field(default_factory=dict)
    errors: dict[str, tuple[str, str]] = field(default_factory=dict)
    unanswered: set[str] = field(default_factory=set)
    counts: Counter[str] = field(default_factory=Counter)

    def until_answered(self, names: str, calls: int = 5) -> None:
        """Wait until each of these containers has acknowledged that many more calls."""
        goals = {name: self.counts[name] + calls for name in names}

        def have_answered() -> None:
            assert all(self.counts[name] >= goals[name] for name in names), list(self.errors.values())[-3:]

        insist(have_answered)


class Containers(dict[str, Container]):
    """A cluster. Each letter of `names` is a container; the default is all that the action applies to."""

    def _running(self, names: str) -> list[Container]:
        return [self[name] for name in names] or [each for each in self.values() if each.is_running]

    def start(self, release: Release, names: str = "") -> None:
        """Start containers, without waiting for them."""
        for name in names or [name for name in self if not self[name].is_running]:
            self[name].start(release)

    def stop(self, names: str = "") -> None:
        """Send SIGTERM to containers at the same time, and wait until they have exited with 0."""
        stopping = self._running(names)
        for each in stopping:
            each.send_signal(signal.SIGTERM)
        assert [each.wait() for each in stopping] == [0] * len(stopping)

    def kill(self, names: str = "") -> None:
        dying = self._running(names)
        for each in dying:
            with suppress(ProcessLookupError):
                each.send_signal(signal.SIGKILL)
        for each in dying:
            each.wait()

    def reload(self, release: Release, names: str = "") -> None:
        """Install a release, send SIGHUP, and wait until new workers have replaced the old ones."""
        old_workers = {each: each.workers() for each in self._running(names)}
        for each in old_workers:
            each.install(release)
            each.send_signal(signal.SIGHUP)

        def are_replaced() -> None:
            for each, old in old_workers.items():
                workers = each.workers()
                assert len(workers) >= len(old)
                assert workers.isdisjoint(old)

        insist(are_replaced)

    def until_healthy(self, names: str = "") -> None:
        awaited = self._running(names)

        def are_healthy() -> None:
            for each in awaited:
                assert not (problem := each.problem()), f"{each.directory.name}: {problem}"

        insist(are_healthy)

    def until_problem(self, name: str, text: str) -> None:
        """Wait until a container is unhealthy for a reason that contains `text`."""

        def has_problem() -> None:
            assert text in (problem := self[name].problem()), problem

        insist(has_problem)

    @contextmanager
    def load(self, method: str, *arguments: Any) -> Iterator[Ledger]:
        """Keep submitting ``method(key, *arguments)`` to every container. No call is repeated."""
        ledger, over = Ledger(), threading.Event()

        def keep_calling(name: str) -> None:
            while not over.wait(_CALL_INTERVAL):
                key = f"{name}-{uuid.uuid4().hex}"
                try:
                    ledger.answers[key] = self[name].submit(method, key, *arguments)
                    ledger.counts[name] += 1
                except NoAnswer:
                    ledger.unanswered.add(key)
                except CallFailed as error:
                    ledger.errors[key] = name, str(error)

        with ThreadPoolExecutor(len(self)) as pool:
            clients = [pool.submit(keep_calling, name) for name in self]
            try:
                yield ledger
            finally:
                over.set()
            for client in clients:
                client.result()


@contextmanager
def containers_in(
    directory: Path, names: str, flags: Sequence[str] = ("--workers=2",), **settings: Any
) -> Iterator[Containers]:
    """Provide containers that have yet to start. `flags` are for gunicorn, and `settings` for `Replica`."""
    if not shutil.which("unshare") or subprocess.run([*_NAMESPACES, "true"], capture_output=True).returncode:
        pytest.skip("takes the right to make PID namespaces")
    with closing(PortReservation()) as ports:
        urls = {name: f"http://{HOST}:{ports.take()}" for name in names}
        common = {
            "join": list(urls.values()),
            "bootstrap_expect": len(names),
            "secret": os.urandom(32).hex(),
            "shared": True,
        }
        containers = Containers()
        for name, url in urls.items():
            own = {"name": name, "peer_url": url}
            containers[name] = Container(directory / name, ports.take(), flags, common | own | settings)
        try:
            yield containers
        except BaseException:
            for name, each in containers.items():
                print(f"---- The end of the log of {name}\n{each.log()[-6000:]}")
            raise
        finally:
            containers.kill()
