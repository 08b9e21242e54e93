"""Serializes the state of a `StateMachine` through its `snapshot` and `restore` methods.

The result of `snapshot` is encoded on the event loop, and is immediately decoded again for verification. A
worker thread would not help, because the encoder does not release the GIL. Only the built-in collections are
encoded in a worker thread, a small batch of items at a time (`oarlock.machine.incremental`). Encoding in
batches produces the same bytes as encoding all at once.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import islice
from typing import Any
from zlib import crc32

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, IncompatibleCode, StorageError, UsageError
from oarlock.machine import snapshot_verification
from oarlock.machine.declare import StateMachine, kind_of
from oarlock.machine.extensions import Extensions, StoredExtensions
from oarlock.machine.generics import hints_of
from oarlock.machine.incremental import FrozenState, freeze, is_incremental, own_attributes
from oarlock.machine.parts import Parts, parts_of
from oarlock.machine.ports import CaptureFailed
from oarlock.machine.pydantic_models import encode_value, fields_of, from_fields
from oarlock.machine.round_trip import (
    compare_models,
    comparison_for,
    has_annotated_dates,
    may_lose_zones,
    with_zones,
)
from oarlock.machine.schema import Defaults, Schema, checksum
from oarlock.machine.sessions import SessionRecord, Sessions
from oarlock.machine.unordered_checksum import in_order, unordered
from oarlock.machine.versions import NewerVersion, VersionDeclaration, at_version, declared_by

FORMAT = 1
"""The format of `SnapshotContent` while the cluster is at version 1 of its state machine."""
VERSIONED_FORMAT = 2
"""The snapshot format for state machine versions 2 and later. Oarlock 0.1 rejects this format."""
LEVEL_FORMATS = {1: 3, 2: 4}
"""The snapshot format of each feature level, which releases without that level reject."""
CHUNK_BYTES = 1 << 20
_SLICE_BYTES, _SLICE_ITEMS_MAX = 1 << 18, 1024
"""Size limits of the batches in which a large collection is encoded.

Encoding one batch holds the GIL for about a millisecond.
"""

StateSums = dict[str, int]
"""The checksums of a state, with a separate checksum for each nested state machine.

Each key consists of a state machine's attribute name and a hash of the state's type (`Schema.shape`).
"""


class SnapshotContent(msgspec.Struct, array_like=True, frozen=True):
    """The contents of a state machine snapshot: the state, the client sessions and the cluster clock."""

    format: int
    now: int
    """The cluster clock in milliseconds."""
    sessions: list[SessionRecord]
    state: msgspec.Raw
    version: int = 1
    """The cluster's version of the state machine."""
    defaults: Defaults = {}
    """Checksums of the default values of fields and nested state machines.

    Older code may drop an unknown field or nested state machine that still has its default value. This
    mapping is empty once the cluster has switched to the new state machine version.
    """
    extensions: StoredExtensions | None = None


class DecodedSnapshot(msgspec.Struct, frozen=True):
    """A decoded snapshot: the state and the client sessions, ready to be installed."""

    sessions: Sessions
    state: Any
    version: int = 1
    defaults: Defaults = {}
    extensions: StoredExtensions | None = None


class _CapturedPart(typing.NamedTuple):
    """The captured state of one root or nested state machine: encoded bytes, or a copy-on-write view."""

    methods: SnapshotMethods
    state: bytes | FrozenState
    reading: list[bool]


