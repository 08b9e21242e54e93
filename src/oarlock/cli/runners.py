"""Runs a command's coroutine, and the programs that users pass to `oarlock lock` and `oarlock watch`."""

import signal
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Any

from oarlock.cli.failure import Failure

if TYPE_CHECKING:
    pass


@contextmanager
def interruptible() -> Iterator[None]:
    """Let SIGTERM and SIGHUP raise `KeyboardInterrupt`, so that blocking code removes its temporary files."""
    with ExitStack() as handlers:
        for number in (signal.SIGTERM, getattr(signal, "SIGHUP", signal.SIGTERM)):
            if signal.getsignal(number) is signal.SIG_DFL:
                with suppress(ValueError):  # Only the main thread can handle signals.
                    signal.signal(number, signal.default_int_handler)
                    handlers.callback(signal.signal, number, signal.SIG_DFL)
        yield


def run_async[Result](main: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine to completion on uvloop, or on asyncio's loop where uvloop is missing (Windows).

    SIGTERM and SIGHUP cancel the coroutine, as Ctrl-C does. After the coroutine has cleaned up,
    `KeyboardInterrupt` is raised.
    """
    import asyncio

    from oarlock.host.concurrency.runner import fastest_runner

    async def cancellable() -> Result:
        task = asyncio.current_task()
        if task is not None and hasattr(signal, "SIGHUP"):
            for number in (signal.SIGTERM, signal.SIGHUP):
                asyncio.get_running_loop().add_signal_handler(number, task.cancel)
        return await main

    with fastest_runner() as runner:
        try:
            return runner.run(cancellable())
        except asyncio.CancelledError:
            raise KeyboardInterrupt from None


async def run_program(
    command: Sequence[str], environment: Mapping[str, str], *, stdin: int | None = None
) -> int:
    """Run a program until it exits.

    The program inherits standard output and standard error. Cancellation terminates the program.

    Returns:
        The program's exit code, or 128 + N if it was killed by signal N, as in a shell.
    """
    import asyncio

    try:
        process = await asyncio.create_subprocess_exec(*command, env=environment, stdin=stdin)
    except OSError as error:
        raise Failure(f"{command[0]}: {error.strerror}", 127) from None
    try:
        code = await process.wait()
    finally:
        if process.returncode is None:
            process.terminate()
            await process.wait()
    return code if code >= 0 else 128 - code
