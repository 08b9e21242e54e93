"""Lets SIGTERM end a command that is the first process of a container."""

import os
import signal
from contextlib import suppress


def end_on_sigterm() -> None:
    """Imitate the default action of SIGTERM if this is PID 1, to which the kernel does not apply it.

    Otherwise, a signal that arrives before a member has installed its own handler would be lost.
    """
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        with suppress(ValueError):  # This is not the main thread.
            signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
