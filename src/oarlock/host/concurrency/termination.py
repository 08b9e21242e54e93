"""Postpones the default action of SIGTERM until the work in progress is finished.

The process still ends by the signal, as it would have without Oarlock. A program that has a handler of its
own, or that ignores the signal, is not affected.
"""

import os
import signal
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise

_ENDING = [
    getattr(signal, name) for name in ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT") if hasattr(signal, name)
]

_working: dict[object, int] = {}
"""The work in progress, with the process that does it. A forked child does not wait for its parent's."""
_signalled = 0
"""The ID of this process, once it has received SIGTERM."""
_depth = 0


@contextmanager
def postponing_sigterm() -> Iterator[None]:
    """Handle SIGTERM during the block, if it has its default action and this is the main thread."""
    global _depth
    installed = False
    if signal.getsignal(signal.SIGTERM) in (signal.SIG_DFL, _on_sigterm):
        with suppress(ValueError):  # not the main thread
            signal.signal(signal.SIGTERM, _on_sigterm)
            installed, _depth = True, _depth + 1
    try:
        yield
    finally:
        if installed:
            _depth -= 1
            if not _depth and signal.getsignal(signal.SIGTERM) is _on_sigterm:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)


def begin_work(work: object) -> bool:
    """Make SIGTERM wait for `end_work`. Return False, and do nothing, if the process is about to end."""
    _working[work] = process = os.getpid()
    if _signalled == process:
        end_work(work)
    return work in _working


def end_work(work: object) -> None:
    """Undo `begin_work`, and end the process if it was only waiting for this work. Idempotent."""
    if _working.pop(work, None) == _signalled == os.getpid() and _signalled not in _working.copy().values():
        os.kill(_signalled, signal.SIGTERM)


def _on_sigterm(number: int, frame: object) -> None:
    global _signalled
    _signalled = os.getpid()
    if _signalled not in _working.copy().values():
        for stream in (sys.stdout, sys.stderr):
            with suppress(Exception):  # it may be missing, closed or in use
                stream.flush()
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        sys.exit(128 + number)  # the first process of a container ignores signals that have no handler


def is_shutdown(error: BaseException) -> bool:
    """Return whether an exception comes from Ctrl-C, or from a handler of a signal that ends programs."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in _ENDING]
    if any(frame.f_code in handlers for frame in frames):
        return True
    for interrupted, frame in pairwise(frames):
        # A handler may have replaced itself. Only handlers are called with a signal and their caller's frame.
        values = [
            item
            for each in frame.f_locals.values()
            for item in (each[-2:] if type(each) is tuple else [each])
        ]
        if any(
            each is interrupted and isinstance(number, int) and number in _ENDING
            for number, each in pairwise(values)
        ):
            return True
    return isinstance(error, KeyboardInterrupt)


def _after_fork() -> None:
    global _depth
    if signal.getsignal(signal.SIGTERM) is _on_sigterm:
        _depth = 0
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_after_fork)
