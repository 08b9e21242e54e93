"""`StateReader`: decodes the snapshot of a `StateMachine`, and restores the state from it."""

from collections.abc import Iterable
from contextlib import ExitStack, suppress
from functools import cache, partial
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, IncompatibleCode, StorageError, UsageError
from oarlock.machine.analysis.contents import all_attributes
from oarlock.machine.built_in.sessions import Sessions
from oarlock.machine.encoding.details import with_details
from oarlock.machine.encoding.encoded import Encoded, decode_plain
from oarlock.machine.encoding.losses import Cause, Loss
from oarlock.machine.encoding.pydantic_models import encode_value, is_model
from oarlock.machine.encoding.unordered_checksum import checksum, unordered
from oarlock.machine.encoding.warnings import warn_once
from oarlock.machine.evolution.findings import Stored, load_stored, refusal_of, unretired
from oarlock.machine.evolution.misfits import misfits_in
from oarlock.machine.evolution.nodes import Types, Untranslatable, is_listed
from oarlock.machine.evolution.remedies import Remedies
from oarlock.machine.evolution.state_names import names_in
from oarlock.machine.evolution.translation import Translation
from oarlock.machine.parts import Parts, keeping_parts
from oarlock.machine.ports import Chunks
from oarlock.machine.snapshots.cursor import Cursor
from oarlock.machine.snapshots.format import (
    DecodedSnapshot,
    SnapshotContent,
    check_header,
)
from oarlock.machine.snapshots.initial import machines_in, run_hooks
from oarlock.machine.snapshots.methods import SnapshotMethods, UnknownField
from oarlock.machine.snapshots.part_details import details_of_part
from oarlock.machine.snapshots.slice_decoder import NeedsOnePiece
from oarlock.machine.snapshots.stand_ins import Endless, Trial
from oarlock.machine.snapshots.state_capture import Drop, ignore_drop
from oarlock.machine.snapshots.streaming import StateStream, battery_at, read_outline
from oarlock.machine.versions import at_version

WHOLE_BYTES_MAX = 256 << 10
"""A snapshot up to this size is decoded in one piece, and a larger one as a stream."""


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
        codec = self.methods.codec
        if content is None and (drop is ignore_drop or not self.methods.schema.has_fields):
            return codec.load(encoded)
        stored = Stored(encoded, None, []) if content is None else self._translated(encoded, content)
        written_again = cache(partial(self._written_again, stored))

        def is_harmless(loss: Loss) -> bool:
            if content is None:  # The writer compares the restored objects, with their details.
                return loss.cause is not Cause.UNKNOWN or loss.place.converter.has_run
            if (again := written_again()) is None:  # Without twins, the writer has accepted such a change.
                return (
                    loss.cause is not Cause.UNKNOWN
                    and stored.written == self.methods.schema.types
                    and not codec.has_code
                )
            return bool(again) and _identity(loss) in again

        keeps = content is not None and content.overrules_validators
        found = load_stored(codec, stored, keeps=keeps, is_harmless=is_harmless)
        for loss in found.destroyed:
            if loss.problem or (keeps and loss.cause is not Cause.SHORTENED):
                raise refusal_of(loss)
        for loss in unretired(found.unknown, self._retired(content)):
            try:
                drop(str(loss.place.key), loss.stored)
            except IncompatibleCode:
                if not is_harmless(loss) and _identity(loss) not in (written_again() or ()):
                    raise
        found.warn(self)
        if found.changed:
            warn_once(self, f"a validator has changed {found.changed[0].place} while the snapshot was loaded")
        return with_details(found.value, found.details_from(stored))

    def decode_kept(self, encoded: bytes) -> Any:
        """Decode a state that was just encoded, and overrule its validators as a start would."""
        return load_stored(
            self.methods.codec, Stored(encoded, None, self.methods.schema.types), keeps=True
        ).value

    def _retired(self, content: SnapshotContent | None) -> list[str]:
        """Return the names that were retired when a snapshot was written."""
        return self.methods.declared.retired_at(0 if content is None else content.version)

    def _translated(self, encoded: bytes | msgspec.Raw, content: SnapshotContent) -> Stored:
        """Return a stored state and its details as this code would have stored them. Raises `ValueError`."""
        written, retired = content.types.get(self.methods.path, []), self._retired(content)
        translation = Translation(self.methods.schema.types, written, replicated=True)
        return Stored(
            *translation.rewrite(encoded, details_of_part(content, self.methods.path), retired), written
        )

    def _written_again(self, stored: Stored) -> set[tuple[str, int]] | None:
        """Return the values that `restore` ignores or converts, but that `snapshot` then writes again.

        Return None if the state machine cannot be copied to find that out.
        """
        methods, encoded = self.methods, stored.encoded
        if not methods.has_own_restore:
            return set()
        try:
            twin, _ = methods.restored_twin(partial(methods.codec.load, encoded), len(encoded))
            if twin is None:
                return None
            again = Stored(methods.encode_state(methods.pair.snapshot(twin)), None, stored.written)
            found = load_stored(methods.codec, again, keeps=False)
        except Exception:  # The caller reports the loss.
            return set()
        return set(map(_identity, [*found.unknown, *found.changed]))


def _identity(loss: Loss) -> tuple[str, int]:
    return str(loss.place), unordered(encode_value(loss.stored))