class StateCapture:
    """The state of a `StateMachine` at one log index, used to write a snapshot or to compute checksums."""

    def __init__(self, pieces: Sequence[bytes | _CapturedPart]) -> None:
        self._pieces: Sequence[bytes | _CapturedPart] | None = pieces

    def chunks(self) -> Iterator[bytes]:
        for piece in self._open():
            for data in [piece] if isinstance(piece, bytes) else piece.methods.encoded(piece.state):
                self._open()  # after `close`, commands may mutate the data being encoded
                for start in range(0, len(data), CHUNK_BYTES):
                    yield data[start : start + CHUNK_BYTES]

    def add_checksums(self, sums: StateSums) -> Iterator[None]:
        """Compute the checksums incrementally, yielding between steps. Raises `CaptureFailed`."""
        for piece in self._open():
            if isinstance(piece, _CapturedPart):
                for total in piece.methods.checksums(piece.state):
                    sums[piece.methods.key] = total
                    yield

    def close(self) -> None:
        pieces, self._pieces = self._pieces, None
        for piece in pieces or ():
            if isinstance(piece, _CapturedPart):
                piece.reading.clear()

    def _open(self) -> Iterator[bytes | _CapturedPart]:
        if self._pieces is None:
            raise CaptureFailed("the captured state was released before it was read")
        return iter(self._pieces)


