"""`Backend`: what the dispatcher needs from the holder of a state."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Protocol

from oarlock.machine.backends.entries import Effects, Executed
from oarlock.machine.built_in.extensions import Extensions
from oarlock.machine.built_in.sessions import Sessions
from oarlock.machine.context import DecimalSettings
from oarlock.machine.declare import StateMachine
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.ports import Capture, Command, Keeper
from oarlock.machine.snapshots.format import DecodedSnapshot
from oarlock.machine.snapshots.state_sums import Checkable, StateSums, SumKey

Dispatch = Callable[[Sequence[Command], int], list[Any]]
"""Applies entries, like `Machine.apply`. An index of 0 leaves the applied index as it is."""
Upgrades = Sequence[tuple[int, Callable[[], Any]]]
"""Upgrade methods in the order in which they run, each with its version."""


class QueryInterrupted(Exception):
    """A query on a database has no result yet, and may be run again. No caller gets this exception."""


class Pin(Protocol):
    """Keeps one state of a database for one query, while commands continue."""

    def read[T](self, query: Callable[[], T]) -> T:
        """Run the query, in any thread. Raises `QueryInterrupted` after `stop`."""

    def stop(self) -> None:
        """Interrupt the query, from any thread. The backend does so, too, if it cannot keep the state."""

    def close(self) -> None:
        """Release the state, once `read` has ended."""


class Draft(Protocol):
    """A transaction for several commands, which nobody else sees, and which is never committed."""

    is_finished: bool
    """Whether no further command may run in it."""

    def prepare[T](self, function: Callable[[], T]) -> T:
        """Call code of the application that runs no statement. It can be interrupted like a method."""

    def run(self, method: Callable[[], bytes], call: bytes = b"") -> Effects:
        """Record a method that returns its encoded result. An exception undoes it."""


class StatementLog(Protocol):
    """A database's part in `oarlock.machine.execution.on_leader`. Its methods can raise `DiskFailure`."""

    def draft(self, should_stop: Callable[[], bool]) -> AbstractContextManager[Draft]: ...

    def record_schema(self) -> Effects:
        """Record what creates the initial state from an empty database."""

    def record_upgrades(self, upgrades: Upgrades, should_stop: Callable[[], bool]) -> Effects:
        """Record upgrades as one transaction, and undo them. Raises `IncompatibleCode` if one fails."""

    def run_script(self, script: str, should_stop: Callable[[], bool]) -> tuple[int, int]:
        """Inside `Draft.run`, run an operator's statements. Raises `UsageError`.

        Returns:
            How many rows they have changed directly, and how many indirectly, as through triggers.
        """

    def interrupt(self, *, raises: bool) -> None:
        """From another thread, fail the running statement of a command or an upgrade that should stop.

        This does nothing unless the application's code is running. It can miss, so repeat it.

        Args:
            raises: Whether to raise an exception in that code, too.
        """

    def abandon(self, why: str) -> None:
        """Leave the database to a draft that does not end. Nothing uses it afterwards, or waits for it."""

    def add_fragment(self, offset: int, data: bytes, term: int) -> None: ...

    def replay(self, entry: Executed, index: int) -> bytes:
        """Run the statements of an entry, and return its encoded result.

        Raises:
            TakesLong: The entry has to be dispatched again afterwards.
            Diverged: A statement has another outcome than on the leader.
        """


