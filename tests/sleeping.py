"""Lets a test observe the calls of `time.sleep` that it makes itself."""

import threading
import time
from collections.abc import Callable

import pytest


def replace_sleep(monkeypatch: pytest.MonkeyPatch, replacement: Callable[[float], object]) -> None:
    """Replace `time.sleep` in this thread only, because threads of earlier tests may still be running."""
    sleep, thread = time.sleep, threading.current_thread()

    def sleep_or_replacement(seconds: float) -> None:
        if threading.current_thread() is thread:
            replacement(seconds)
        else:
            sleep(seconds)

    monkeypatch.setattr(time, "sleep", sleep_or_replacement)
