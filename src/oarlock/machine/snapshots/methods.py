"""Serializes the state of a `StateMachine` through its `snapshot` and `restore` methods.

The result of `snapshot` is encoded on the event loop, and is immediately decoded again for verification. A
worker thread would not help, because the encoder does not release the GIL. Only the built-in collections are
encoded in a worker thread, a small batch of items at a time (`oarlock.machine.snapshots.incremental`).
Encoding in batches produces the same bytes as encoding all at once.
"""

from __future__ import annotations

import inspect
import typing
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from functools import cache, partial
from itertools import islice
from typing import Any
from zlib import crc32

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, IncompatibleCode, StorageError, UsageError
from oarlock.machine.built_in.extensions import Extensions
from oarlock.machine.built_in.sessions import Sessions
from oarlock.machine.context import DecimalSettings
from oarlock.machine.declare import StateMachine, kind_of
from oarlock.machine.parts import Parts, keeping_parts, parts_of
from oarlock.machine.ports import CaptureFailed
from oarlock.machine.snapshots import verification
from oarlock.machine.snapshots.anchors import replace_all
from oarlock.machine.snapshots.derived import DerivedPair, OwnPair
from oarlock.machine.snapshots.format import (
    ANY_VALUE,
    FORMAT,
    LEVEL_FORMATS,
    VERSIONED_FORMAT,
    DecodedSnapshot,
    SnapshotContent,
    check_header,
)
from oarlock.machine.snapshots.incremental import FrozenState, freeze, is_incremental, own_attributes
from oarlock.machine.snapshots.initial import InitialState, machines_in, run_hooks
from oarlock.machine.snapshots.part_details import details_of_part
from oarlock.machine.snapshots.stand_ins import Endless, StandIn, Trial
from oarlock.machine.snapshots.state_capture import (
    CapturedPart,
    Drop,
    Inspection,
    Piece,
    StateCapture,
    array_header,
    joined,
    map_header,
)
from oarlock.machine.snapshots.state_sums import BYTES, StateSums, columns_of
from oarlock.machine.values.codec import Codec
from oarlock.machine.values.compatibility import (
    Types,
    checksum,
    names_in,
    rewritten_field,
)
from oarlock.machine.values.details import Details, details_of, with_details
from oarlock.machine.values.generics import hints_of
from oarlock.machine.values.graph import (
    LEAF,
    Checksums,
    Comparison,
    Difference,
    TooLarge,
    attributes,
    caches_of,
    layout,
)
from oarlock.machine.values.placement import placed
from oarlock.machine.values.pydantic_models import Incomplete, encode_value, fields_of, from_fields
from oarlock.machine.values.round_trip import (
    compare_models,
    comparison_for,
    has_annotated_dates,
    may_lose_zones,
    with_zones,
)
from oarlock.machine.values.rounding import rounding_in
from oarlock.machine.values.schema import Defaults, Schema
from oarlock.machine.values.translation import Translation
from oarlock.machine.values.unordered_checksum import in_order, unordered
from oarlock.machine.values.warnings import warn_once
from oarlock.machine.versions import VersionDeclaration, at_version, declared_by

_SLICE_BYTES, _SLICE_ITEMS_MAX = 1 << 18, 1024
"""Size limits of the batches in which a large collection is encoded.

Encoding one batch holds the GIL for about a millisecond.
"""

WALKED_BYTES_MAX = 1 << 20
"""Above this size, a state's checksum covers only its encoding: restoring a twin blocks the event loop."""
_VALUES_MAX = 20_000_000
_SHARED_MAX = 20_000
"""How many objects in batteries are remembered, to find those that several items share."""
_OMISSIONS_MAX = 5
OMISSION_ADVICE = (
    "Annotate it with its type, or store it in `snapshot` and `restore`. If commands still work when it is "
    'reset at any time, list it in the class statement, as in caches=["name"]'
)


