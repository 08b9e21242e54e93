"""`Keeper`: the process that starts a runner, and kills it at its time limit or when the worker has died.

Only a kill ends a task for certain, so runners have to be replaced. The worker cannot fork them itself: it
has threads, and a child would inherit the locks that they hold. A keeper is forked before those threads
start, has none of its own, and runs no task that could block it.
"""

import os
import signal
import socket
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe, wait

from oarlock.django.messages import CLOSED, Crashed, Exit, Message, TimedOut, receive, send
from oarlock.django.runner import Runner, flush_output

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_EXIT_SECONDS = 5.0
"""How long an idle runner may take to close its connections before it is killed."""


class Keeper:
    """The worker's handle of a keeper. Creating it forks the process."""

    def __init__(self, runner: Runner, time_limit: float | None, others: Sequence[Keeper]) -> None:
        def keep(worker: Connection) -> None:
            for other in others:  # Otherwise, their keepers would not notice the worker's death.
                other._connection.close()
            _keep(worker, runner, time_limit)

        self._pid, self._connection = _fork(keep)

    def ask(self, request: Message) -> Message:
        """Return the reply to a request. Raises `ChildProcessError` if the keeper has ended."""
        try:
            send(self._connection, request)
            return receive(self._connection)
        except CLOSED:
            raise ChildProcessError(f"process {self._pid} of this worker has ended") from None

    def hang_up(self) -> None:
        """Make the keeper end, and kill a task that is running. Safe in any thread or signal handler."""
        with suppress(OSError), socket.socket(fileno=os.dup(self._connection.fileno())) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)  # Unlike `close`, this wakes a thread that is in `ask`.

    def join(self) -> None:
        """Wait for the end of a keeper after `hang_up`."""
        os.waitpid(self._pid, 0)
        self._connection.close()


class _RunnerProcess:
    """A keeper's handle of its runner. Creating it forks the process."""

    def __init__(self, runner: Runner, worker: Connection) -> None:
        def serve(keeper: Connection) -> None:
            def become_ordinary() -> None:
                keeper.close()  # Otherwise, the keeper would not notice the runner's death.
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
                signal.signal(signal.SIGINT, signal.default_int_handler)

            worker.close()
            os.register_at_fork(after_in_child=become_ordinary)  # A task may use multiprocessing.
            runner.serve(keeper)

        self._pid, self.connection = _fork(serve)

    def kill(self) -> str:
        """Kill the runner with the processes that its tasks have started, and say how it has ended."""
        os.kill(self._pid, signal.SIGKILL)  # It may not have its process group yet.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._pid, signal.SIGKILL)
        code = os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])
        self.connection.close()
        return f"exit code {code}" if code >= 0 else f"signal {-code} ({signal.strsignal(-code)})"

    def stop(self) -> None:
        """End an idle runner."""
        with suppress(*CLOSED):
            send(self.connection, Exit())
        if self.connection.poll(_EXIT_SECONDS):
            os.waitpid(self._pid, 0)
        else:
            self.kill()


def _keep(worker: Connection, runner: Runner, time_limit: float | None) -> None:
    """Pass the worker's requests to a runner and its replies back, until the worker hangs up."""
    process: _RunnerProcess | None = None
    with suppress(*CLOSED):
        while True:
            request = receive(worker)
            if process is not None and process.connection.poll():  # It has died while it was idle.
                process.kill()
                process = None
            process = process or _RunnerProcess(runner, worker)
            reply = _exchange(process, request, worker, time_limit)
            if reply is None:
                return
            if isinstance(reply, TimedOut | Crashed):
                process = None
            send(worker, reply)
    if process is not None:
        process.stop()


def _exchange(
    process: _RunnerProcess, request: Message, worker: Connection, time_limit: float | None
) -> Message | None:
    """Return the runner's reply, or kill it. None means that the worker has hung up."""
    try:
        send(process.connection, request)
        ready = wait([process.connection, worker], time_limit)
        if process.connection in ready:
            return receive(process.connection)
    except CLOSED:
        return Crashed(f"the task's process has ended with {process.kill()}")
    process.kill()
    return None if ready else TimedOut(f"the task was killed at its time limit of {time_limit:g} s")


def _fork(main: Callable[[Connection], None]) -> tuple[int, Connection]:
    """Run a function in a child with its own process group. Return its ID, and a connection to it."""
    ours, theirs = Pipe()
    flush_output()
    if pid := os.fork():
        theirs.close()
        return pid, ours
    code = 1
    try:
        # systemd signals all processes of a service, but the worker decides when a task ends. Programs that
        # a task starts would inherit `SIG_IGN`, but not a handler.
        for number in STOP_SIGNALS:
            signal.signal(number, lambda *_: None)
        os.setsid()
        ours.close()
        main(theirs)
        code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        flush_output()
        os._exit(code)
