"""`Draft`: the transaction in which the leader runs commands. It is always rolled back."""

from collections.abc import Callable
from typing import Self

from oarlock.machine.backends.entries import Effects, NotPortable
from oarlock.sqlite.calls import run_call
from oarlock.sqlite.interrupter import Interrupter
from oarlock.sqlite.portability import DEFINITIONS, portability_of
from oarlock.sqlite.recording import Recording
from oarlock.sqlite.working_copy import WorkingCopy

_STEPS = 1_000_000
"""After how many of SQLite's instructions a statement asks whether it is still wanted."""


class Draft:
    """A context manager for one batch. Its exit raises `DiskFailure` if this member's disk has failed.

    Args:
        mixture: Names the members' versions of SQLite if they differ. `run` can then raise `NotPortable`.

    Attributes:
        is_finished: Whether no further command may run in it.
    """

    def __init__(
        self,
        copy: WorkingCopy,
        should_stop: Callable[[], bool],
        interrupter: Interrupter,
        *,
        migrates: bool = False,
        mixture: str = "",
    ) -> None:
        self._copy, self._writer, self._should_stop, self._migrates = copy, copy.writer, should_stop, migrates
        self._interrupter, self._mixture = interrupter, mixture
        self.is_finished = False

    def __enter__(self) -> Self:
        copy, writer = self._copy, self._writer
        copy.writing.acquire()
        try:
            writer.allow_volatile(True)
            copy.prepare_for_transaction(allows_checkpoints=not copy.is_held)
            self._deferred = None if self._migrates else copy.deferred_keys()
            if self._migrates:
                copy.set_migrating(True)
            self._portability = portability_of(tuple(writer.run(DEFINITIONS))) if self._mixture else None
            copy.begin()
        except BaseException:
            copy.writing.release()
            raise
        return self

    def prepare[T](self, function: Callable[[], T]) -> T:
        """Call code of the application that runs no statement, such as the validators of arguments."""
        return self._interrupter.run(function, self._should_stop)

    def run(self, method: Callable[[], bytes], call: bytes = b"") -> Effects:
        """Record a method that returns its encoded result. An exception undoes it."""
        writer = self._writer
        writer.abort_reason, writer.is_exhausted = "", False
        writer.recording = recording = Recording(self._copy.directory, call, self._portability)
        self.is_finished = True
        arguments = method, self._should_stop, writer
        try:
            writer.run("savepoint command")
            result = writer.interruptibly(
                lambda: run_call(lambda: self._copy.run_command(self._interrupter.run, arguments)),
                self._should_stop,
                _STEPS,
            )
            if function := recording.differing_function:
                raise NotPortable(
                    f"it writes with {function}(), in a statement or through a definition of its tables, and "
                    f"{self._mixture}. Give all the same version, or compute the value in Python"
                )
            if self._deferred is not None:
                self._deferred.check()
            effects = recording.finish(result)
            writer.run("release command")
        except BaseException:
            if self._can_continue():
                writer.run("rollback to command")
                writer.run("release command")
                self.is_finished = False
            raise
        finally:
            writer.recording = None
        self.is_finished = not self._can_continue()
        return effects

    def _can_continue(self) -> bool:
        """Whether another command is wanted, and would see all earlier ones as if they had been committed."""
        if self._should_stop():
            return False
        writer = self._writer
        # After a change of the schema, undoing a savepoint aborts open cursors.
        return (
            writer.raw.in_transaction
            and not (writer.failure or writer.is_exhausted)
            and not writer.may_have_new_schema
        )

    def __exit__(self, *_: object) -> None:
        writer = self._writer
        try:
            writer.roll_back()
            if self._deferred is not None:
                self._deferred.unlock()
            if self._migrates:
                self._copy.set_migrating(False)
        finally:
            self._copy.writing.release()
        if writer.failure is not None:
            raise writer.failure
