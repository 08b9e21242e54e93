"""`in_thread`: runs the blocking maintenance work of a `Replica` in a worker thread, if one is available."""

import asyncio
from collections.abc import Callable
from contextvars import Context


async def in_thread[*Ts, T](function: Callable[[*Ts], T], *arguments: *Ts) -> T:
    """Call a function in a worker thread, or inline if Python has shut down its executors.

    Python shuts down its executors when the main thread exits, although a replica may still run in another
    thread.
    """
    loop = asyncio.get_running_loop()
    try:
        # On free-threaded Python, a new thread of the program's executor would keep this context for ever.
        call = Context().run(lambda: loop.run_in_executor(None, function, *arguments))
    except RuntimeError:
        return function(*arguments)
    return await call
