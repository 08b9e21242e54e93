"""Runs a member as a process, from startup to exit: for `oarlock serve` and `oarlock replica serve`."""

import asyncio
import gc
import logging
import os
import signal
from collections.abc import Coroutine
from typing import Any, Protocol

from oarlock.errors import RequestError, Stopped
from oarlock.host.concurrency.runner import fastest_runner
from oarlock.host.descriptors import raise_limit
from oarlock.host.logs import EXIT_SECONDS, configure_logging
from oarlock.host.malloc_tuning import keep_freed_memory
from oarlock.host.supervisor import Supervisor
from oarlock.runtime.runtime import Runtime

GC_THRESHOLDS = (50_000, 25, 100)
"""Requests form no reference cycles, so the collector rarely has to run. See also `oarlock.host.garbage`."""

_STOP_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGINT", "SIGBREAK") if hasattr(signal, name)]
"""SIGBREAK is Windows' Ctrl-Break, the only signal that a program there can send to just one child."""
_RETRY_SECONDS = 0.1


class Supervised(Protocol):
    """A member that can be reopened. The methods are those of `Node`."""

    @property
    def replica(self) -> Runtime: ...

    async def start(self) -> None: ...

    async def recover(self, error: BaseException) -> bool: ...

    def stop(self) -> None: ...

    async def close(self) -> None: ...


async def supervise(server: Supervised, name: str, rejoin: str, log: logging.Logger) -> int:
    """Run a member until SIGTERM, SIGINT, its removal from the cluster, or a fatal failure.

    Args:
        rejoin: What the operator has to do to add the member again after its removal.

    Returns:
        The exit code: 0 after a signal or a removal, 1 after a failure.
    """
    with Supervisor(os.environ) as supervisor:
        pinging = asyncio.get_running_loop().create_task(_ping_watchdog(supervisor))
        try:
            return await _serve(server, name, rejoin, log, supervisor)
        finally:
            pinging.cancel()


async def _serve(
    server: Supervised, name: str, rejoin: str, log: logging.Logger, supervisor: Supervisor
) -> int:
    loop = asyncio.get_running_loop()
    stop: asyncio.Future[Any] = loop.create_future()  # its result is the signal

    def ask_to_stop(number: int) -> None:
        if not stop.done():
            stop.set_result(signal.Signals(number))
            supervisor.stopping()

    def on_signal(number: int, _: object) -> None:
        loop.call_soon_threadsafe(ask_to_stop, number)

    # Not the event loop's handlers: they are removed with the loop, and a second signal would then kill the
    # process.
    for number in _STOP_SIGNALS:
        signal.signal(number, on_signal)
    stop.add_done_callback(lambda _: server.stop())
    # The imported modules stay for ever. Collecting them later would pause a member that already has peers.
    gc.freeze()
    try:
        with supervisor.recovering():
            await server.start()
        while (error := await _run_until_end(server.replica, supervisor, stop)) is not None:
            gc.unfreeze()  # The next collection frees the objects of the failed instance.
            with supervisor.recovering():
                if not await server.recover(error):
                    return 1  # the member has logged the reason
    except Stopped:
        if not stop.done():
            raise
        log.info("stopped on %s while this member was waiting to start", stop.result().name)
        return 0
    supervisor.stopping()
    if stop.done():
        log.info("stopping on %s", stop.result().name)
    else:
        # Exit code 0, so that a supervisor that restarts failed processes does not restart this one.
        log.warning(
            "this member, %s (%x), is no longer in the cluster: %s. The member is shutting down and cannot "
            "be restarted. To rejoin the cluster, %s",
            *(name, server.replica.node_id, server.replica.removed.result(), rejoin),
        )
    await server.close()
    for number in _STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)  # a late signal must not change the exit code
    log.info("stopped")
    return 0


async def _run_until_end(
    replica: Runtime, supervisor: Supervisor, stop: asyncio.Future[Any]
) -> BaseException | None:
    """Wait for a signal, the member's removal, or a failure. Return the error on failure."""
    gc.collect()
    gc.freeze()  # startup objects are long-lived, so exclude them from collection
    gc.set_threshold(*GC_THRESHOLDS)
    notifying = asyncio.get_running_loop().create_task(_notify_when_ready(supervisor, replica))
    ends: list[asyncio.Future[Any]] = [stop, replica.failed, replica.removed]
    await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
    notifying.cancel()
    return replica.failed.result() if replica.failed.done() else None


async def _notify_when_ready(supervisor: Supervisor, replica: Runtime) -> None:
    """Notify the supervisor once this member is ready, which requires a leader."""
    while True:
        try:
            await replica.barrier()
            return supervisor.ready()
        except Stopped:
            return
        except RequestError:
            await asyncio.sleep(_RETRY_SECONDS)


async def _ping_watchdog(supervisor: Supervisor) -> None:
    """Ping the supervisor's watchdog while the event loop is running, with or without a leader."""
    while supervisor.alive_seconds:
        supervisor.alive()
        await asyncio.sleep(supervisor.alive_seconds)


def run_process(main: Coroutine[Any, Any, int], log_level: str) -> int:
    """Set up the process for a member, run `main` on uvloop if installed, and return its exit code.

    Raises:
        UsageError, DataDirError: The settings or the data directory cannot be used.
        OarlockError: The member could not start or stop properly for another reason.
    """
    keep_freed_memory()
    log_stream = configure_logging(log_level)
    raise_limit()
    with fastest_runner() as runner:
        try:
            code = runner.run(main)
        finally:
            log_stream.patience = EXIT_SECONDS  # for the last message
        if code:
            # Closing the runner would join all threads, and one may be stuck on a failing disk.
            log_stream.drain(EXIT_SECONDS)
            os._exit(code)
    return code