class SnapshotMethods:
    """Calls a state machine's `snapshot` and `restore`, and encodes and decodes the state.

    Args:
        path: The dotted attribute path of a nested state machine, or "" for the root state machine.
        declared: The root machine's declarations.

    Attributes:
        key: Identifies the checksum of this state: see `StateSums`.

    Raises:
        UsageError: The methods have wrong parameters or annotations, or the initial state cannot be stored.
    """

    def __init__(
        self, machine: StateMachine, path: str = "", declared: VersionDeclaration | None = None
    ) -> None:
        self._machine = machine
        self._name = type(machine).__qualname__
        self._declared = declared or declared_by(type(machine))
        snapshot, restore = _method(machine, "snapshot", 0), _method(machine, "restore", 1)
        self._snapshot: Callable[[], Any] = snapshot
        self._restore: Callable[[Any], None] = restore
        type_ = _type_of_state(machine, snapshot, restore)
        try:
            self._decoder = msgpack_decoder(type_, from_fields)
        except TypeError as error:
            raise UsageError(f"{self._name}.restore: the annotated type cannot be stored: {error}") from None
        self._schema = Schema(type_)
        self._compare = comparison_for(type_) if has_annotated_dates(type_) else None
        self._checked: set[type] = set()
        """The model classes already checked for the current snapshot."""
        self._encode = msgspec.msgpack.Encoder(enc_hook=self._fields_of).encode
        self._stored = msgpack_decoder(SnapshotContent)
        self._label = f"{self._name}.snapshot" + (f" of the part {path}" if path else "")
        parts = parts_of(machine) if isinstance(machine, Parts) else {}
        self._parts = {
            name: SnapshotMethods(part, f"{path}.{name}".lstrip("."), self._declared)
            for name, part in parts.items()
        }
        self._incremental = is_incremental(machine)
        copied = bool(own_attributes(machine)) if self._incremental else not parts
        self._initial = snapshot_verification.clone(machine) if copied else None
        try:
            initial = self._snapshot()
            self._blank: bytes = self._blank_state()
            self.blank()
        except Exception as error:
            raise UsageError(
                f"{self._name}.snapshot: the result for the initial state cannot be stored and restored: "
                f"{type(error).__name__}: {error}"
            ) from error
        # The keys of a dict's initial state are treated as fields.
        named = initial if isinstance(initial, dict) else {}
        self._fields = {name: checksum(each) for name, each in named.items() if isinstance(name, str)}
        length = len(initial) if isinstance(initial, tuple) else 0
        self.key = f"{path}:{checksum((self._schema.shape, sorted(self._fields), length)):08x}"

    @staticmethod
    def of(machine: StateMachine) -> SnapshotMethods | None:
        """Wrap a state machine's `snapshot` and `restore`; return None if it has neither.

        Raises `UsageError`.
        """
        there = [name for name in ("snapshot", "restore") if _has(machine, name)]
        if len(there) == 1:
            raise UsageError(
                f"{type(machine).__qualname__} has only {there[0]}: it needs both snapshot and restore"
            )
        return SnapshotMethods(machine) if there else None

    def all_keys(self) -> list[str]:
        """Return the checksum keys of this state machine and all nested state machines."""
        return (
            [key for part in self._parts.values() for key in part.all_keys()] if self._parts else [self.key]
        )

    # ---- Encoding

    def capture(
        self,
        sessions: Sessions,
        version: int = 1,
        *,
        whole: bool = False,
        extensions: Extensions | None = None,
    ) -> StateCapture:
        """Capture the state for a snapshot, and verify that it can be restored.

        Args:
            whole: Whether to verify every attribute of the machine, not just the result of `snapshot`.

        Raises:
            CaptureFailed: `snapshot` fails, or its result cannot be stored and restored.
        """
        level = 0 if extensions is None else extensions.level
        head = [FORMAT if version == 1 else VERSIONED_FORMAT, sessions.now, sessions.stored(level)]
        tail: list[Any] = []
        if self._declared.version > 1 or level:
            tail = [version, self._defaults() if version < self._declared.version else {}]
        if extensions and level:
            head[0] = LEVEL_FORMATS[level]
            tail.append(msgspec.Raw(extensions.encode()))
        first = _array_header(len(head) + 1 + len(tail)) + b"".join(map(encode_value, head))
        if whole:
            self._check_own_attributes()
        drop = self._dropping(version, {})
        pieces = self._pieces(lambda methods, encoded: methods._read_back(encoded, whole, drop))
        return StateCapture(_joined([first, *pieces, *map(encode_value, tail)]))

    def capture_state(self) -> StateCapture:
        """Capture only the state, without verifying that it can be restored. Raises `CaptureFailed`."""
        return StateCapture(self._pieces(lambda methods, encoded: None))

    def encoded_state(self) -> bytes:
        """Encode only the state. Raises `CaptureFailed`."""
        capture = self.capture_state()
        try:
            return b"".join(capture.chunks())
        finally:
            capture.close()

    def _pieces(self, check: Callable[[SnapshotMethods, bytes], None]) -> list[bytes | _CapturedPart]:
        self._checked.clear()
        if self._incremental:
            return [_CapturedPart(self, *freeze(self._machine))]
        if not self._parts:
            try:
                encoded = self._with_zones(self._snapshot())
            except Exception as error:
                raise self._failed(error) from error
            check(self, encoded)
            return [_CapturedPart(self, encoded, [])]
        pieces: list[bytes | _CapturedPart] = [_map_header(len(self._parts))]
        try:
            for name, part in self._parts.items():
                pieces += [encode_value(name), *part._pieces(check)]
        except CaptureFailed:
            StateCapture(pieces).close()
            raise
        return pieces

    def encoded(self, state: bytes | FrozenState) -> Iterator[bytes]:
        """Yield a captured state as bytes, checking that the items of a large collection round-trip.

        Raises `CaptureFailed`.
        """
        if isinstance(state, bytes):
            yield state
            return
        yield _frozen_header(state, state.size)
        for items, encoded, decoded in self._slices(state):
            if lost := snapshot_verification.difference(items, decoded):
                raise self._unreadable(lost) from ValueError(lost)
            yield encoded

    def checksums(self, state: bytes | FrozenState) -> Iterator[int]:
        """Yield the running checksum of a captured state, computed over the data that `restore` would get."""
        try:
            if isinstance(state, bytes):
                typed = encode_value(self._decoder.decode(state)) if self._schema.has_decimals else state
                yield unordered(typed, self._schema.optional)
                return
            yield (total := checksum(state.head))
            for _, _, decoded in self._slices(state):
                if self._schema.ordered:
                    total = crc32(encode_value(decoded)[len(_array_header(len(decoded))) :], total)
                else:
                    sums = in_order(encode_value(decoded), self._schema.optional)
                    total = crc32(b"".join(each.to_bytes(4) for each in sums), total)
                yield total
        except CaptureFailed:
            raise
        except Exception as error:
            raise self._failed(error) from error

    def _slices(self, state: FrozenState) -> Iterator[tuple[list[Any], bytes, list[Any]]]:
        """Yield a captured collection's items in batches, each with its encoding and a decoded copy."""
        left, count = iter(state.items), 1
        while items := list(islice(left, count)):
            header = _frozen_header(state, len(items))
            try:
                whole = self._with_zones((*state.head, items))
            except Exception as error:
                raise self._failed(error) from error
            try:
                decoded = msgspec.structs.astuple(self._decoder.decode(whole))[-1]
            except Exception as error:
                raise self._unreadable(f"{type(error).__name__}: {error}") from error
            yield items, whole[len(header) :], decoded
            count = min(4 * count, _SLICE_ITEMS_MAX, count * _SLICE_BYTES // len(whole) + 1)

    def _with_zones(self, state: Any) -> bytes:
        """Encode a state in a form that keeps its time zones."""
        encoded = self._encode(state)
        if self._compare is None or not may_lose_zones(encoded):
            return encoded
        return with_zones(state, encoded, self._decoder.decode, self._compare) or encoded

    def _fields_of(self, value: Any) -> Any:
        """Return the fields of a model. Raises `ValueError` if the fields do not round-trip."""
        fields, kind = fields_of(value), type(value)
        # Check one instance per class, for speed: the cause is usually a field type such as `SecretStr`.
        if kind not in self._checked:
            if lost := compare_models(value, from_fields(kind, fields)):
                raise ValueError(lost)
            self._checked.add(kind)
        return fields

    def _check_own_attributes(self) -> None:
        """Raise `CaptureFailed` if a subclass of a built-in collection has state that snapshots omit."""
        for part in self._parts.values():
            part._check_own_attributes()
        if self._incremental and (names := own_attributes(self._machine)):
            name = names[0]
            if self._initial is not None:
                name = snapshot_verification.omitted_attribute(self._machine, self._initial, only=names)
            if name:
                lost = f"the attribute {name} would have another value"
                raise self._unreadable(lost) from ValueError(lost)

    def _read_back(self, encoded: bytes, whole: bool, drop: Callable[[str, Any], None]) -> None:
        """Raise `CaptureFailed` unless restoring `encoded` reproduces the current state."""
        try:
            state = self._decode_state(encoded, drop)
            twin: Any = None if self._initial is None else snapshot_verification.clone(self._initial)
            if twin is None:
                if whole:
                    raise TypeError("the state machine cannot be copied for a trial restore")
                return
            twin.restore(state)
            lost = snapshot_verification.difference(self._snapshot(), twin.snapshot())
            lost = lost or snapshot_verification.changed_attribute(self._machine, twin)
            if not lost and whole and (name := snapshot_verification.omitted_attribute(self._machine, twin)):
                lost = f"the attribute {name} would have another value"
        except Exception as error:
            raise self._unreadable(f"{type(error).__name__}: {error}") from error
        if lost:
            raise self._unreadable(lost) from ValueError(lost)

    def _defaults(self) -> Defaults:
        found = {name: [each] for name, each in self._fields.items()}
        for more in (self._schema.defaults, *(part._defaults() for part in self._parts.values())):
            for name, values in more.items():
                found[name] = [*found.get(name, ()), *values]
        return found

    def _failed(self, error: Exception) -> CaptureFailed:
        return CaptureFailed(f"{self._name}.snapshot failed: {type(error).__name__}: {error}")

    def _unreadable(self, why: str) -> CaptureFailed:
        """Return the error for a snapshot that cannot be restored.

        If the error is raised with a `__cause__`, the member backs off before its next snapshot.
        """
        return CaptureFailed(
            f"the result of {self._label} cannot be restored as it is: {why}. Correct the value, `restore` "
            "or its annotation"
        )

    def _blank_state(self) -> bytes:
        """Encode the initial state, before any command has run."""
        if not self._parts:
            return self._with_zones(self._snapshot())
        return encode_value({name: msgspec.Raw(part._blank) for name, part in self._parts.items()})

    # ---- Decoding

    def blank(self) -> DecodedSnapshot:
        """Return the initial state."""
        return DecodedSnapshot(Sessions(), self._decode_state(self._blank, lambda name, value: None))

    def decode(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        """Decode a snapshot. Raises `IncompatibleCode` if the snapshot does not match the class."""
        data = bytearray()
        for chunk in chunks:
            data += chunk
        try:
            stored = self._stored.decode(data)
            check_header(stored, self._name, self._declared)
            with at_version(stored.version):
                state = self._decode_state(stored.state, self._dropping(stored.version, stored.defaults))
        except DECODE_ERRORS as error:
            raise IncompatibleCode(
                f"the snapshot does not match {self._name}.restore: {error}. Run the code that wrote it, or "
                "let the annotation of `restore` accept it"
            ) from error
        sessions = Sessions.from_records(stored.now, stored.sessions)
        return DecodedSnapshot(sessions, state, stored.version, stored.defaults, stored.extensions)

    def restore(self, restored: DecodedSnapshot) -> None:
        """Set the state. Raises `StorageError` if `restore` fails or drops a field."""
        state = restored.state
        given = dict(state) if self._fields and not self._parts and isinstance(state, dict) else {}
        try:
            self._restore(state)
            kept = self._snapshot() if given else None
        except Exception as error:
            raise StorageError(f"{self._name}.restore failed: {type(error).__name__}: {error}") from error
        # If new keys appeared as well, `restore` has migrated an old state on purpose.
        if isinstance(kept, dict) and kept.keys() < given.keys():
            drop = self._dropping(restored.version, restored.defaults)
            for name in [name for name in given if name not in kept]:
                drop(str(name), given[name])

    def _dropping(self, version: int, defaults: Defaults) -> Callable[[str, Any], None]:
        """Return a function that raises `IncompatibleCode` if dropping an unknown field would lose data."""

        def drop(name: str, value: Any) -> None:
            if checksum(value) not in defaults.get(name, ()) and not self._declared.is_retired(name, version):
                raise IncompatibleCode(
                    f"the snapshot has the field or part {name!r:.100}, which {self._name} does not have. "
                    "Run code that has it, or declare it as retired to delete it permanently"
                )

        return drop

    def _decode_state(self, encoded: bytes | msgspec.Raw, drop: Callable[[str, Any], None]) -> Any:
        if not self._parts:
            state = self._decoder.decode(encoded)
            if self._schema.has_fields and not self._is_complete(state, encoded):
                derived = cache(partial(self._derived_fields, encoded))
                for name, value in self._schema.unknown_fields(encoded):
                    try:
                        drop(name, value)
                    except IncompatibleCode:
                        if (name, unordered(encode_value(value))) not in derived():
                            raise
            return state
        stored = msgspec.msgpack.decode(encoded, type=dict[str, msgspec.Raw])
        for name in [name for name in stored if name not in self._parts]:
            drop(name, stored[name])
        return {
            name: part._decode_state(stored[name], drop)
            for name, part in self._parts.items()
            if name in stored
        }

    def _derived_fields(self, encoded: bytes | msgspec.Raw) -> set[tuple[str, int]]:
        """Return the fields that `restore` ignores but `snapshot` writes again, with their checksums."""
        twin: Any = None if self._initial is None else snapshot_verification.clone(self._initial)
        if twin is None:
            return set()
        try:
            twin.restore(self._decoder.decode(encoded))
            again = encode_value(twin.snapshot())
        except Exception:  # the caller reports the field
            return set()
        return {(name, unordered(encode_value(value))) for name, value in self._schema.unknown_fields(again)}

    def _is_complete(self, state: Any, encoded: bytes | msgspec.Raw) -> bool:
        """Whether decoding is certain to have kept every field.

        This check is faster than searching for unknown fields.
        """
        if not self._incremental:
            return memoryview(encoded) == encode_value(state)
        *head, items = msgspec.structs.astuple(state)
        total = crc32(_frozen_header(FrozenState(tuple(head), 0, ()), len(items)))
        for start in range(0, len(items), _SLICE_ITEMS_MAX):  # in slices, to save memory
            some = items[start : start + _SLICE_ITEMS_MAX]
            total = crc32(encode_value(some)[len(_array_header(len(some))) :], total)
        return total == crc32(encoded)


def check_header(stored: SnapshotContent, name: str, declared: VersionDeclaration) -> None:
    """Raise `IncompatibleCode` if a snapshot is too new for this code or for this release of Oarlock."""
    plain = FORMAT if stored.version == 1 else VERSIONED_FORMAT
    if stored.format != (plain if stored.extensions is None else LEVEL_FORMATS.get(stored.extensions.level)):
        raise IncompatibleCode(f"the snapshot has format {stored.format}, which needs a newer Oarlock")
    if stored.version > declared.version:
        raise NewerVersion(
            f"the snapshot is of version {stored.version} of {name}, but this code has version "
            f"{declared.version}. The cluster has switched and cannot be downgraded: run the newer code"
        )


def _joined(pieces: Iterable[bytes | _CapturedPart]) -> list[bytes | _CapturedPart]:
    """Concatenate the leading pieces that are already encoded, so that chunks have their full size."""
    left = [
        each.state if isinstance(each, _CapturedPart) and isinstance(each.state, bytes) else each
        for each in pieces
    ]
    count = next((place for place, each in enumerate(left) if isinstance(each, _CapturedPart)), len(left))
    return [b"".join(typing.cast("list[bytes]", left[:count])), *left[count:]]


def _frozen_header(state: FrozenState, size: int) -> bytes:
    """Encode the start of a captured collection's state, up to its first item."""
    return _array_header(len(state.head) + 1) + b"".join(map(encode_value, state.head)) + _array_header(size)


def _array_header(size: int) -> bytes:
    return _header(size, 0x90, 0xDC)


def _map_header(size: int) -> bytes:
    return _header(size, 0x80, 0xDE)


def _header(size: int, short: int, long: int) -> bytes:
    """Encode a MessagePack container header."""
    if size < 16:
        return bytes([short + size])
    return bytes([long]) + size.to_bytes(2) if size < 1 << 16 else bytes([long + 1]) + size.to_bytes(4)


def _has(machine: StateMachine, name: str) -> bool:
    """Whether the class has a plain method of this name, as opposed to a command or query."""
    found = getattr(type(machine), name, None)
    return found is not None and kind_of(found) is None


def _method(machine: StateMachine, name: str, parameters: int) -> Callable[..., Any]:
    """Return a bound method. Raises `UsageError` if the method has the wrong arity."""
    label = f"{type(machine).__qualname__}.{name}"
    method = getattr(machine, name)
    if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
        raise UsageError(f"{label} cannot be async, because the state must not change while it runs")
    try:
        inspect.signature(method).bind(*[None] * parameters)
    except (TypeError, ValueError):
        wanted = "no argument" if parameters == 0 else "one argument, the state,"
        raise UsageError(f"{label} must take {wanted} in addition to self") from None
    return typing.cast("Callable[..., Any]", method)


def _type_of_state(machine: StateMachine, snapshot: Callable[..., Any], restore: Callable[..., Any]) -> Any:
    """Return the annotation of `restore`'s parameter, or else `snapshot`'s return annotation."""
    given, taken = hints_of(snapshot, machine), hints_of(restore, machine)
    parameter = next(iter(inspect.signature(restore).parameters))
    return taken.get(parameter, given.get("return", Any))
