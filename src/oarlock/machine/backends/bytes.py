"""`BytesBackend`: keeps the state in a user's `Machine`, whose commands are bytes.

Sessions and locks are stored in memory and in snapshots, not in the user's state machine. On every start, the
member therefore resets the machine to the latest snapshot and replays the log. As a result, the machine
never has to fsync its own files.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain, groupby
from typing import Any, cast

import msgspec

from oarlock.errors import DECODE_ERRORS, IncompatibleCode, StorageError, UsageError
from oarlock.machine.annotations import signature_of
from oarlock.machine.backends.base import Backend, Dispatch
from oarlock.machine.built_in.extensions import Extensions, StoredExtensions
from oarlock.machine.built_in.sessions import SessionRecord, Sessions
from oarlock.machine.byte_commands import MachineCommands
from oarlock.machine.context import DecimalSettings
from oarlock.machine.declare import kind_of
from oarlock.machine.levels import Since
from oarlock.machine.ports import (
    Capture,
    CaptureFailed,
    Command,
    InThread,
    Machine,
    Steps,
    TakesLong,
    run_steps,
)
from oarlock.machine.snapshots.format import DecodedSnapshot
from oarlock.machine.snapshots.state_sums import Checkable, KnownSums, StateSums
from oarlock.machine.values.calls import decode_call

_MAGIC, _EXTENDED_MAGIC, _BUILDS_MAGIC = b"\xc1\x01", b"\xc1\x02", b"\xc1\x04"
"""The snapshot prefix: a byte that MessagePack never uses, followed by the format number.

