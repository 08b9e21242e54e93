"""The interface between the runtime and a state machine: commands as bytes, results as objects.

The key-value store `oarlock.server.kv` implements the `Machine` interface directly. `MachineAdapter`
implements the interface for a `StateMachine`, whose commands are Python methods.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Protocol, cast

import msgspec

from oarlock.errors import IncompatibleCode, OarlockError

BATCH_SECONDS = 0.2
"""A leader that runs commands before it logs them adds no further one to a batch after this time. No command
runs during the batch's commit, so a shorter time would waste more of a busy leader's capacity."""


class CaptureFailed(OarlockError):
    """The state could not be captured for a snapshot. The member keeps its log and retries later."""

    _code = "capture_failed"


class UnreadableSnapshot(IncompatibleCode):
    """Raised by `Machine.prepare` at a start to begin halted, because a peer's snapshot may be readable."""


class Diverged(IncompatibleCode):
    """A logged statement has another outcome on this member than it had on the leader."""

    difference = ""
    """The statement and its outcome, without the advice for an operator."""
    is_precaution = False
    """Whether the member only expects another outcome, and has applied nothing of the batch."""


InThread = Callable[..., Awaitable[Any]]
"""Runs a function in a worker thread and returns its result, like `asyncio.to_thread`."""


class TakesLong(Exception):
    """Raised by `Machine.apply` if applying would block the event loop for too long. Nothing was applied.

    Attributes:
        beside: An async function that applies the same commands in a worker thread, and returns their
            results. The argument of `beside` is a function like `asyncio.to_thread`. Until `beside` returns,
            reads see the state before these commands, and the caller must not apply other commands or install
            a snapshot.
    """

    def __init__(self, beside: Callable[[InThread], Awaitable[list[Any]]]) -> None:
        super().__init__()
        self.beside = beside


Steps = Generator[TakesLong, list[Any], list[Any]]
"""Applies a batch in several steps. It yields the `TakesLong` of a step, and is sent that step's results."""


def run_steps(steps: Steps) -> list[Any]:
    """Return the results of a batch. If a step takes long, raise a `TakesLong` that completes the batch."""

    async def beside(long: TakesLong, in_thread: InThread) -> list[Any]:
        try:
            while True:
                long = steps.send(await long.beside(in_thread))
        except StopIteration as done:
            return cast("list[Any]", done.value)

    try:
        raise TakesLong(partial(beside, next(steps)))
    except StopIteration as done:
        return cast("list[Any]", done.value)


class Command(msgspec.Struct, frozen=True, gc=False):
    """A committed command that a state machine has to apply."""

    index: int
    """The log index."""
    term: int
    data: bytes
    """The bytes that were proposed."""
    request: Any = None
    """An object that was proposed along with the command's bytes, such as the decoded command.

    Only the proposing member has this object, so the object must not affect the command's result.
    """
    time: int = 0
    """The time at which the leader appended the command, in milliseconds on the cluster clock.

    The timestamp is the same on every member and never decreases. `apply` must not use any other clock.
    """


class Chunks(Iterator[bytes]):
    """The chunks of a stored snapshot, which can be read more than once.

    Attributes:
        again: Returns another iterator, which starts at the beginning.
    """

    def __init__(self, again: Callable[[], Iterator[bytes]]) -> None:
        self.again = again
        self._chunks = again()

    def __next__(self) -> bytes:
        return next(self._chunks)


class Capture(Protocol):
    """A point-in-time view of a state machine at one log index, unaffected by later commands.

    An optional attribute `disk_bytes` has the disk space that must be free before the snapshot is written.
    """

    def chunks(self) -> Iterator[bytes]:
        """Return the state as bytes, in chunks of about a megabyte. Called once, in a worker thread.

        Raises:
            CaptureFailed: The capture was aborted, for example because the disk is full. Discard the chunks.
            StorageError: The disk failed.
        """

    def close(self) -> None:
        """Release the capture. Thread-safe and idempotent."""


class DeferredCapture(ABC):
    """A `Capture` of a state that is too large to be captured in one step of the event loop.

    It has no log index until `complete` is called, which has to happen before `chunks`.
    """

    @abstractmethod
    async def complete(self, on_frozen: Callable[[], None]) -> None:
        """Capture the state in the background. Raises `CaptureFailed`.

        Args:
            on_frozen: Called at the moment whose state is captured. If it is called again, the last call
                counts. It may raise `CaptureFailed`.
        """

    @abstractmethod
    def chunks(self) -> Iterator[bytes]: ...

    @abstractmethod
    def close(self) -> None: ...


class Machine(Protocol):
    """A state machine that applies batches of commands.

    `apply` must be deterministic: the same commands in the same order produce the same state and results on
    every member. If a command fails, `apply` returns the exception as the command's result. Apart from
    `TakesLong`, `apply` raises only if the member cannot continue, for example because of a full disk or a
    bug.

    In a `Replica`, two more members are optional. With ``batches = True``, `apply` gets several commands at
    a time. ``checksum(capture) -> int`` runs in a worker thread, and lets the members compare their states.
    """

    @property
    def applied_index(self) -> int:
        """The last index reflected in the state, or 0. All later entries still have to be applied."""

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        """Apply commands and record `applied_index`, atomically. Return one result for each command.

        Args:
            commands: May be empty.
            applied_index: The log index of the last command, or a higher index if entries without commands
                follow.

        Raises:
            TakesLong: The commands should be applied in a worker thread.
            IncompatibleCode: The member must stop applying entries, but can still vote and store them.
        """

    @property
    def can_snapshot(self) -> bool:
        """Whether snapshots are supported. Without snapshots, the whole log is kept in memory and on disk."""

    def capture(self) -> Capture:
        """Capture the state at `applied_index`.

        This method runs on the event loop between calls to `apply`, so it must be fast.

        Raises:
            CaptureFailed: The state could not be captured.
        """

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        """Decode the chunks of a snapshot, and return the value to pass to `install`.

        This method is called in a worker thread, while `apply` continues.

        Raises:
            StorageError: The bytes are invalid, or the disk is full.
        """

    def install(self, prepared: Any, applied_index: int) -> None:
        """Replace the whole state.

        This method runs on the event loop between calls to `apply`, so it must be fast.
        """

    def close(self) -> None: ...


class Keeper(Protocol):
    """Keeps a state that is a file from one start to the next, which then need not copy it.

    A snapshot's *name* is a text that differs for any other snapshot, member or cluster.

    Attributes:
        changed_at: An index since which no statement has been applied, and no snapshot installed.
        is_stopping: Is set once nothing is applied any more, so that a capture may read the file itself.
    """

    changed_at: int
    is_stopping: bool

    @property
    def has_copy(self) -> bool:
        """Whether the previous run has left a copy, which has not been used yet."""

    def claim(self, snapshot: str) -> bool:
        """Return whether that copy equals the named snapshot, which the caller then has to prepare next."""

    @property
    def is_unverified(self) -> bool:
        """Whether the start has used a copy that was too large to read it all, so that `verify` is due."""

    def verify(self) -> None:
        """Read the rest of that copy. Blocks. Raises `DiskFailure` if it is damaged."""

    def doubt(self) -> None:
        """Note that other members have contradicted the rows."""

    @property
    def is_in_doubt(self) -> bool:
        """Whether they have, or there was a sign of damage, so that the log has to rebuild the database."""

    def is_covered_by(self, index: int) -> bool:
        """Whether the snapshot at an index, which this process has written or installed, has these rows."""

    def keep(self, index: int, snapshot: str) -> None:
        """Close the database and leave it to the next start, if it is sound and equals a snapshot. Blocks."""
