"""Notices that the web server which runs this program was told to stop.

On SIGTERM, uvicorn and a worker of gunicorn only set a flag, which they read once the application has
started. A start that waits for other processes has to read it too. Replacing the signal handler instead would
change a global setting.
"""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from oarlock.errors import Stopped
from oarlock.host.concurrency.loop_affinity import running_loop

_POLL_SECONDS = 0.5


def _server_of(package: str) -> Any:
    """Return the object whose method handles SIGTERM, if it belongs to this package; otherwise None."""
    server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    packages = {cls.__module__.partition(".")[0] for cls in type(server).__mro__}
    return server if package in packages else None


def is_under_gunicorn() -> bool:
    """Return whether gunicorn runs this program, with any class of worker."""
    return os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn")


def gunicorn_master() -> int | None:
    """Return the process ID of the master, if this is a worker of gunicorn."""
    # Unlike SIGTERM, every class of worker handles this signal itself.
    worker = getattr(signal.getsignal(signal.SIGUSR1), "__self__", None) if is_under_gunicorn() else None
    return getattr(worker, "ppid", None)


def _is_worker_stopping() -> bool:
    return not getattr(_server_of("gunicorn"), "alive", True)


def _is_server_stopping() -> bool:
    # Under gunicorn, uvicorn reports an aborted start as a failed boot, which would end all workers.
    return _is_worker_stopping() or (
        getattr(_server_of("uvicorn"), "should_exit", False) and not is_under_gunicorn()
    )


def is_booting_worker() -> bool:
    """Return whether this is the main thread of a worker of gunicorn that is loading its application."""
    is_booting = not getattr(_server_of("gunicorn"), "booted", True)
    return is_booting and threading.current_thread() is threading.main_thread()


def exit_if_worker_stops() -> None:
    """End a worker of gunicorn that was told to stop. An error in its boot would end the whole server."""
    if _is_worker_stopping() and threading.current_thread() is threading.main_thread():
        sys.exit(0)


def is_worker_recycled() -> bool:
    """Return whether this is a worker of gunicorn whose successor starts once it has exited."""
    if is_under_gunicorn() and (server := _server_of("uvicorn")) is not None:
        limit = getattr(getattr(server, "config", None), "limit_max_requests", None)
        if limit is not None:
            return bool(server.server_state.total_requests >= limit and not server.should_exit)
    worker = _server_of("gunicorn")
    return bool(getattr(worker, "nr", 0) >= getattr(worker, "max_requests", 1))


async def unless_server_stops(start: Callable[[], Awaitable[None]]) -> None:
    """Run a start. Cancel it and raise `Stopped` if the web server is told to stop meanwhile."""
    loop, deadline = running_loop(), asyncio.timeout(None)
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer
        if _is_server_stopping():
            deadline.reschedule(loop.time())
        else:
            timer = loop.call_later(_POLL_SECONDS, check)

    timer = loop.call_later(_POLL_SECONDS, check)
    try:
        async with deadline:
            await start()
    except TimeoutError:
        if deadline.expired():
            raise Stopped("the web server was told to stop while this member was starting") from None
        raise
    finally:
        timer.cancel()