class Backend(ABC):
    """Holds an application's state: executes its commands, and captures, restores and checksums it.

    Attributes:
        machine: The application's object.
        declarations: The `StateMachine` whose methods the log entries name.
        stage: If set, it is called with each command of the application before its method runs. It may raise
            `TakesLong`, and the command is then dispatched again.
        may_take_long: Whether `apply` may raise `TakesLong`.
        has_transactions: Whether the state is a database, in which a failed command leaves no changes.
            Commands then run through `transact`, and upgrades through `migrate`. Queries can use
            `interruptibly` and `pin`.
        statement_log: Records and replays the transactions of a database; None for other states.
        keeper: Lets a database outlast a clean stop; None for other states.
        engine: The name and version of what executes the commands besides Python, or "".
        snapshot_engine: The `engine` that has written the loaded snapshot, or "".
        is_derived: Whether `snapshot` and `restore` are derived from annotations.
        may_omit_state: Whether a snapshot may turn out to lack state, so that the log has to be kept.
        has_anchors: Whether a cache or a helper refers to an object of the state.
        no_snapshots: Why they could not be derived for a class that has neither, or "".
        provisional: The fields, parts and enum members of the state that the majority's code lacks.
        stateless_peers: Whether another member runs code without snapshots.
        changed_settings: The settings that had another value when the loaded snapshot was written.
        surprises: How the application has behaved unlike plain Python, by command or attribute.
    """

    stage: Callable[[Command, list[Any]], None] | None = None
    may_take_long = False
    has_transactions = False
    statement_log: StatementLog | None = None
    keeper: Keeper | None = None
    engine = snapshot_engine = ""
    is_derived = may_omit_state = False
    has_anchors = False
    no_snapshots = ""

    def __init__(self, machine: Any, declarations: StateMachine) -> None:
        self.machine, self.declarations = machine, declarations
        self.provisional: list[str] = []
        self.stateless_peers = False
        self.changed_settings: list[str] = []
        self.surprises: dict[str, str] = {}

    @property
    @abstractmethod
    def can_snapshot(self) -> bool: ...

    @property
    def can_restore(self) -> bool:
        """Whether a snapshot can be loaded. Other code may have written one, although this code cannot."""
        return self.can_snapshot

    @property
    def snapshot_level(self) -> int:
        """The feature level from which all members can read the snapshots."""
        return 0

    @property
    @abstractmethod
    def has_sums(self) -> bool:
        """Whether checksums of the state can be computed as a snapshot would restore it."""

    @property
    def is_busy(self) -> bool:
        """Whether a worker thread is applying an entry to a database, for which a capture has to wait."""
        return False

    @property
    def database_bytes(self) -> int | None:
        """The size of a database, or None for other states."""
        return None

    def open(self, data_dir: str | None, *, is_new: bool) -> None:  # noqa: B027
        """Note the member's data directory, once it is locked. Raises `StorageError` or `UsageError`."""

    def check_directory(self, data_dir: str) -> None:  # noqa: B027
        """Raise `IncompatibleCode` if the log in a data directory began with another initial state."""

    def apply(self, dispatch: Dispatch, commands: Sequence[Command], applied_index: int) -> list[Any]:
        """Pass entries to the dispatcher, and return their results."""
        return dispatch(commands, applied_index)

    def transact[T](self, method: Callable[..., T], *arguments: Any) -> T:
        """Call a command's method, and undo its changes if it raises."""
        raise NotImplementedError

    def migrate(self, upgrades: Upgrades, index: int) -> None:
        """Run upgrades. This may raise `TakesLong`, and the switch at `index` is then dispatched again."""
        raise NotImplementedError

    def undoably(self) -> AbstractContextManager[object]:
        """Return a context for upgrades that the installation of an earlier snapshot has to undo entirely."""
        return nullcontext()

    def check_storage(self) -> None:  # noqa: B027
        """Raise `DiskFailure` if this member's disk, and not the command, has caused a failure."""

    def read[T](self, query: Callable[[], T]) -> T:
        """Run a query."""
        return query()

    def interruptibly[T](self, query: Callable[[], T], is_late: Callable[[], bool]) -> T:
        """Inside `read`, run a query, and ask `is_late` now and then whether to raise `QueryInterrupted`."""
        raise NotImplementedError

    def pin(self) -> Pin:
        """Keep the applied state for a slow query. Raises `QueryInterrupted` if that has to wait."""
        raise NotImplementedError

    @abstractmethod
    def capture(
        self,
        sessions: Sessions,
        version: int,
        extensions: Extensions,
        whole: bool,
        decimal: DecimalSettings | None,
    ) -> Capture:
        """Capture the state, and the dispatcher's, for a snapshot. Raises `CaptureFailed`."""

    @abstractmethod
    def capture_state(self, level: int) -> Checkable | None:
        """Capture the state for checksums, or return None if it has none. Raises `CaptureFailed`."""

    @abstractmethod
    def prepare(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        """Decode a snapshot, in a worker thread. Raises `StorageError`."""

    @abstractmethod
    def install(self, prepared: DecodedSnapshot, applied_index: int, *, used: bool) -> None:
        """Replace the state. `used` says whether any entry has been applied. Raises `StorageError`."""

    @abstractmethod
    def reset(self) -> None:
        """Return to the initial state."""

    def close(self) -> None:  # noqa: B027
        """Release the state. Idempotent."""

    def leave_level(self, level: int) -> None:  # noqa: B027
        """Note that the cluster goes from this feature level to level 3 or higher."""

    def note_stored(self, command: str, items: list[Any]) -> None:  # noqa: B027
        """Note the objects that a command has stored in batteries, which now hold copies."""

    def without_local(self, sums: StateSums) -> StateSums:
        """Remove the checksums of what may differ between members."""
        return sums

    def note_outvoted(self, keys: Sequence[SumKey]) -> None:  # noqa: B027
        """Note the checksums in which this member differs, before it takes the majority's state."""

    def describe(self) -> tuple[dict[str, Types], list[tuple[str, str, str]]]:
        """Return `ClassSchema.state` and `ClassSchema.names`."""
        return {}, []

    def classes(self) -> list[type]:
        """Return the classes with fields that the state may contain."""
        return []
