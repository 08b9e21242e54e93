"""Three members in real processes, whose state machines a test replaces one by one.

The processes are forked from a server that has imported Oarlock, because a test starts dozens of them.
"""

import gc
import logging
import multiprocessing
from collections.abc import Callable
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from oarlock import OarlockError
from oarlock.server.processes import HOST, PortReservation
from oarlock.storage import space
from oarlock.sync import Replica
from tests.polling import PATIENCE, have_started, insist

NAMES = "abc"
_context = multiprocessing.get_context("forkserver")
# A member imports the module of its class, which may import pytest and Pydantic.
_CLASSES = "tests.deployments.banks", "tests.deployments.test_plain_object"
_context.set_forkserver_preload([__name__, *_CLASSES, "email.parser", "encodings.idna"])


class Refusal(Exception):
    """An exception in a member's process, as its class and text."""


def _serve(pipe: Connection, make: Callable[[], Any], options: dict[str, Any], segment_bytes: int) -> None:
    gc.freeze()  # collecting the inherited objects would copy their pages
    logging.basicConfig(filename=f"{options['data_dir']}.log", level=logging.INFO, force=True)
    space.SEGMENT_BYTES = segment_bytes  # as in the test's process
    replica = Replica(make(), **options)
    while True:
        method, arguments = pipe.recv()
        try:
            function = partial(method, replica) if callable(method) else getattr(replica, method)
            pipe.send(function(*arguments))
        except OarlockError as error:
            pipe.send(Refusal(f"{type(error).__name__}: {error}"))


class Deployment:
    """A cluster of the members a, b and c.

    Args:
        kill: Whether members are stopped with SIGKILL.
        options: More arguments for each `Replica`.
    """

    def __init__(self, directory: Path, *, kill: bool, **options: Any) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.kill = kill
        self._ports = PortReservation()
        peers = {name: f"http://{HOST}:{self._ports.take()}" for name in NAMES}
        self.options = {"initial_cluster": peers, "request_timeout": PATIENCE, **options}
        self._running: dict[str, tuple[Any, Connection]] = {}

    def __enter__(self) -> Deployment:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop("".join(self._running), kill=True)
        self._ports.close()

    def start(self, names: str, make: Callable[[], Any]) -> None:
        """Start members, and wait until all have finished starting. Raises `Refusal` if one refuses to."""
        for name in names:
            ours, theirs = _context.Pipe()
            options = {"name": name, "data_dir": self.directory / name, **self.options}
            arguments = theirs, make, options, space.SEGMENT_BYTES
            process = _context.Process(target=_serve, args=arguments, daemon=True)
            process.start()
            theirs.close()
            self._running[name] = process, ours
            self.call(name, "start")
        self.until_started()

    def stop(self, names: str, *, kill: bool | None = None) -> None:
        for name in names:
            if not (self.kill if kill is None else kill):
                self.call(name, "close")
            process, pipe = self._running.pop(name)
            process.kill()
            process.join()
            pipe.close()

    def deploy(self, names: str, make: Callable[[], Any], *, kill: bool | None = None) -> None:
        """Restart members one by one with a class, and let each catch up. Raises `Refusal`."""
        for name in names:
            self.stop(name, kill=kill)
            self.start(name, make)

    def call(self, name: str, method: str | Callable[..., Any], *arguments: Any) -> Any:
        """Call a method of a member's `Replica`, or a function with it. Raises `Refusal`."""
        _, pipe = self._running[name]
        pipe.send((method, arguments))
        assert pipe.poll(2 * PATIENCE), f"{name} does not answer {method}"
        answer = pipe.recv()
        if isinstance(answer, Refusal):
            raise answer
        return answer

    def submit(self, name: str, *call: Any) -> Any:
        return self.call(name, "submit", *call)

    def ask_all(self, *call: Any) -> list[Any]:
        return [self.call(name, "query", *call) for name in NAMES]

    def until(self, name: str, condition: Callable[[Any], object]) -> None:
        """Wait until the status of a member satisfies a condition."""

        def claims() -> None:
            status = self.call(name, "status")
            assert condition(status), status

        insist(claims)

    def until_started(self) -> None:
        """Wait until the running members have finished their startup steps, and none is halted."""
        insist(lambda: have_started(self.call(name, "status") for name in self._running))

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()
