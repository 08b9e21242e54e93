"""`BytesAdapter`: adds client sessions and result checksums to a user's `Machine`.

Client sessions are stored in memory and in snapshots, not in the user's state machine. On every start, the
adapter therefore resets the machine to the latest snapshot and replays the log. As a result, the machine
never has to fsync its own files.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any, cast

import msgspec

from oarlock.errors import DECODE_ERRORS, IncompatibleCode, StorageError, UsageError
from oarlock.machine.adapter import MachineAdapter, failure_of
from oarlock.machine.calls import Call, MethodSignature, encode_call
from oarlock.machine.declare import StateMachine, command
from oarlock.machine.ports import Capture, Command, Machine, TakesLong
from oarlock.machine.sessions import SessionRecord, Sessions
from oarlock.machine.snapshot import DecodedSnapshot

_MAGIC = b"\xc1\x01"
"""The snapshot prefix: a byte that MessagePack never uses, followed by the format number."""
_SIZE_BYTES = 4
_METHODS = ("applied_index", "apply", "can_snapshot", "capture", "prepare", "install", "close")
_decode_head = msgspec.msgpack.Decoder(tuple[int, list[SessionRecord]]).decode


class _BytesStateMachine(StateMachine):
    """A placeholder `StateMachine` that defines the log encoding of a low-level `Machine`'s commands."""

    @command
    def apply(self, data: bytes) -> Any: ...


@dataclass
class ChunkSource:
    """A snapshot source (`Capture`) that delegates its methods to two callbacks."""

    chunks: Callable[[], Iterator[bytes]]
    close: Callable[[], None]


def adapter_for(machine: StateMachine | Machine) -> MachineAdapter:
    """Return the right adapter for a `StateMachine` or a low-level `Machine`. Raises `UsageError`."""
    is_machine = not isinstance(machine, StateMachine | type) and all(
        hasattr(machine, each) for each in _METHODS
    )
    return BytesAdapter(cast(Machine, machine)) if is_machine else MachineAdapter(cast(StateMachine, machine))


def encode_bytes(machine: object, data: bytes, *more: object) -> bytes:
    """Encode a command of a `Machine` for the log. Raises `UsageError`."""
    if isinstance(machine, StateMachine):
        raise UsageError(f"a command of {type(machine).__name__} is one of its methods, not bytes")
    if any(more):
        raise UsageError("a Machine command takes no arguments: encode them in its bytes")
    return encode_call(_BytesStateMachine.apply, (data,), {})


class BytesAdapter(MachineAdapter):
    """Applies log entries one at a time by calling `apply` on a user's `Machine`.

    Attributes:
        inner: The user's machine.
    """

    def __init__(self, inner: Machine) -> None:
        super().__init__(_BytesStateMachine())
        self.inner = self.served = inner
        self.no_snapshots = ""
        self.commands.label = type(inner).__name__
        self._shortcuts.clear()  # every command has to pass `_execute`
        self._closed = False

    @property
    def can_snapshot(self) -> bool:
        return self.inner.can_snapshot

    def capture_state(self) -> None:
        return None

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self.inner.close()

    def capture(self, *, whole: bool = False) -> Capture:
        head = msgspec.msgpack.encode((self._sessions.now, self._sessions.stored(0)))
        capture = self.inner.capture()
        first = _MAGIC + len(head).to_bytes(_SIZE_BYTES) + head
        return ChunkSource(lambda: chain([first], capture.chunks()), capture.close)

    def prepare(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        left, data, start = iter(chunks), bytearray(), len(_MAGIC) + _SIZE_BYTES
        end = start
        for chunk in left:
            data += chunk
            end = start + int.from_bytes(data[len(_MAGIC) : start])
            if len(data) >= end or not _MAGIC.startswith(data[: len(_MAGIC)]):
                break
        try:
            if not data.startswith(_MAGIC):
                raise ValueError("it was written by a StateMachine or by a newer Oarlock")
            now, records = _decode_head(data[start:end])
        except DECODE_ERRORS as error:
            raise IncompatibleCode(f"the snapshot is not a {self.commands.label} snapshot: {error}") from None
        state = self.inner.prepare(filter(None, chain([bytes(data[end:])], left)))
        return DecodedSnapshot(Sessions.from_records(now, records), state)

    def reset(self) -> None:
        self._replace(DecodedSnapshot(Sessions(), None), 0)  # `inner` is rewound before the first entry

    def _restore(self, prepared: DecodedSnapshot, applied_index: int) -> None:
        self.inner.install(prepared.state, applied_index)

    def _execute(self, call: Call, command: Command) -> tuple[MethodSignature, Any]:
        try:
            name, _, spec = self.commands.find(call.name)
            [data] = spec.check(call.arguments)
        except UsageError as error:
            raise self._incompatible(command, str(error)) from None
        index = self.last_run[name] = self.changed_at = command.index
        try:
            [result] = self._apply_inner(Command(index, command.term, data, None, command.time))
        except IncompatibleCode:
            raise
        except Exception as error:
            # Never propagate `DiskFull`: the runtime would reapply the whole batch.
            raise StorageError(
                f"{self.commands.label}.apply failed at index {index}: {type(error).__name__}: {error}"
            ) from error
        if isinstance(result, Exception):
            self.fingerprints.add(index, name, type(result).__qualname__)
            raise failure_of(result) from result
        self.fingerprints.add(index, name, result, spec.result_shape)
        return spec, result

    def _apply_inner(self, command: Command) -> list[Any]:
        try:
            return self.inner.apply([command], command.index)
        except TakesLong as long:
            # Session handling cannot be suspended mid-batch, so run the work on this thread.
            steps = long.beside(_run_inline).__await__()
        try:
            next(steps)
        except StopIteration as done:
            return cast("list[Any]", done.value)
        raise UsageError("the function passed to TakesLong may only await its argument")


async def _run_inline(function: Callable[..., Any], *arguments: Any) -> Any:
    return function(*arguments)
