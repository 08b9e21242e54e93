"""A pytest plugin that runs asynchronous tests on virtual time, and lets Oarlock's clock follow the loop's.

A folder takes part if its `conftest.py` imports `pytest_asyncio_loop_factories` from `tests.harness.default`.
These tests keep real time:

- those with the marker `real_time`, `promise`, `processes` or `peers`, and those in a shared setup;
- any other from the moment at which it forks, starts a program, or uses a blocking client or member;
- all with `TIMED=1`, and all on systems other than Linux.
"""

import asyncio
import os
import subprocess
from collections.abc import Callable, Generator
from contextlib import ExitStack
from functools import partial, wraps
from typing import Any

import pytest

from oarlock.host import clock, pauses
from oarlock.host.concurrency import background
from oarlock.host.concurrency.threads import CrossThreadCall
from oarlock.library.remote.lane import BlockingChannel
from oarlock.library.sequencing.command_thread import CommandThread
from tests import fork_server
from tests.harness.activity import IS_OBSERVABLE
from tests.harness.loop import SkippingLoop
from tests.settings import TIMED

_REAL_TIME_MARKERS = {"real_time", "promise", "processes", "peers"}

_wants_real_time = True
_loops: list[OarlockLoop] = []
"""The loop of the running test, if that is on virtual time."""


class OarlockLoop(SkippingLoop):
    """A `SkippingLoop` whose time `oarlock.host.clock.monotonic` returns, until the loop is closed."""

    def __init__(self) -> None:
        super().__init__()
        self._undo = ExitStack()
        _loops.append(self)
        self._undo.callback(_loops.remove, self)
        self._undo.callback(_forget_pauses)
        # Many modules have imported this `partial` by its name, so it has to change in place.
        self._undo.callback(clock.monotonic.__setstate__, clock.monotonic.__reduce__()[2])
        patch = self._undo.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(clock, "_SUSPEND_CLOCK", None)  # Standing still would look like a suspend.
        clock.monotonic.__setstate__((self.time, (), None, None))

    def close(self) -> None:
        super().close()
        self._undo.close()


def _forget_pauses() -> None:
    """Clear the process's record of its work, whose times may lie in the future of the next test."""
    for record in (
        pauses._finished,
        pauses._finished_queries,
        pauses._collection_starts,
        pauses._collection_ends,
    ):
        record.clear()


def new_loop() -> asyncio.AbstractEventLoop:
    """Return the event loop for the running test."""
    return asyncio.new_event_loop() if _wants_real_time else OarlockLoop()


def wants_real_time(item: pytest.Item) -> bool:
    setup = item.callspec.params.get("setup") if hasattr(item, "callspec") else None
    is_marked = any(marker.name in _REAL_TIME_MARKERS for marker in item.iter_markers())
    return is_marked or getattr(setup, "shared", False) or TIMED or not IS_OBSERVABLE


def _keep_real_time() -> None:
    global _wants_real_time
    _wants_real_time = True  # A fixture may come before the loop.
    for loop in _loops:
        loop.keep_real_time()


def _on_real_time(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def call(*arguments: Any, **options: Any) -> Any:
        _keep_real_time()
        return function(*arguments, **options)

    return call


def _taken_along(function: Callable[[Any], asyncio.AbstractEventLoop]) -> Callable[[Any], Any]:
    @wraps(function)
    def call(owner: Any) -> asyncio.AbstractEventLoop:
        other = function(owner)
        for loop in _loops:
            loop.take_along(other)
        return other

    return call


def _counted(wait: Callable[[Any, float], bool]) -> Callable[[Any, float], bool]:
    """A leader blocks its loop for a command until the clock has moved, even if that waits for the test."""

    @wraps(wait)
    def call(thread: Any, seconds: float) -> bool:
        if _loops and _loops[0] is asyncio._get_running_loop():
            return _loops[0].block(partial(wait, thread), seconds)
        return wait(thread, seconds)

    return call


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "real_time: does not run on virtual time; see tests/harness/plugin.py")
    if IS_OBSERVABLE:
        os.register_at_fork(before=_keep_real_time)
        patch = pytest.MonkeyPatch()
        config.add_cleanup(patch.undo)
        patch.setattr(background._Background, "loop", _taken_along(background._Background.loop))
        patch.setattr(CommandThread, "wait", _counted(CommandThread.wait))
        for owner, name in (
            (subprocess.Popen, "__init__"),
            (fork_server.ForkServer, "call"),
            (CrossThreadCall, "__init__"),
            (BlockingChannel, "__init__"),
        ):
            patch.setattr(owner, name, _on_real_time(getattr(owner, name)))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    """Decide on the clock. The factory of the loop gets to see neither the test nor its parameters."""
    global _wants_real_time
    _wants_real_time = wants_real_time(item)
    return (yield)