Format 2 is for feature level 2, and has the extensions as well. Format 4 is for level 4, whose extensions
may name a build. Format 3 is that of a `SqliteMachine`.
"""
_SIZE_BYTES = 4
_decode_bytes = msgspec.msgpack.Decoder(bytes).decode


class _Head(msgspec.Struct, array_like=True):
    now: int
    sessions: list[SessionRecord]
    extensions: StoredExtensions | None = None


_decode_head = msgspec.msgpack.Decoder(_Head).decode


@dataclass
class ChunkSource:
    """A snapshot source (`Capture`) that delegates its methods to two callbacks."""

    chunks: Callable[[], Iterator[bytes]]
    close: Callable[[], None]


class BytesBackend(Backend):
    """Executes commands by calling `apply` on a user's `Machine`, in batches and threads if it wants."""

    machine: Machine
    may_take_long = True

    def __init__(self, machine: Machine) -> None:
        self._commands = MachineCommands()
        super().__init__(machine, self._commands)
        self.stage = self._stage
        self._label = type(machine).__name__
        self._closed = False
        self._checksum: Callable[[Capture], int] | None = getattr(machine, "checksum", None)
        if (
            not callable(self._checksum)
            or kind_of(self._checksum)
            or [*signature_of(self._checksum).parameters] != ["capture"]
        ):
            self._checksum = None  # the class has its own use for this name
        self._results: dict[int, Any] = {}
        """The results that the machine has returned and that are not dispatched yet, by index."""
        self._batch: list[Command] = []
        """The commands that the machine gets when the first of them is dispatched."""
        self._busy = False

    @property
    def can_snapshot(self) -> bool:
        return self.machine.can_snapshot

    @property
    def has_sums(self) -> bool:
        return self._checksum is not None and self.can_snapshot

    def capture_state(self, level: int) -> Checkable | None:
        if (checksum := self._checksum) is None or not self.can_snapshot:
            return None
        capture = self._capture_machine()

        def compute() -> StateSums:
            try:
                return {":machine": checksum(capture) % 2**63}
            except Exception as error:
                raise CaptureFailed(f"{self._label}.checksum failed: {error!r}") from error

        return KnownSums(compute, capture.close)

    def _capture_machine(self) -> Capture:
        if self._busy:
            raise CaptureFailed("a long command is running")
        return self.machine.capture()

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self.machine.close()

    def capture(
        self,
        sessions: Sessions,
        version: int,
        extensions: Extensions,
        whole: bool,
        decimal: DecimalSettings | None,
    ) -> Capture:
        if decimal is not None:
            self.surprises["decimal context"] = (
                "a command has changed the decimal context, which a `Machine`'s snapshot does not store: "
                "set it at import, or use `with decimal.localcontext()`"
            )
        more = [msgspec.Raw(extensions.encode())] if extensions.level else []
        head = msgspec.msgpack.encode((sessions.now, sessions.stored(extensions.level), *more))
        capture = self._capture_machine()
        magic = _BUILDS_MAGIC if extensions.level >= Since.BUILDS else _EXTENDED_MAGIC
        first = (magic if more else _MAGIC) + len(head).to_bytes(_SIZE_BYTES) + head
        return ChunkSource(lambda: chain([first], capture.chunks()), capture.close)

    def prepare(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        left, data, start = iter(chunks), bytearray(), len(_MAGIC) + _SIZE_BYTES
        end = start
        for chunk in left:
            data += chunk
            end = start + int.from_bytes(data[len(_MAGIC) : start])
            if len(data) >= end or not _MAGIC.startswith(data[:1]):
                break
        try:
            if not data.startswith((_MAGIC, _EXTENDED_MAGIC, _BUILDS_MAGIC)):
                raise ValueError("it was written by a StateMachine or by a newer Oarlock")
            head = _decode_head(data[start:end])
        except DECODE_ERRORS as error:
            raise IncompatibleCode(f"the snapshot is not a {self._label} snapshot: {error}") from None
        state = self.machine.prepare(filter(None, chain([bytes(data[end:])], left)))
        return DecodedSnapshot(
            Sessions.from_records(head.now, head.sessions), state, extensions=head.extensions
        )

    def reset(self) -> None:
        """Do nothing: the member rewinds the machine before the first entry."""

    def install(self, prepared: DecodedSnapshot, applied_index: int, *, used: bool) -> None:
        self.machine.install(prepared.state, applied_index)
        self._busy = False

    def apply(self, dispatch: Dispatch, commands: Sequence[Command], applied_index: int) -> list[Any]:
        """Pass entries to the dispatcher, in the groups in which the `Machine` gets them."""
        return run_steps(self._steps(dispatch, commands, applied_index))

    def _steps(self, dispatch: Dispatch, commands: Sequence[Command], applied_index: int) -> Steps:
        results: list[Any] = []
        self._busy = True
        for group, batch in self._groups(commands):
            self._batch = batch
            try:
                results += dispatch(group, 0)
            except TakesLong as long:  # dispatching a command again has no effect until it is executed
                self._keep((yield TakesLong(partial(self._beside, long))))
                results += dispatch(group, 0)
        self._busy = False
        return results + dispatch((), applied_index)

    def _groups(self, commands: Sequence[Command]) -> Iterator[tuple[list[Command], list[Command]]]:
        """Yield entries that are dispatched together, each group with its batch if that is known.

        A command in a session is alone, because whether it is executed depends on the outcomes before it.
        """
        batches = getattr(self.machine, "batches", False) is True
        pairs = [(each, _unwrapped(each) if batches else None) for each in commands]
        # Neighbours with one stamp are either all executed or all void, so no batch has a void command.
        for stamp, group in groupby(pairs, lambda pair: None if pair[1] is None else pair[1][1]):
            entries, unwrapped = zip(*group, strict=True)
            if stamp is None:
                yield from (([each], []) for each in entries)
            else:
                yield [*entries], [command for command, _ in unwrapped]

    def _stage(self, command: Command, arguments: list[Any]) -> None:
        if command.index not in self._results:
            [data] = arguments
            self._batch = self._batch or [Command(command.index, command.term, data, None, command.time)]
            with self._as_failure():
                self._keep(self.machine.apply(self._batch, self._batch[-1].index))
        self._commands.staged = self._results.pop(command.index)

    def _keep(self, results: list[Any]) -> None:
        self._results = {each.index: result for each, result in zip(self._batch, results, strict=True)}

    async def _beside(self, long: TakesLong, in_thread: InThread) -> list[Any]:
        with self._as_failure():
            while True:
                try:
                    return await long.beside(in_thread)
                except TakesLong as again:
                    long = again

    @contextmanager
    def _as_failure(self) -> Iterator[None]:
        try:
            yield
        except IncompatibleCode, TakesLong:
            raise
        except Exception as error:
            # Never propagate `DiskFull`: the runtime would reapply the whole batch.
            where = f"{self._label}.apply failed at index {self._batch[0].index}"
            raise StorageError(f"{where}: {type(error).__name__}: {error}") from error


def _unwrapped(command: Command) -> tuple[Command, int] | None:
    """Return an entry as a `Machine` gets it, and its stamp; None for built-in commands and in sessions."""
    try:
        call = decode_call(command.data)
        [data] = map(_decode_bytes, call.arguments)
    except DECODE_ERRORS:
        return None
    is_plain = call.name == "apply" and not call.session
    return (Command(command.index, command.term, data, None, command.time), call.tenure) if is_plain else None


def apply_inline(machine: Machine, commands: Sequence[Command], applied_index: int) -> list[Any]:
    """Apply commands on this thread even if they take long, for tools that have no event loop."""
    try:
        return machine.apply(commands, applied_index)
    except TakesLong as long:
        steps = long.beside(_run_inline).__await__()
    try:
        next(steps)
    except StopIteration as done:
        return cast("list[Any]", done.value)
    raise UsageError("the function passed to TakesLong may only await its argument")


async def _run_inline(function: Callable[..., Any], *arguments: Any) -> Any:
    return function(*arguments)
