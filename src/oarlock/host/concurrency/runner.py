"""Chooses the event loop for the processes that belong to Oarlock, and not to an application."""

import asyncio

from oarlock.host.concurrency.threads import has_greenlets


def fastest_runner() -> asyncio.Runner:
    """Return a runner with uvloop, or with asyncio's loop where uvloop is missing or cannot work."""
    if has_greenlets():  # uvloop never yields to gevent, so the patched threads would not run.
        return asyncio.Runner()
    try:
        import uvloop
    except ImportError:
        return asyncio.Runner()
    return asyncio.Runner(loop_factory=uvloop.new_event_loop)