class SnapshotMethods:
    """Calls a state machine's `snapshot` and `restore`, and encodes and decodes the state.

    Args:
        path: The dotted attribute path of a nested state machine, or "" for the root state machine.
        declared: The root machine's declarations.
        derived: Stands in for the two methods, if the class has none.

    Attributes:
        key: Identifies the checksum of this state: see `StateSums`.

    Raises:
        UsageError: The methods have wrong parameters or annotations, or the initial state cannot be stored.
    """

    def __init__(
        self,
        machine: StateMachine,
        path: str = "",
        declared: VersionDeclaration | None = None,
        derived: DerivedPair | None = None,
    ) -> None:
        self._machine = machine
        self._name = type(machine).__qualname__
        self._declared = declared or declared_by(type(machine))
        self._path, self.derived, self.is_derived = path, derived, derived is not None
        self._pair: Any = derived or OwnPair
        self.snapshot: Callable[[], Any] = partial(self._pair.snapshot, machine)
        if derived is None:
            type_ = _type_of_state(machine, _method(machine, "snapshot", 0), _method(machine, "restore", 1))
        else:
            type_ = derived.type
        try:
            self._codec = Codec(type_, pinned=True)
        except TypeError as error:
            raise UsageError(f"{self._name}.restore: the annotated type cannot be stored: {error}") from None
        self._schema = Schema(type_, subclasses=True)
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
        self._initial = derived.initial if derived else InitialState(machine, copied=copied)
        nested = [] if parts else machines_in(machine)[:-1]
        self._nested = [InitialState(each) for each in nested if caches_of(type(each))]
        """The state machines with caches that this one stores as a part of its own state."""
        self._initial_sums: dict[str, int] = {}
        with suppress(Exception):  # the first checksum reports it
            self._initial_sums = columns_of(self._pair.fill(self._initial.twin()), {}, _VALUES_MAX)
        self._needs_details = False
        try:
            initial = self.snapshot()
            self._blank: bytes = self._blank_state()
            self.blank()
        except Exception as error:
            raise UsageError(
                f"{self._name}.snapshot: the result for the initial state cannot be stored and restored: "
                f"{type(error).__name__}: {error}"
            ) from error
        # The keys of a dict's initial state are treated as fields.
        named = initial if isinstance(initial, dict) else {}
        self._fields = {
            name: crc32(self._encode(each)) for name, each in named.items() if isinstance(name, str)
        }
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

    @staticmethod
    def derive(machine: StateMachine) -> SnapshotMethods:
        """Derive both methods from the annotations in the class body. Raises `UsageError` with the reason."""
        try:
            return SnapshotMethods(machine, derived=DerivedPair(machine))
        except NameError as error:
            raise UsageError(f"{error}: import the type outside `if TYPE_CHECKING`") from None
        except Exception as error:  # the class works without snapshots, whatever its annotations are
            raise UsageError(str(error)) from None

    def _leaves(self) -> list[SnapshotMethods]:
        return [each for part in self._parts.values() for each in part._leaves()] if self._parts else [self]

    def all_keys(self) -> list[str]:
        """Return the `key` of each part, or of this state machine if it has none."""
        return [each.key for each in self._leaves()]

    def whole_parts(self) -> dict[str, StateMachine]:
        """Return the parts that are encoded all at once, by path."""
        return {each._path: each._machine for each in self._leaves() if not each._incremental}

    def has_anchors(self) -> bool:
        """Whether a cache or a constant refers to an object of the state, other than to a part."""
        return any(
            not isinstance(anchor, StateMachine) for each in self._initial_states() for anchor in each.anchors
        )

    def types(self) -> dict[str, Types]:
        """Return `ClassSchema.state`."""
        return {each._path: each._schema.types for each in self._leaves()}

    @property
    def has_skipped_validators(self) -> bool:
        return any(each._codec.has_skipped_validators for each in self._leaves())

    def classes(self) -> list[type]:
        return [cls for each in self._leaves() for cls in each._schema.classes]

    def names(self) -> set[tuple[str, str, str]]:
        """Like `names_in`, but with the fixed keys of a snapshot that is a plain dictionary."""
        return names_in(self.types()) | {
            (each._path, "", name) for each in self._leaves() for name in each._fields
        }

    # ---- Encoding

    def capture(
        self,
        sessions: Sessions,
        version: int,
        extensions: Extensions,
        *,
        whole: bool = False,
        provisional: Sequence[str] = (),
        decimal: DecimalSettings | None = None,
    ) -> StateCapture:
        """Capture the state for a snapshot, and verify that it can be restored.

        Args:
            whole: Whether to fail if a restore would lose anything, instead of listing it in `omissions`.
            provisional: The fields and parts that older code may drop, because the majority lacks them too.
            decimal: The decimal context, if commands have changed it.

        Raises:
            CaptureFailed: `snapshot` fails, or its result cannot be stored and restored.
        """
        level = extensions.level
        head = [FORMAT if version == 1 else VERSIONED_FORMAT, sessions.now, sessions.stored(level)]
        tail: list[Any] = []
        built_in: list[Piece] = []
        if self._declared.version > 1 or level or provisional:
            defaults = self._defaults()
            tail = [version, defaults | {name: [*defaults.get(name, ()), ANY_VALUE] for name in provisional}]
        if level:
            head[0] = LEVEL_FORMATS[level]
            built_in = [*extensions.capture(), encode_value(self.types())]
        # A derived snapshot never loses anything, because the class would be right without one.
        inspection = Inspection(level > 1, self._dropping(version, {}), whole or self.is_derived)
        inspection.tags = inspection.omits_settings = level > 2
        state = self._pieces(inspection)
        settings = self._omitted_settings(state[0]) if inspection.omits_settings else {}
        end = [settings, decimal] if settings or decimal else []
        fields = len(head) + 1 + len(tail) + (2 if built_in else 0) + inspection.detailed + len(end)
        first = array_header(fields) + b"".join(map(encode_value, head))
        pieces = [first, *state, *map(encode_value, tail), *built_in]
        return StateCapture(joined(pieces), inspection, b"".join(map(encode_value, end)))

    def _omitted_settings(self, state: Piece) -> dict[str, int]:
        """Return `SnapshotContent.settings`."""
        if self.derived is None or not isinstance(state, CapturedPart):
            return {}
        omitted = {*state.omitted, *self.derived.constants}
        return {name: each for name, each in self.derived.checksums.items() if name in omitted}

    def capture_state(self, level: int) -> StateCapture:
        """Capture the state for checksums, and to find omissions. Raises `CaptureFailed`."""
        inspection = Inspection(level > 1 or self.is_derived)
        inspection.tags = inspection.omits_settings = level > 2
        return StateCapture(self._pieces(inspection), inspection)

    def encoded_state(self) -> bytes:
        """Encode only the state. Raises `CaptureFailed`."""
        inspection = Inspection(False)
        with closing(StateCapture(self._pieces(inspection), inspection)) as capture:
            return b"".join(capture.chunks())

    def _pieces(self, inspection: Inspection) -> list[Piece]:
        self._checked.clear()
        if self._incremental:
            own, blank = (verification.own_state(each) for each in (self._machine, self._initial.copy))
            self._omit(Comparison().differences(own, blank, self._path), inspection)
            deleted = verification.deleted_attributes(type(self._machine), own, blank, blank, self._path)
            self._omit(deleted, inspection)
            return [CapturedPart(self, *freeze(self._machine))]
        if not self._parts:
            return [self._encode_whole(inspection)]
        pieces: list[Piece] = [map_header(len(self._parts))]
        try:
            for name, part in self._parts.items():
                pieces += [encode_value(name), *part._pieces(inspection)]
        except CaptureFailed:
            StateCapture(pieces, inspection).close()
            raise
        return pieces

    def _encode_whole(self, inspection: Inspection) -> CapturedPart:
        try:
            state, omitted = self._state_for(inspection)
            encoded = self._encode_state(state, tags=inspection.tags)
        except Exception as error:
            raise self._failed(error) from error
        for_snapshot, twin, found = inspection.drop is not None, None, list[Difference]()
        try:
            if for_snapshot or len(encoded) <= WALKED_BYTES_MAX:
                twin, found = self._read_back(state, encoded, inspection)
            if found and for_snapshot and not self.is_derived:
                self._refuse(verification.distortion(state, self._pair.snapshot(twin), found))
        except CaptureFailed:
            raise
        except Exception as error:
            if for_snapshot:
                raise self._unreadable(f"{type(error).__name__}: {error}") from error
            found = [Difference(self._path, f"the restore would fail with {type(error).__name__}: {error}")]
        inspection.verified &= twin is not None
        inspection.uncopyable |= not self._initial.has_twins
        self._omit(found, inspection)
        self._omit(self._initial.detached(twin), inspection)
        for initial in self._nested:
            self._omit(initial.detached(), inspection)
        changed = {each.path.removeprefix(self._path).lstrip(".") for each in found}
        local = [
            name
            for name, each in attributes(twin).items()
            if name in changed and layout(type(each)).kind is LEAF
        ]
        return CapturedPart(self, encoded, [], twin, local, omitted)

    def _state_for(self, inspection: Inspection) -> tuple[Any, list[str]]:
        """Return the state that a capture has to encode, and the settings that it omits."""
        state = self.snapshot()
        if self.derived is None or not inspection.omits_settings:
            return state, []
        kept = self.derived.without_settings(state, for_snapshot=inspection.drop is not None)
        return kept, sorted(state.keys() - kept.keys())

    def _read_back(self, state: Any, encoded: bytes, inspection: Inspection) -> tuple[Any, list[Difference]]:
        """Restore a twin, and return it with its differences. Details are added if it needs them."""
        if not inspection.tags and self._codec.tree.has_code:
            self._codec.decode(encoded)  # Oarlock 0.3 could not load a value that a validator rejects.
        detailed = inspection.detailed and (self._needs_details or inspection.drop is None)

        def decode() -> Any:
            decoded = self._decode_state(encoded, inspection.drop or _ignore)
            if detailed and (details := self._details_of(state, decoded)):
                inspection.details[self._path] = [msgspec.Raw(encode_value(details))]
                return with_details(decoded, details, as_0_3=not inspection.tags)
            return decoded

        twin, trial = self._restored_twin(decode, len(encoded))
        if twin is None:
            self._decode_state(encoded, inspection.drop or _ignore)  # the only check that is left
            if inspection.strict:
                raise TypeError("the state machine cannot be copied for a trial restore")
            return None, []
        found, unset_differs = self._differences(twin)
        if any(StandIn in (each.classes or ()) for each in found):  # `restore` has passed on a connection
            replace_all(twin, trial.connections)
            found, unset_differs = self._differences(twin)
        if (found or unset_differs) and inspection.detailed and not detailed:
            self._needs_details = True  # finding them is slow, and most states have none
            return self._read_back(state, encoded, inspection)
        return twin, found

    def _details_of(self, value: Any, decoded: Any) -> Details | None:
        return details_of(value, decoded, containers=self._codec.is_extended, of_state=True)

    def _differences(self, twin: Any) -> tuple[list[Difference], bool]:
        """Return how a restored twin differs, and `Comparison.unset_differs`."""
        comparison = Comparison(of_state=True)
        try:
            found = comparison.differences(self._machine, twin, self._path)
            found += verification.deleted_attributes(
                type(self._machine), self._machine, self._initial.copy, twin, self._path
            )
            found += self._pair.lost_properties(twin)
        except (Exception, Endless) as error:  # for example, another thread changes an attribute
            found = [Difference(self._path, f"it cannot be compared: {error!r}")]
        return found, comparison.unset_differs

    def _restored_twin(self, decode: Callable[[], Any], size: int) -> tuple[Any, Trial]:
        """Load a state into a fresh instance, which is None if there are no twins.

        Raises what `restore` or a hook raises, even if a stand-in may be the cause: nothing else could show
        that the snapshot can be loaded.
        """
        trial = Trial(size)
        try:
            return self._try_restore(decode, trial), trial
        except Exception as error:
            if not trial.was_asked:
                raise
            with suppress(Exception):
                return self._try_restore(decode, trial := Trial(size, first_answer=False)), trial
            raise error

    def _try_restore(self, decode: Callable[[], Any], trial: Trial) -> Any:
        if (twin := self._initial.twin(trial)) is None:
            return None
        try:
            with self._initial.restoring(twin):
                self._pair.restore(twin, decode())
            run_hooks(twin)
        except Endless:
            raise RuntimeError(
                "the restore waits for a result of a connection, which is only a stand-in in a trial restore"
            ) from None
        return twin

    def _omit(self, found: Iterable[Difference], inspection: Inspection) -> None:
        for text in map(str, found):
            if inspection.strict:
                raise CaptureFailed(
                    f"a snapshot would not restore {self._name}: {text}. {OMISSION_ADVICE}"
                ) from ValueError(text)
            if text not in inspection.omissions and len(inspection.omissions) < _OMISSIONS_MAX:
                inspection.omissions.append(text)

    def _refuse(self, distortion: str) -> None:
        if distortion:
            raise self._unreadable(distortion) from ValueError(distortion)

    def encoded(self, state: bytes | FrozenState, inspection: Inspection) -> Iterator[bytes]:
        """Yield a captured state as bytes, checking that the items of a large collection round-trip.

        Raises `CaptureFailed`.
        """
        if isinstance(state, bytes):
            yield state
            return
        yield _frozen_header(state, state.size)
        first = 0
        for items, encoded, decoded in self._slices(state, inspection.tags):
            if found := self._check_items(first, items, decoded, inspection):
                self._refuse(verification.distortion(items, decoded, found))
                self._omit(found, inspection)
            first += len(items)
            yield encoded

    def _check_items(
        self, first: int, items: list[Any], decoded: list[Any], inspection: Inspection
    ) -> list[Difference]:
        """Give decoded items their details, and return how they still differ."""
        comparison = inspection.items
        comparison.forget(_SHARED_MAX)
        if not (inspection.detailed and self._needs_details):
            seen = comparison.seen
            found = comparison.differences(items, decoded, self._path)
            if not (inspection.detailed and (found or comparison.unset_differs)):
                return found
            self._needs_details = True
            comparison.rewind(seen)
        inner: dict[str | int, Details] = {}
        for place, item in enumerate(items):  # one by one, because items must not share objects
            if details := self._details_of(item, decoded[place]):
                inner[first + place] = details
                decoded[place] = with_details(decoded[place], details, as_0_3=not inspection.tags)
        if inner and inspection.drop is not None:
            inspection.details.setdefault(self._path, []).append(msgspec.Raw(encode_value(Details(inner))))
        return comparison.differences(items, decoded, self._path)

    def add_checksums(self, part: CapturedPart, sums: StateSums, inspection: Inspection) -> Iterator[None]:
        """Add the checksums of what a restore would yield, in steps. Raises `CaptureFailed`."""
        state, columns = part.state, dict[str, int]()
        try:
            if isinstance(state, bytes):
                typed = state
                if self._schema.has_decimals:
                    typed = encode_value(self._codec.tagged(self._codec.load(state), tags=inspection.tags))
                # A version of the class with other settings omits others, and so cannot compare this sum.
                key = f"{self._path}:{checksum((self.key, part.omitted)):08x}" if part.omitted else self.key
                sums[key] = unordered(typed, self._schema.optional)
                yield
                if part.twin is not None:
                    columns = columns_of(self._pair.fill(part.twin), self._initial_sums, _VALUES_MAX) | {
                        BYTES: crc32(state)
                    }
            else:
                walk, whole = Checksums(_VALUES_MAX), checksum(state.head)
                walk.add([raw := whole])
                for items, encoded, decoded in self._slices(state, inspection.tags):
                    if not inspection.detailed:
                        whole = self._add_whole(decoded, whole)
                    self._omit(self._check_items(0, items, decoded, inspection), inspection)
                    walk.add(decoded)
                    raw = crc32(encoded, raw)
                    yield
                if not inspection.detailed:
                    sums[self.key] = whole
                columns = walk.by_column() | {BYTES: raw}
        except TooLarge:
            pass
        except CaptureFailed:
            raise
        except Exception as error:
            raise self._failed(error) from error
        sums |= {f"{self._path}|{name}": each for name, each in columns.items() if name not in part.local}

    def _add_whole(self, decoded: list[Any], total: int) -> int:  # compat: 0.2
        if self._schema.ordered:
            return crc32(encode_value(decoded)[len(array_header(len(decoded))) :], total)
        sums = in_order(encode_value(decoded), self._schema.optional)
        return crc32(b"".join(each.to_bytes(4) for each in sums), total)

    def _slices(self, state: FrozenState, tags: bool) -> Iterator[tuple[list[Any], bytes, list[Any]]]:
        """Yield a captured collection's items in batches, each with its encoding and a decoded copy."""
        left, count = iter(state.items), 1
        while items := list(islice(left, count)):
            header = _frozen_header(state, len(items))
            try:
                whole = self._encode_state((*state.head, items), tags=tags)
            except Exception as error:
                raise self._failed(error) from error
            try:
                decoded = msgspec.structs.astuple((self._codec.load if tags else self._codec.decode)(whole))[
                    -1
                ]
            except Exception as error:
                raise self._unreadable(f"{type(error).__name__}: {error}") from error
            yield items, whole[len(header) :], decoded
            count = min(4 * count, _SLICE_ITEMS_MAX, count * _SLICE_BYTES // len(whole) + 1)

    def _encode_state(self, state: Any, *, tags: bool = True) -> bytes:
        """Encode a state in a form that keeps its time zones, and from feature level 3 its classes."""
        encoded = self._encode(form := self._codec.tagged(state, tags=tags))
        if self._compare is None or not may_lose_zones(encoded):
            return encoded
        return with_zones(form, encoded, self._codec.load, self._compare) or encoded

    def _fields_of(self, value: Any) -> Any:
        """Return the fields of a model. Raises `ValueError` if the fields do not round-trip."""
        if type(value) is deque and self.is_derived:
            return list(value)
        fields, kind = fields_of(value), type(value)
        # Check one instance per class, for speed: the cause is usually a field type such as `SecretStr`.
        if kind not in self._checked:
            self._checked.add(kind)
            try:
                restored = from_fields(kind, fields)
            except ValueError:  # A validator rejects it, which the trial restore judges.
                return fields
            if (lost := compare_models(value, restored)) and not _loads_as_stored(value, fields):
                raise ValueError(lost)
        return fields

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
            return self._encode_state(self.snapshot())
        return encode_value({name: msgspec.Raw(part._blank) for name, part in self._parts.items()})

    # ---- Decoding

    def blank(self) -> DecodedSnapshot:
        """Return the initial state."""
        state = self._decode_state(self._blank, _ignore)
        return DecodedSnapshot(Sessions(), {} if self.is_derived else state)

    def decode(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        """Decode a snapshot. Raises `IncompatibleCode` if the snapshot does not match the class."""
        data = bytearray()
        for chunk in chunks:
            data += chunk
        try:
            stored = self._stored.decode(data)
            check_header(stored, self._name, self._declared)
            with at_version(stored.version):
                state = self._decode_state(
                    stored.state, self._dropping(stored.version, stored.defaults), stored
                )
                if self._would_misread(stored, state):
                    state = self._from_attributes(data)
        except DECODE_ERRORS as error:
            raise IncompatibleCode(
                f"the snapshot does not match {self._name}{'' if self.is_derived else '.restore'}: {error}. "
                "Run the code that wrote it, or let the annotation accept it"
            ) from error
        sessions = Sessions.from_records(stored.now, stored.sessions)
        written = {name for *_, name in names_in(stored.types)} | stored.defaults.keys()
        added = frozenset(name for *_, name in self.names() if stored.types and name not in written)
        more = (stored.extensions, added, stored.settings, stored.decimal)
        return DecodedSnapshot(sessions, state, stored.version, stored.defaults, *more)

    def _would_misread(self, stored: SnapshotContent, state: Any) -> bool:
        """Whether a new `restore` would take the attributes of a derived snapshot for its own data."""
        if self.is_derived or not (written := stored.types.get("")) or written == self._schema.types:
            return False
        root, classes = written[0], [base.__name__ for base in type(self._machine).__mro__]
        if root.kind != "record" or root.required or root.label not in classes or type(state) is not dict:
            return False
        if not {*self._fields, *self._schema.types[0].names}.isdisjoint(root.names):
            return False  # its own snapshots are dictionaries of attributes, too
        try:
            twin, _ = self._restored_twin(partial(self._codec.load, stored.state), len(stored.state))
            return bool(state) and twin is not None and bool(twin.snapshot() == state)
        except Exception:  # the real restore reports it
            return False

    def _from_attributes(self, snapshot: bytearray) -> Any:
        """Convert a derived snapshot to what the class's own `snapshot` would have returned."""
        try:
            derived = SnapshotMethods.derive(twin := self._initial.twin(Trial(len(snapshot))))
        except UsageError as error:
            raise IncompatibleCode(
                f"the snapshot has the attributes of {self._name}, but its `restore` expects something else, "
                f"and they cannot be set without it: {error}. Let `restore` accept a dictionary of attributes"
            ) from None
        derived.restore(derived.decode([bytes(snapshot)]), used=False)
        return twin.snapshot()

    def outdated_settings(self, restored: DecodedSnapshot) -> list[str]:
        """Return the annotated attributes that were stored with an initial value that they no longer have."""
        state, written = restored.state if self.is_derived else {}, restored.defaults
        return [
            name
            for name, initial in self._fields.items()
            if name in state
            and initial not in written.get(name, ())
            and checksum(state[name]) in written.get(name, ())
            and state[name] != self._codec.load(self._blank)[name]  # the order of a set varies
        ]

    def restore(self, restored: DecodedSnapshot, *, used: bool = True) -> list[str]:
        """Set the state, and return the caches that may be stale: see `InitialState.reset_caches`.

        Raises `StorageError` if `restore` fails or drops a field.
        """
        state = restored.state
        given = dict(state) if self._fields and not self._parts and isinstance(state, dict) else {}
        try:
            stale = self._load(state, used)
            kept = self.snapshot() if given else None
        except (Exception, Endless) as error:
            raise StorageError(f"{self._name}.restore failed: {type(error).__name__}: {error}") from error
        # If new keys appeared as well, `restore` has migrated an old state on purpose.
        if isinstance(kept, dict) and kept.keys() < given.keys():
            drop = self._dropping(restored.version, restored.defaults)
            for name in [name for name in given if name not in kept]:
                drop(str(name), given[name])
        return stale

    def _load(self, state: Any, used: bool) -> list[str]:
        """Give the state machine what a fresh instance would have after a restore."""
        stale, initial_states = [], self._initial_states()
        for each in initial_states if used else ():  # an unused machine has no stale caches
            stale += each.reset_caches()
        with ExitStack() as restoring:
            for each in initial_states:
                restoring.enter_context(each.restoring())
            with keeping_parts(self._machine):
                self._pair.restore(self._machine, state)
        run_hooks(self._machine)
        return stale

    def _initial_states(self) -> list[InitialState]:
        inner = [each for part in self._parts.values() for each in part._initial_states()]
        return [self._initial, *self._nested, *inner]

    def _dropping(self, version: int, defaults: Defaults) -> Drop:
        """Return a function that raises `IncompatibleCode` if dropping an unknown field would lose data."""

        def drop(name: str, value: Any) -> None:
            harmless = not {checksum(value), ANY_VALUE}.isdisjoint(defaults.get(name, ()))
            if not (
                harmless or (self.is_derived and name in self._declared.caches)
            ) and not self._declared.is_retired(name, version):
                raise IncompatibleCode(
                    f"the snapshot has the field or part {name!r:.100}, which {self._name} does not have. "
                    "Run code that has it, or declare it as retired to delete it permanently"
                )

        return drop

    def _decode_state(
        self, encoded: bytes | msgspec.Raw, drop: Drop, content: SnapshotContent | None = None
    ) -> Any:
        if not self._parts:
            return self._decode_own_state(encoded, drop, content)
        stored = msgspec.msgpack.decode(encoded, type=dict[str, msgspec.Raw])
        for name in [name for name in stored if name not in self._parts]:
            drop(name, stored[name])
        return {
            name: part._decode_state(stored[name], drop, content) if name in stored else part.blank().state
            for name, part in self._parts.items()
            if name in stored or type(self._machine).restore is Parts.restore  # type: ignore[attr-defined]
        }

    def _decode_own_state(
        self, encoded: bytes | msgspec.Raw, drop: Drop, content: SnapshotContent | None
    ) -> Any:
        """Decode the state of a state machine that has no parts."""
        details = None
        if content is not None:
            encoded, details = self._translated(encoded, content)
        state, schema = self._codec.load(encoded), self._schema
        may_differ = (schema.has_fields or schema.validates) and drop is not _ignore
        differs = may_differ and not self._is_complete(state, encoded)
        if differs:
            self._drop_unknown_fields(encoded, drop)
        if content is None:
            return state
        is_changed = content.types.get(self._path) != schema.types
        if (is_changed and schema.converts) or (differs and schema.validates):
            self._refuse_rounding(state, encoded)
        state = with_details(state, placed(details, state, encoded))
        if differs and schema.validates and content.format >= LEVEL_FORMATS[2]:
            return self._as_stored(state, encoded, details)
        return state

    def _refuse_rounding(self, state: Any, encoded: bytes | msgspec.Raw) -> None:
        if problem := rounding_in(encoded, partial(self._encode_state, state)):
            raise IncompatibleCode(f"the snapshot does not match {self._name}: {problem}")

    def _drop_unknown_fields(self, encoded: bytes | msgspec.Raw, drop: Drop) -> None:
        derived = cache(partial(self._derived_fields, encoded))
        for name, value in self._schema.unknown_fields(encoded):
            try:
                drop(name, value)
            except IncompatibleCode:
                if (name, unordered(encode_value(value))) not in derived():
                    raise

    def _translated(
        self, encoded: bytes | msgspec.Raw, content: SnapshotContent
    ) -> tuple[bytes | msgspec.Raw, Details | None]:
        """Return a stored state and its details as this code would have stored them. Raises `ValueError`."""
        declared, written = self._declared, content.types.get(self._path, [])
        retired = [name for name in declared.retired if declared.is_retired(name, content.version)]
        translation = Translation(self._schema.types, written, replicated=True)
        return translation.rewrite(encoded, details_of_part(content, self._path), retired)

    def _as_stored(self, state: Any, encoded: bytes | msgspec.Raw, details: Details | None) -> Any:
        """Undo what validators have changed in a decoded state. Raises `IncompatibleCode`."""
        if not (field := rewritten_field(encoded, self._encode_state(state))):
            return state
        where = f"{self._path}.{field}".strip(".")[:100]
        with suppress(Incomplete, *DECODE_ERRORS):
            state = self._codec.rebuild(encoded)
            state = with_details(state, placed(details, state, encoded))
            if not rewritten_field(encoded, self._encode_state(state)):
                warn_once(self, f"{where} keeps its stored value, although its class would now change it")
                return state
        raise IncompatibleCode(
            f"this code would change the stored value of {where} while it reads the snapshot. Validators and "
            "`__post_init__` also run on stored values: first convert those with a command or an upgrade, "
            "and then deploy this code"
        )

    def _derived_fields(self, encoded: bytes | msgspec.Raw) -> set[tuple[str, int]]:
        """Return the fields that `restore` ignores but `snapshot` writes again, with their checksums."""
        try:
            twin, _ = self._restored_twin(partial(self._codec.load, encoded), len(encoded))
            if twin is None:
                return set()
            again = encode_value(self._pair.snapshot(twin))
        except Exception:  # the caller reports the field
            return set()
        return {(name, unordered(encode_value(value))) for name, value in self._schema.unknown_fields(again)}

    def _is_complete(self, state: Any, encoded: bytes | msgspec.Raw) -> bool:
        """Whether decoding is certain to have kept every field.

        This check is faster than searching for unknown fields.
        """
        if self._codec.is_extended:
            return False
        if not self._incremental:
            return memoryview(encoded) == encode_value(state)
        *head, items = msgspec.structs.astuple(state)
        total = crc32(_frozen_header(FrozenState(tuple(head), 0, ()), len(items)))
        for start in range(0, len(items), _SLICE_ITEMS_MAX):  # in slices, to save memory
            some = items[start : start + _SLICE_ITEMS_MAX]
            total = crc32(encode_value(some)[len(array_header(len(some))) :], total)
        return total == crc32(encoded)


def _loads_as_stored(model: Any, fields: Any) -> bool:
    """Whether only a validator changes a model. A start undoes that: see `Codec.rebuild`."""
    try:
        return bool(Codec(type(model)).rebuild(encode_value(fields)) == model)
    except (Incomplete, *DECODE_ERRORS):
        return False


def _ignore(name: str, value: Any) -> None:
    pass


def _frozen_header(state: FrozenState, size: int) -> bytes:
    """Encode the start of a captured collection's state, up to its first item."""
    return array_header(len(state.head) + 1) + b"".join(map(encode_value, state.head)) + array_header(size)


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
