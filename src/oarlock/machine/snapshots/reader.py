"""`StateReader`: decodes the snapshot of a `StateMachine`, and restores the state from it."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import ExitStack, suppress
from functools import cache, partial
from typing import Any
from zlib import crc32

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, IncompatibleCode, StorageError, UsageError
from oarlock.machine.built_in.sessions import Sessions
from oarlock.machine.evolution.compatibility import Types, Untranslatable, checksum, is_listed
from oarlock.machine.evolution.misfits import misfits_in, reinterpretation
from oarlock.machine.evolution.placement import placed
from oarlock.machine.evolution.remedies import Remedies
from oarlock.machine.evolution.rewritten_fields import rewritten_field
from oarlock.machine.evolution.rounding import rounding_in
from oarlock.machine.evolution.state_names import names_in
from oarlock.machine.evolution.translation import Translation
from oarlock.machine.levels import Since
from oarlock.machine.parts import Parts, keeping_parts
from oarlock.machine.snapshots.contents import all_attributes
from oarlock.machine.snapshots.cursor import Chunks, Cursor
from oarlock.machine.snapshots.format import (
    LEVEL_FORMATS,
    DecodedSnapshot,
    SnapshotContent,
    check_header,
)
from oarlock.machine.snapshots.incremental import FrozenState
from oarlock.machine.snapshots.initial import machines_in, run_hooks
from oarlock.machine.snapshots.methods import SnapshotMethods, UnknownField
from oarlock.machine.snapshots.part_details import details_of_part
from oarlock.machine.snapshots.slice_decoder import NeedsOnePiece
from oarlock.machine.snapshots.stand_ins import Endless, Trial
from oarlock.machine.snapshots.state_capture import Drop, frozen_header, ignore_drop
from oarlock.machine.snapshots.streaming import StateStream, battery_at, read_outline
from oarlock.machine.values.details import Details, with_details
from oarlock.machine.values.encoded import Encoded, array_header, decode_plain
from oarlock.machine.values.pydantic_models import Incomplete, encode_value, is_model
from oarlock.machine.values.unordered_checksum import unordered
from oarlock.machine.values.warnings import warn_once
from oarlock.machine.versions import at_version

WHOLE_BYTES_MAX = 256 << 10
"""A snapshot up to this size is decoded in one piece, and a larger one as a stream."""
_SLICE_ITEMS = 1024


class StateReader:
    """Loads snapshots into one state machine, and into its parts."""

    def __init__(self, methods: SnapshotMethods) -> None:
        self.methods = methods
        self.parts = {name: StateReader(part) for name, part in methods.parts.items()}
        self._stored = msgpack_decoder(SnapshotContent)

    def blank(self) -> DecodedSnapshot:
        """Return the initial state."""
        state = self.decode_state(self.methods.blank, ignore_drop)
        return DecodedSnapshot(Sessions(), {} if self.methods.is_derived else state)

    def decode(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        """Decode a snapshot. Raises `IncompatibleCode` if the snapshot does not match the class."""
        source = chunks if isinstance(chunks, Chunks) else Chunks(list(chunks).__iter__)
        if len(Cursor(source.again()).peek(WHOLE_BYTES_MAX + 1)) > WHOLE_BYTES_MAX:
            try:
                return self._decode_stream(source)
            except Exception as error:  # A validator can raise anything.
                is_unreadable = isinstance(error, StorageError) and not isinstance(error, IncompatibleCode)
                if is_unreadable or isinstance(error, MemoryError):
                    raise
        return self._decode_whole(source)

    def _decode_stream(self, chunks: Chunks) -> DecodedSnapshot:
        stored = read_outline(chunks.again())
        check_header(stored, self.methods.name, self.methods.declared)
        if self._has_attributes(stored):
            raise NeedsOnePiece
        stream = StateStream(self.methods, stored, chunks.again())
        with at_version(stored.version):
            decoded = self._decoded(stored, stream.read())
            return msgspec.structs.replace(
                decoded, batteries=stream.batteries, extensions=stream.extensions()
            )

    def _decode_whole(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        data = bytearray()
        for chunk in chunks:
            data += chunk
        stored = None
        try:
            stored = self._stored.decode(data)
            check_header(stored, self.methods.name, self.methods.declared)
            with at_version(stored.version):
                state = self.decode_state(
                    stored.state, self.methods.dropping(stored.version, stored.defaults), stored
                )
                if self._would_misread(stored, state):
                    state = self._from_attributes(data)
        except (UnknownField, *DECODE_ERRORS) as error:
            raise self._refusal(error, stored) from None
        return self._decoded(stored, state)

    def _refusal(self, error: Exception, stored: SnapshotContent | None) -> IncompatibleCode:
        """Return the error for a snapshot that does not match the class. It ends with the lines to write."""
        methods, problem = self.methods, str(error)
        start = f"the snapshot does not match {methods.name}{'.restore' * (not methods.is_derived)}"
        if not isinstance(error, UnknownField):
            problem = f"{start}: {error}"
        if stored is not None:
            classes = [*methods.classes(), *map(type, machines_in(methods.machine))]
            remedies = Remedies(type(methods.machine), classes, stored.version, problem)
            with suppress(Exception):  # The refusal stands even if the advice cannot be completed.
                self._compare(remedies, stored.types, stored.state)
            if isinstance(error, UnknownField):
                remedies.remove(error.field)
            elif remedies.problems and any(map(is_model, classes)):
                # Pydantic's first error may be a violated constraint, which only draws a warning.
                problem = f"{start}: {'; '.join(remedies.problems)}"
            if advice := str(remedies):
                return IncompatibleCode(
                    f"{problem}. Run the code that wrote it, or edit this code.\n{advice}"
                )
        return IncompatibleCode(f"{problem}. Run the code that wrote it, or let the annotation accept it")

    def _compare(self, remedies: Remedies, written: dict[str, Types], state: msgspec.Raw) -> None:
        """Compare the types of this state machine and its parts with those of a snapshot."""
        path = self.methods.path
        if not self.parts and written.get(path):
            tree, described = self.methods.codec.tree, self.methods.schema.classes
            ours = self.methods.schema.types
            with suppress(Untranslatable):  # Its cause is found by comparing the types.
                state = msgspec.Raw(Translation(ours, written[path]).rewrite(state)[0])
            remedies.add_misfits(misfits_in(tree, decode_plain(state)))
            remedies.compare_state(ours, written[path], self.methods.machine, path)
            if any(each.cls not in described for each in tree.records):
                remedies.compare_hidden(tree, decode_plain(state), described)
        prefix = f"{path}." if path else ""
        below = [each.removeprefix(prefix) for each in written if each.startswith(prefix) and each != path]
        if self.parts and below:
            names = [*dict.fromkeys(each.partition(".")[0] for each in below)]
            remedies.compare_parts(self.parts, names, type(self.methods.machine))
        stored = Encoded(state) if self.parts else None
        for name, part in self.parts.items():
            if stored is not None and name in stored.names:
                part._compare(remedies, written, stored.items[stored.names[name]])

    def _decoded(self, stored: SnapshotContent, state: Any) -> DecodedSnapshot:
        sessions = Sessions.from_records(stored.now, stored.sessions)
        written = {name for *_, name in names_in(stored.types)} | stored.defaults.keys()
        added = frozenset(name for *_, name in self.methods.names() if stored.types and name not in written)
        more = (stored.extensions, added, stored.settings, stored.decimal)
        return DecodedSnapshot(sessions, state, stored.version, stored.defaults, *more)

    def _has_attributes(self, stored: SnapshotContent) -> bool:
        """Whether a snapshot was derived from annotations, and the class's `restore` expects other data."""
        if (
            self.methods.is_derived
            or not (written := stored.types.get(""))
            or written == self.methods.schema.types
        ):
            return False
        root, classes = written[0], [base.__name__ for base in type(self.methods.machine).__mro__]
        if root.kind != "record" or root.required or root.label not in classes:
            return False
        # Its own snapshots may be dictionaries of attributes, too.
        return {*self.methods.fields, *self.methods.schema.types[0].names}.isdisjoint(root.names)

    def _would_misread(self, stored: SnapshotContent, state: Any) -> bool:
        """Whether a new `restore` would take the attributes of a derived snapshot for its own data."""
        if type(state) is not dict or not self._has_attributes(stored):
            return False
        try:
            twin, _ = self.methods.restored_twin(
                partial(self.methods.codec.load, stored.state), len(stored.state)
            )
            return bool(state) and twin is not None and bool(twin.snapshot() == state)
        except Exception:  # the real restore reports it
            return False

    def _from_attributes(self, snapshot: bytearray) -> Any:
        """Convert a derived snapshot to what the class's own `snapshot` would have returned."""
        try:
            twin = self.methods.initial.twin(Trial(len(snapshot)))
            derived = StateReader(SnapshotMethods.derive(twin))
        except UsageError as error:
            raise IncompatibleCode(
                f"the snapshot has the attributes of {self.methods.name}, but its `restore` expects "
                f"something else, and they cannot be set without it: {error}. Let `restore` accept a "
                "dictionary of attributes"
            ) from None
        derived.restore(derived.decode([bytes(snapshot)]), used=False)
        return twin.snapshot()

    def outdated_settings(self, restored: DecodedSnapshot) -> list[str]:
        """Return the annotated attributes that were stored with an initial value that they no longer have."""
        state, written = restored.state if self.methods.is_derived else {}, restored.defaults
        return [
            name
            for name, initial in self.methods.fields.items()
            if name in state
            and (name,) not in restored.batteries
            and initial not in written.get(name, ())
            and checksum(state[name]) in written.get(name, ())
            and state[name] != self.methods.codec.load(self.methods.blank)[name]  # the order of a set varies
        ]

    def restore(self, restored: DecodedSnapshot, *, used: bool = True) -> list[str]:
        """Set the state, and return the caches that may be stale: see `InitialState.reset_caches`.

        Raises `StorageError` if `restore` fails or drops a field.
        """
        state = restored.state
        may_drop = self.methods.fields and not (self.parts or self.methods.is_derived)
        given = dict(state) if may_drop and isinstance(state, dict) else {}
        for each in machines_in(self.methods.machine) if used else ():
            restored.replaced.extend(all_attributes(each).values())
        try:
            stale = self._load(restored, used)
            kept = self.methods.snapshot() if given else None
        except (Exception, Endless) as error:
            raise StorageError(
                f"{self.methods.name}.restore failed: {type(error).__name__}: {error}"
            ) from error
        # If new keys appeared as well, `restore` has migrated an old state on purpose.
        if isinstance(kept, dict) and kept.keys() < given.keys():
            drop = self.methods.dropping(restored.version, restored.defaults)
            for name in [name for name in given if name not in kept]:
                drop(str(name), given[name])
        return stale

    def _load(self, restored: DecodedSnapshot, used: bool) -> list[str]:
        """Give the state machine what a fresh instance would have after a restore."""
        stale, initial_states = [], self.methods.initial_states()
        for each in initial_states if used else ():  # an unused machine has no stale caches
            stale += each.reset_caches()
        with ExitStack() as restoring:
            for each in initial_states:
                restoring.enter_context(each.restoring())
            with keeping_parts(self.methods.machine):
                self.methods.pair.restore(self.methods.machine, restored.state)
            for route, stand_by in restored.batteries.items():
                vars(battery_at(self.methods.machine, route)).update(vars(stand_by))
        with keeping_parts(self.methods.machine):
            run_hooks(self.methods.machine)
        return stale

    def decode_state(
        self, encoded: bytes | msgspec.Raw, drop: Drop, content: SnapshotContent | None = None
    ) -> Any:
        if not self.parts:
            return self._decode_own_state(encoded, drop, content)
        stored = msgspec.msgpack.decode(encoded, type=dict[str, msgspec.Raw])
        owner, retired = type(self.methods.machine).__name__, self._retired(content)
        for name in [name for name in stored if name not in self.parts]:
            if not is_listed(retired, owner, name):
                drop(name, stored[name])
        return {
            name: part.decode_state(stored[name], drop, content) if name in stored else part.blank().state
            for name, part in self.parts.items()
            if name in stored or type(self.methods.machine).restore is Parts.restore  # type: ignore[attr-defined]
        }

    def _decode_own_state(
        self, encoded: bytes | msgspec.Raw, drop: Drop, content: SnapshotContent | None
    ) -> Any:
        """Decode the state of a state machine that has no parts."""
        details = None
        if content is not None:
            encoded, details = self._translated(encoded, content)
        state, schema = self.methods.codec.load(encoded), self.methods.schema
        may_differ = (schema.has_fields or schema.validates) and drop is not ignore_drop
        differs = may_differ and not self._is_complete(state, encoded)
        if differs:
            self._drop_unknown_fields(encoded, drop, self._retired(content))
        if content is None:
            return state
        state = with_details(state, placed(details, state, encoded))
        is_changed = content.types.get(self.methods.path) != schema.types
        may_be_retyped = is_changed or any(each.kind == "any" for each in schema.types)
        if differs and may_be_retyped and (problem := reinterpretation(self.methods.codec.tree, encoded)):
            raise Untranslatable(problem)
        if (is_changed and schema.converts) or (differs and schema.validates):
            self._refuse_rounding(state, encoded)  # This comes after the details, which may undo a rounding.
        if differs and schema.validates and content.format >= LEVEL_FORMATS[Since.DETAILS]:
            return self._as_stored(state, encoded, details)
        return state

    def _refuse_rounding(self, state: Any, encoded: bytes | msgspec.Raw) -> None:
        if problem := rounding_in(encoded, partial(self.methods.encode_state, state)):
            raise IncompatibleCode(f"the snapshot does not match {self.methods.name}: {problem}")

    def _drop_unknown_fields(self, encoded: bytes | msgspec.Raw, drop: Drop, retired: list[str]) -> None:
        derived = cache(partial(self._derived_fields, encoded))
        for name, value in self.methods.schema.unknown_fields(encoded, retired):
            try:
                drop(name, value)
            except IncompatibleCode:
                if (name, unordered(encode_value(value))) not in derived():
                    raise

    def _retired(self, content: SnapshotContent | None) -> list[str]:
        """Return the names that were retired when a snapshot was written."""
        declared, version = self.methods.declared, 0 if content is None else content.version
        return [name for name in declared.retired if declared.is_retired(name, version)]

    def _translated(
        self, encoded: bytes | msgspec.Raw, content: SnapshotContent
    ) -> tuple[bytes | msgspec.Raw, Details | None]:
        """Return a stored state and its details as this code would have stored them. Raises `ValueError`."""
        written, retired = content.types.get(self.methods.path, []), self._retired(content)
        translation = Translation(self.methods.schema.types, written, replicated=True)
        return translation.rewrite(encoded, details_of_part(content, self.methods.path), retired)

    def _as_stored(self, state: Any, encoded: bytes | msgspec.Raw, details: Details | None) -> Any:
        """Undo what validators have changed in a decoded state. Raises `IncompatibleCode`."""
        if not (field := rewritten_field(self.methods.codec.tree, encoded, self.methods.encode_state(state))):
            return state
        where = f"{self.methods.path}.{field}".strip(".")[:100]
        with suppress(Incomplete, *DECODE_ERRORS):
            state = self.methods.codec.rebuild(encoded)
            state = with_details(state, placed(details, state, encoded))
            if not rewritten_field(self.methods.codec.tree, encoded, self.methods.encode_state(state)):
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
            twin, _ = self.methods.restored_twin(partial(self.methods.codec.load, encoded), len(encoded))
            if twin is None:
                return set()
            again = encode_value(self.methods.pair.snapshot(twin))
        except Exception:  # the caller reports the field
            return set()
        return {
            (name, unordered(encode_value(value)))
            for name, value in self.methods.schema.unknown_fields(again)
        }

    def _is_complete(self, state: Any, encoded: bytes | msgspec.Raw) -> bool:
        """Whether decoding is certain to have kept every field.

        This check is faster than searching for unknown fields.
        """
        if self.methods.codec.is_extended:
            return False
        if not self.methods.incremental:
            return memoryview(encoded) == encode_value(state)
        *head, items = msgspec.structs.astuple(state)
        total = crc32(frozen_header(FrozenState(tuple(head), 0, ()), len(items)))
        for start in range(0, len(items), _SLICE_ITEMS):  # in slices, to save memory
            some = items[start : start + _SLICE_ITEMS]
            total = crc32(encode_value(some)[len(array_header(len(some))) :], total)
        return total == crc32(encoded)
