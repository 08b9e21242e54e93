"""Notices that the web server which runs this program was told to stop.

On SIGTERM, uvicorn and a worker of gunicorn only set a flag, which they read once the application has
started. A start that waits for other processes has to read it too. Replacing the signal handler instead would
change a global setting.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable

from oarlock.errors import Stopped

_POLL_SECONDS = 0.5


def is_server_stopping() -> bool:
    """Return whether the handler of SIGTERM belongs to a web server that is about to exit."""
    server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    packages = {cls.__module__.partition(".")[0] for cls in type(server).__mro__}
    if "gunicorn" in packages:
        return not getattr(server, "alive", True)
    return "uvicorn" in packages and bool(getattr(server, "should_exit", False))


async def unless_server_stops(starting: Awaitable[None]) -> None:
    """Wait for a start. Cancel it and raise `Stopped` if the web server is told to stop meanwhile."""
    loop, deadline = asyncio.get_running_loop(), asyncio.timeout(None)
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer
        if is_server_stopping():
            deadline.reschedule(loop.time())
        else:
            timer = loop.call_later(_POLL_SECONDS, check)

    timer = loop.call_later(_POLL_SECONDS, check)
    try:
        async with deadline:
            await starting
    except TimeoutError:
        if deadline.expired():
            raise Stopped("the web server was told to stop while this member was starting") from None
        raise
    finally:
        timer.cancel()
