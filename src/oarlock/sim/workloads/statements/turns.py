"""Lets a command take virtual time, while its transaction stays open in the leader's real thread.

That thread and the simulation take turns, and never run together. So a seed still determines the run.
"""

import threading
from collections.abc import Callable
from typing import Any

from oarlock.library.sequencing.command_thread import CommandThread
from oarlock.library.sequencing.sequencer import Sequencer
from oarlock.machine.execution.on_leader.executor import Batch

_current = threading.local()


def take_time(seconds: float) -> None:
    """Let virtual time pass, if the caller runs in a leader's batch."""
    if (thread := getattr(_current, "thread", None)) is not None:
        thread.sleep(seconds)


class VirtualThread(CommandThread[Batch]):
    """The command thread of one simulated process.

    Args:
        on_batch: Gets each batch that has ended, with whether it has taken time.
    """

    def __init__(self, clock: Callable[[], float], on_batch: Callable[[Batch, bool], None]) -> None:
        super().__init__()
        self._clock, self._on_batch = clock, on_batch
        self._wakes_at: float | None = None
        self._has_slept = False
        self._woken = threading.Semaphore(0)

    def start(self, work: Callable[[], Batch]) -> None:
        """Return once the batch has ended, or sleeps."""
        super().start(work)
        self._finished.acquire()

    def _run(self, work: Callable[[], Batch]) -> None:
        _current.thread, self._has_slept = self, False
        super()._run(work)

    def sleep(self, seconds: float) -> None:
        self._wakes_at, self._has_slept = self._clock() + seconds, True
        self._finished.release()
        self._woken.acquire()

    def wait(self, seconds: float) -> bool:
        if self._wakes_at is not None and self._clock() >= self._wakes_at:
            self._give_turn()
        return self._wakes_at is None

    def _give_turn(self) -> None:
        self._wakes_at = None
        self._woken.release()
        self._finished.acquire()

    def result(self) -> Batch:
        self._on_batch(batch := super().result(), self._has_slept)
        return batch

    def starved_seconds(self) -> float:
        return 0.0

    def close(self) -> None:
        """End the batch of a killed process too, because it keeps the database from closing."""
        while self._wakes_at is not None:
            self._give_turn()
        super().close()


class VirtualSequencer(Sequencer):
    """Does not block for a sleeping command, because virtual time would stand still meanwhile."""

    def __init__(self, *arguments: Any, thread: VirtualThread) -> None:
        super().__init__(*arguments)
        self._thread = thread

    def _wait(self, seconds: float) -> bool:
        return self._thread.wait(seconds)
