"""`StateWriter`: captures the state of a `StateMachine` for a snapshot or for checksums, and verifies it.

The result of `snapshot` is encoded on the event loop, and is immediately decoded again for verification. A
worker thread would not help, because the encoder does not release the GIL. Only the built-in collections are
encoded in a worker thread, a small batch of items at a time (`oarlock.machine.encoding.incremental`).
Encoding in batches produces the same bytes as encoding all at once. So does a capture of a large state in
steps: see `oarlock.machine.snapshots.large_states`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.built_in.extensions import Extensions
from oarlock.machine.built_in.sessions import Sessions
from oarlock.machine.context import DecimalSettings
from oarlock.machine.encoding.details import Details, details_of, with_details
from oarlock.machine.encoding.encoded import array_header, map_header
from oarlock.machine.encoding.exactness import Exactness, Proof
from oarlock.machine.encoding.former_names import former_names
from oarlock.machine.encoding.graph import (
    LEAF,
    Checksums,
    Comparison,
    Difference,
    TooLarge,
    attributes,
    layout,
)
from oarlock.machine.encoding.incremental import FrozenState, freeze
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.renames import rename_to_stored_keys
from oarlock.machine.encoding.scalar_classes import Scalars
from oarlock.machine.encoding.unordered_checksum import Defaults, checksum, in_order, unordered
from oarlock.machine.levels import Since
from oarlock.machine.ports import CaptureFailed
from oarlock.machine.snapshots import advice, verification
from oarlock.machine.snapshots.anchors import replace_all
from oarlock.machine.snapshots.census import Slicing, Stepwise, weight
from oarlock.machine.snapshots.format import (
    ANY_VALUE,
    FORMAT,
    LEVEL_FORMATS,
    VERSIONED_FORMAT,
)
from oarlock.machine.snapshots.large_states import in_slices
from oarlock.machine.snapshots.methods import VALUES_MAX
from oarlock.machine.snapshots.non_finite_fields import naming_non_finite
from oarlock.machine.snapshots.reader import StateReader
from oarlock.machine.snapshots.settings import Changes
from oarlock.machine.snapshots.sliced_state import SlicedState
from oarlock.machine.snapshots.stand_ins import Endless, StandIn
from oarlock.machine.snapshots.state_capture import (
    CapturedPart,
    CapturedState,
    Inspection,
    Piece,
    StateCapture,
    frozen_header,
    ignore_drop,
    joined,
)
from oarlock.machine.snapshots.state_sums import BYTES, StateSums, columns_of

_SLICE_BYTES, _SLICE_ITEMS_MAX = 1 << 18, 1024
"""Size limits of the batches in which a large collection is encoded.

Encoding one batch holds the GIL for about a millisecond.
"""

WALKED_BYTES_MAX = 1 << 20
"""Above this size, a state's checksum covers only its encoding: restoring a twin blocks the event loop."""
_SHARED_MAX = 20_000
"""How many objects in batteries are remembered, to find those that several items share."""
_OMISSIONS_MAX = 5


class _Batch(NamedTuple):
    """Successive items of a battery, with their encoding and their decoded copies."""

    items: list[Any]
    encoded: bytes
    decoded: list[Any]
    proof: Proof | None
    header: bytes
    """Makes a whole state of the encoded items."""


class _Restored(NamedTuple):
    """The outcome of a trial restore."""

    twin: Any
    found: list[Difference]
    comparison: Comparison
    details: msgspec.Raw | None

    @property
    def distance(self) -> tuple[int, bool]:
        return len(self.found), self.comparison.decimals_differ


class StateWriter:
    """Captures one state machine, and its parts.

    Args:
        reader: Decodes what was encoded, for the verification.
        commands: What the commands of the root state machine and of all its parts do, if that is known.

    Attributes:
        slicing: Applies to the parts too.
    """

    def __init__(self, reader: StateReader, commands: Changes | None) -> None:
        self.methods = methods = reader.methods
        self._reader, self._commands = reader, commands
        self._parts = {name: StateWriter(part, commands) for name, part in reader.parts.items()}
        self._label = f"{methods.name}.snapshot" + (f" of the part {methods.path}" if methods.path else "")
        self._needs_details = False
        self._exactness = Exactness(
            methods.codec.tree.inner[-1] if methods.incremental else methods.codec.tree
        )
        """The pass for the state, or for a batch of a battery's items."""
        self.slicing = Slicing()

    def exceeds(self, values: int) -> bool:
        """Whether the parts that no worker thread can encode have more values than this: see `weight`."""
        machines = self.methods.whole_parts().values()
        try:
            own = [each for machine in machines for each in attributes(machine).values()]
            return weight(own, values) > values
        except Exception:  # For example, another thread changes an attribute. The capture reports that.
            return False

    def capture(
        self,
        sessions: Sessions,
        version: int,
        extensions: Extensions,
        *,
        whole: bool = False,
        provisional: Sequence[str] = (),
        decimal: DecimalSettings | None = None,
    ) -> Stepwise[StateCapture]:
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
        if self.methods.declared.version > 1 or level or provisional:
            defaults = self._defaults()
            tail = [version, defaults | {name: [*defaults.get(name, ()), ANY_VALUE] for name in provisional}]
        if level:
            head[0] = LEVEL_FORMATS[level]
            built_in = [*extensions.capture(), encode_value(self.methods.types())]
        # A derived snapshot never loses anything, because the class would be right without one.
        inspection = Inspection(
            level >= Since.DETAILS, self.methods.dropping(version, {}), whole or self.methods.is_derived
        )
        inspection.tags, inspection.omits_settings = level >= Since.TAGS, level >= Since.SETTINGS
        inspection.exact = level >= Since.EXACT_STATES
        state = yield from self._pieces(inspection, self.slicing)
        settings = self._omitted_settings(state[0]) if inspection.omits_settings else {}
        end = [settings, decimal] if settings or decimal else []
        fields = len(head) + 1 + len(tail) + (2 if built_in else 0) + inspection.detailed + len(end)
        first = array_header(fields) + b"".join(map(encode_value, head))
        pieces = [first, *state, *map(encode_value, tail), *built_in]
        return StateCapture(joined(pieces), inspection, b"".join(map(encode_value, end)))

    def _omitted_settings(self, state: Piece) -> dict[str, int]:
        """Return `SnapshotContent.settings`."""
        if self.methods.derived is None or not isinstance(state, CapturedPart):
            return {}
        return self.methods.derived.omitted_checksums(state.omitted)

    def capture_state(self, level: int) -> Stepwise[StateCapture]:
        """Capture the state for checksums, and to find omissions. Raises `CaptureFailed`."""
        inspection = Inspection(level >= Since.DETAILS or self.methods.is_derived)
        inspection.tags, inspection.omits_settings = level >= Since.TAGS, level >= Since.SETTINGS
        inspection.exact = level >= Since.EXACT_STATES
        return StateCapture((yield from self._pieces(inspection, self.slicing)), inspection)

    def _pieces(self, inspection: Inspection, slicing: Slicing | None) -> Stepwise[list[Piece]]:
        self.methods.checked.clear()
        self.methods.stores_members = inspection.exact
        if self.methods.incremental:
            own, blank = (
                verification.own_state(each) for each in (self.methods.machine, self.methods.initial.copy)
            )
            self._omit(Comparison().differences(own, blank, self.methods.path), inspection)
            deleted = verification.deleted_attributes(
                type(self.methods.machine), own, blank, blank, self.methods.path
            )
            self._omit(deleted, inspection)
            return [CapturedPart(self, *freeze(self.methods.machine))]
        if not self._parts:
            return [(yield from self._own_state(inspection, slicing))]
        pieces: list[Piece] = [map_header(len(self._parts))]
        try:
            for name, part in self._parts.items():
                pieces += [encode_value(name), *(yield from part._pieces(inspection, slicing))]
        except BaseException:  # also if the steps are abandoned
            StateCapture(pieces, inspection).close()
            raise
        return pieces

    def _own_state(self, inspection: Inspection, slicing: Slicing | None) -> Stepwise[CapturedPart]:
        """Capture a state machine that has no parts, and is no battery."""
        try:
            state, omitted = self._state_for(inspection)
        except Exception as error:
            raise self._failed(error) from error
        if slicing is not None and self.exceeds(slicing.large):
            if part := (yield from self._in_slices(state, omitted, inspection, slicing)):
                return part
            self.methods.checked.clear()
        with naming_non_finite([state]):
            return self._encode_whole(state, omitted, inspection)

    def _in_slices(
        self, state: Any, omitted: list[str], inspection: Inspection, slicing: Slicing
    ) -> Stepwise[CapturedPart | None]:
        if (result := (yield from in_slices(self._reader, state, inspection, slicing.slice))) is None:
            return None
        sliced, details = result
        initial = self.methods.initial
        if inspection.drop is None:
            if sliced.size() <= WALKED_BYTES_MAX:  # Its checksums need a twin.
                return None
            inspection.verified = False
            inspection.uncopyable |= not initial.has_twins
            self._omit(initial.detached(), inspection)
        for each in self.methods.nested:
            self._omit(each.detached(), inspection)
        if details is not None:
            inspection.details[self.methods.path] = [msgspec.Raw(encode_value(details))]
        return CapturedPart(self, sliced, [], omitted=omitted)

    def _encode_whole(self, state: Any, omitted: list[str], inspection: Inspection) -> CapturedPart:
        for_snapshot, twin, found = inspection.drop is not None, None, list[Difference]()
        try:
            encoded = loadable = self.methods.encode_state(state, tags=inspection.tags, loadable=for_snapshot)
            if not for_snapshot and self.methods.needs_spelling(encoded):
                loadable = self.methods.encode_state(state, tags=inspection.tags)
        except Exception as error:
            raise self._failed(error) from error
        try:
            if for_snapshot or len(encoded) <= WALKED_BYTES_MAX:
                twin, found = self._read_back(state, loadable, inspection)
            if found and for_snapshot and not self.methods.is_derived:
                self._refuse(verification.distortion(state, self.methods.pair.snapshot(twin), found), found)
        except CaptureFailed:
            raise
        except Exception as error:
            if for_snapshot:
                raise self._unreadable(f"{type(error).__name__}: {error}") from error
            found = [
                Difference(self.methods.path, f"the restore would fail with {type(error).__name__}: {error}")
            ]
        inspection.verified &= twin is not None
        inspection.uncopyable |= not self.methods.initial.has_twins
        self._omit(found, inspection)
        self._omit(self.methods.initial.detached(twin), inspection)
        for initial in self.methods.nested:
            self._omit(initial.detached(), inspection)
        changed = {each.path.removeprefix(self.methods.path).lstrip(".") for each in found}
        local = [
            former_names(type(twin)).get(name, name)
            for name, each in attributes(twin).items()
            if name in changed and layout(type(each)).kind is LEAF
        ]
        return CapturedPart(self, encoded, [], twin, local, omitted, loadable)

    def _state_for(self, inspection: Inspection) -> tuple[Any, list[str]]:
        """Return the state that a capture has to encode, and the settings that it omits."""
        state = self.methods.snapshot()
        if self.methods.derived is None or not inspection.omits_settings:
            return state, []
        kept = self.methods.derived.without_settings(state, for_snapshot=inspection.drop is not None)
        return kept, sorted(state.keys() - kept.keys())

    def _read_back(self, state: Any, encoded: bytes, inspection: Inspection) -> tuple[Any, list[Difference]]:
        """Restore a twin, and return it with its differences. Details are added if it needs them."""
        if not inspection.tags and self.methods.codec.tree.has_code:
            self.methods.codec.decode(encoded)  # Oarlock 0.3 could not load a value that a validator rejects.
        detailed = inspection.detailed and (self._needs_details or inspection.drop is None)
        best = self._try(state, encoded, inspection, detailed=detailed)
        if (best.found or best.comparison.unset_differs) and inspection.detailed and not detailed:
            self._needs_details = True  # finding them is slow, and most states have none
            best = self._try(state, encoded, inspection, detailed=True)
        if inspection.tags and any(best.distance):
            with suppress(Exception):  # What the first attempt has found is reported.
                best = self._improved(
                    best, partial(self._try, state, encoded, inspection, detailed=True), inspection
                )
        if best.details is not None:
            inspection.details[self.methods.path] = [best.details]
        return best.twin, best.found

    def _improved(
        self, first: _Restored, attempt: Callable[..., _Restored], inspection: Inspection
    ) -> _Restored:
        """Try the classes of scalars, and overruled validators. A class's own `restore` may not want them."""
        if first.found:
            second = attempt(classes=Scalars.ALL, keeps=True)
            if inspection.exact:
                return second if second.distance < first.distance else first
            if not second.found:  # compat-data: 0.6
                return first._replace(found=_needing_upgrade(first.found))
        if not (first.comparison.decimals_differ and inspection.classes):
            return first
        second = attempt(classes=inspection.classes)
        return second if second.distance < first.distance else first

    def _try(
        self,
        state: Any,
        encoded: bytes,
        inspection: Inspection,
        *,
        detailed: bool,
        classes: Scalars = Scalars.NONE,
        keeps: bool = False,
    ) -> _Restored:
        """Restore a twin in one way: see `details_of` and `StateReader.decode_kept`."""
        stored: msgspec.Raw | None = None

        def decode() -> Any:
            nonlocal stored
            reader, drop = self._reader, inspection.drop or ignore_drop
            decoded = reader.decode_kept(encoded) if keeps else reader.decode_state(encoded, drop)
            if not detailed:
                return decoded
            proof = self._prove(state, inspection)
            details = (
                proof.details if proof else self._details_of(inspection, state, decoded, classes=classes)
            )
            stored = None if details is None else msgspec.Raw(encode_value(details))
            return with_details(decoded, details, as_0_3=not inspection.tags)

        twin, trial = self.methods.restored_twin(decode, len(encoded))
        if twin is None:
            self._reader.decode_state(encoded, inspection.drop or ignore_drop)  # the only check that is left
            if inspection.strict:
                raise TypeError("the state machine cannot be copied for a trial restore")
            return _Restored(None, [], Comparison(), None)
        found, comparison = self._differences(twin)
        if any(StandIn in (each.classes or ()) for each in found):  # `restore` has passed on a connection
            replace_all(twin, trial.connections)
            found, comparison = self._differences(twin)
        return _Restored(twin, found, comparison, stored)

    def _details_of(
        self, inspection: Inspection, value: Any, decoded: Any, *, classes: Scalars
    ) -> Details | None:
        return details_of(
            value,
            decoded,
            containers=self.methods.codec.is_extended,
            of_state=True,
            classes=classes,
            frozendicts=inspection.drop is not None,  # compat-data: 0.11, whose checksums see a `dict`
        )

    def _differences(self, twin: Any) -> tuple[list[Difference], Comparison]:
        """Return how a restored twin differs, and the comparison that has found it."""
        comparison = Comparison(of_state=True)
        try:
            found = comparison.differences(self.methods.machine, twin, self.methods.path)
            found += verification.deleted_attributes(
                type(self.methods.machine),
                self.methods.machine,
                self.methods.initial.copy,
                twin,
                self.methods.path,
            )
            found += self.methods.pair.lost_properties(twin)
        except (Exception, Endless) as error:  # for example, another thread changes an attribute
            found = [Difference(self.methods.path, f"it cannot be compared: {error!r}")]
        return found, comparison

    def _omit(self, found: Iterable[Difference], inspection: Inspection) -> None:
        methods = self.methods
        for each in found:
            if inspection.drop is None and each.classes == (FrozenDict, dict):
                continue  # A snapshot keeps that class: see `_details_of`.
            path = each.path.removeprefix(methods.path).lstrip(".")
            is_plain = methods.derived is not None and methods.derived.lacks_annotation(path)
            remedy = advice.for_omission(methods.machine, path, needs_annotation=is_plain)
            text = f"{each}. {advice.NEEDS_UPGRADE if each.needs_upgrade else remedy}"
            if inspection.strict:
                problem = f"a snapshot would not restore {methods.name}: {text}"
                raise CaptureFailed(problem) from ValueError(str(each))
            if text not in inspection.omissions and len(inspection.omissions) < _OMISSIONS_MAX:
                inspection.omissions.append(text)
            if not inspection.omitted_state and inspection.drop is not None and self._is_state(path):
                inspection.omitted_state = f"a snapshot would not restore {methods.name}: {text}"

    def _is_state(self, path: str) -> bool:
        """Whether commands could change an attribute. The log would not restore any other one either."""
        name, commands, initial = path.partition(".")[0], self._commands, self.methods.initial.copy
        if commands is None:
            return True
        try:
            if initial is not None and commands.never_changes(initial, name):
                return False
            return commands.could_reach(self.methods.machine, name)
        except Exception:  # For example, another thread changes an attribute.
            return True

    def _refuse(self, distortion: str, found: list[Difference]) -> None:
        if distortion and found[0].needs_upgrade:
            raise CaptureFailed(f"{found[0]}. {advice.NEEDS_UPGRADE}") from ValueError(distortion)
        if distortion:
            raise self._unreadable(distortion) from ValueError(distortion)

    def encoded(self, state: CapturedState, inspection: Inspection) -> Iterator[bytes]:
        """Yield a captured state as bytes, checking that the items of a large collection round-trip.

        Raises `CaptureFailed`.
        """
        if isinstance(state, bytes):
            yield state
            return
        if isinstance(state, SlicedState):
            yield from state.drain()
            return
        yield frozen_header(state, state.size)
        first = 0
        for batch in self._batches(state, inspection):
            if found := self._check_items(first, batch, inspection):
                with naming_non_finite(batch.items):
                    self._refuse(verification.distortion(batch.items, batch.decoded, found), found)
                    self._omit(found, inspection)
            first += len(batch.items)
            yield batch.encoded

    def _check_items(self, first: int, batch: _Batch, inspection: Inspection) -> list[Difference]:
        """Give decoded items their details, and return how they still differ."""
        items, decoded, proof = batch.items, batch.decoded, batch.proof
        comparison = inspection.items
        comparison.forget(_SHARED_MAX)
        if (
            proof
            and not self.methods.codec.has_skipped_validators
            and comparison.add_exact(proof.objects[1:])
        ):
            if proof.details is not None and proof.details.inner:
                self._needs_details = True
                self._add_details(first, map(proof.details.inner.get, range(len(items))), decoded, inspection)
            return []
        seen = comparison.seen
        if not (inspection.detailed and self._needs_details):
            found = comparison.differences(items, decoded, self.methods.path)
            differs = found or comparison.unset_differs or (inspection.classes and comparison.decimals_differ)
            if not (inspection.detailed and differs):
                return found
            self._needs_details = True
            comparison.rewind(seen)
        return self._check_with_details(first, batch, inspection)

    def _check_with_details(self, first: int, batch: _Batch, inspection: Inspection) -> list[Difference]:
        items, decoded, comparison, path = batch.items, batch.decoded, inspection.items, self.methods.path
        seen, batches = comparison.seen, len(inspection.details.get(path, ()))

        def differences() -> list[Difference]:
            # The search takes one item at a time, because items must not share objects.
            details = map(partial(self._details_of, inspection, classes=inspection.classes), items, decoded)
            self._add_details(first, details, decoded, inspection)
            return comparison.differences(items, decoded, path)

        found = differences()
        if not (found and inspection.tags and self.methods.codec.has_code):
            return found
        kept = msgspec.structs.astuple(self._reader.decode_kept(batch.header + batch.encoded))[-1]
        if not inspection.exact:  # compat-data: 0.6
            kept = [
                *map(
                    with_details,
                    kept,
                    map(partial(self._details_of, inspection, classes=Scalars.ALL), items, kept),
                )
            ]
            return found if Comparison(of_state=True).differences(items, kept) else _needing_upgrade(found)
        comparison.rewind(seen)
        del inspection.details.get(path, [])[batches:]
        decoded[:] = kept
        return differences()

    def _prove(self, value: Any, inspection: Inspection) -> Proof | None:
        """Return the proof that this capture stores a state, or a battery's items, exactly, or None."""
        if self.methods.codec.has_skipped_validators:
            return None
        proof = self._exactness.prove(value)
        if proof is None or (proof.has_offsets and not self.methods.has_dates):
            return None
        # Before feature level 3, members ignore the details of an inherited slot.
        return proof if (inspection.detailed and inspection.tags) or proof.details is None else None

    def _add_details(
        self, first: int, found: Iterable[Details | None], decoded: list[Any], inspection: Inspection
    ) -> None:
        """Give each decoded item its details, and store these in the snapshot."""
        inner: dict[str | int, Details] = {}
        for place, details in enumerate(found):
            if details is not None:
                inner[first + place] = details
                decoded[place] = with_details(decoded[place], details, as_0_3=not inspection.tags)
        if inner and inspection.drop is not None:
            inspection.details.setdefault(self.methods.path, []).append(
                msgspec.Raw(encode_value(Details(inner)))
            )

    def add_checksums(self, part: CapturedPart, sums: StateSums, inspection: Inspection) -> Iterator[None]:
        """Add the checksums of what a restore would yield, in steps. Raises `CaptureFailed`."""
        state, columns = part.state, dict[str, int]()
        try:
            if isinstance(state, SlicedState):
                sums[self._key_of(part)] = yield from state.unordered(self.methods.schema.optional)
            elif isinstance(state, bytes):
                typed = state
                if self.methods.schema.has_decimals:
                    typed = encode_value(self.methods.codec.tagged(self._load(part), tags=inspection.tags))
                sums[self._key_of(part)] = unordered(typed, self.methods.schema.optional)
                yield
                if part.twin is not None and self.methods.store_keys(part.twin):
                    columns = columns_of(
                        self.methods.pair.fill(part.twin), self.methods.initial_sums, VALUES_MAX
                    ) | {BYTES: crc32(state)}
            else:
                walk, whole = Checksums(VALUES_MAX), checksum(state.head)
                walk.add([raw := whole])
                for batch in self._batches(state, inspection):
                    if not inspection.detailed:
                        whole = self._add_whole(batch.decoded, whole)
                    self._omit(self._check_items(0, batch, inspection), inspection)
                    rename_to_stored_keys(self.methods.codec.tree.inner[-1], batch.decoded)
                    walk.add(batch.decoded)
                    raw = crc32(batch.encoded, raw)
                    yield
                if not inspection.detailed:
                    sums[self.methods.key] = whole
                columns = walk.by_column() | {BYTES: raw}
        except TooLarge:
            pass
        except CaptureFailed:
            raise
        except Exception as error:
            raise self._failed(error) from error
        sums |= {
            f"{self.methods.path}|{name}": each for name, each in columns.items() if name not in part.local
        }

    def _load(self, part: CapturedPart) -> Any:
        """Decode a state that was captured for checksums, in the form that 0.10 sums, if that loads."""
        if isinstance(part.state, bytes) and part.state != part.loadable:  # compat-data: 0.10
            with suppress(*DECODE_ERRORS):
                return self.methods.codec.load(part.state)
        return self.methods.codec.load(part.loadable)

    def _key_of(self, part: CapturedPart) -> str:
        # A version of the class with other settings omits others, and so cannot compare this sum.
        path, key = self.methods.path, self.methods.key
        return f"{path}:{checksum((key, part.omitted)):08x}" if part.omitted else key

    def _add_whole(self, decoded: list[Any], total: int) -> int:  # compat-data: 0.2
        if self.methods.schema.ordered:
            return crc32(encode_value(decoded)[len(array_header(len(decoded))) :], total)
        sums = in_order(encode_value(decoded), self.methods.schema.optional)
        return crc32(b"".join(each.to_bytes(4) for each in sums), total)

    def _batches(self, state: FrozenState, inspection: Inspection) -> Iterator[_Batch]:
        """Yield a captured collection's items in batches."""
        tags = inspection.tags
        left, count = iter(state.items), 1
        while items := list(islice(left, count)):
            header, proof = frozen_header(state, len(items)), self._prove(items, inspection)
            try:
                whole = self.methods.encode_state((*state.head, items), tags=tags, is_exact=proof is not None)
            except Exception as error:
                raise self._failed(error) from error
            try:
                decoded = msgspec.structs.astuple(
                    (self.methods.codec.load if tags else self.methods.codec.decode)(whole)
                )[-1]
            except Exception as error:
                with naming_non_finite(items):
                    raise self._unreadable(f"{type(error).__name__}: {error}") from error
            yield _Batch(items, whole[len(header) :], decoded, proof, header)
            count = min(4 * count, _SLICE_ITEMS_MAX, count * _SLICE_BYTES // len(whole) + 1)

    def _defaults(self) -> Defaults:
        found = {name: [each] for name, each in self.methods.fields.items()}
        for more in (
            self.methods.schema.defaults,
            self.methods.undescribed_defaults,
            *(part._defaults() for part in self._parts.values()),
        ):
            for name, values in more.items():
                found[name] = [*found.get(name, ()), *values]
        return found

    def _failed(self, error: Exception) -> CaptureFailed:
        return CaptureFailed(f"{self.methods.name}.snapshot failed: {type(error).__name__}: {error}")

    def _unreadable(self, why: str) -> CaptureFailed:
        """Return the error for a snapshot that cannot be restored.

        If the error is raised with a `__cause__`, the member backs off before its next snapshot.
        """
        return CaptureFailed(
            f"the result of {self._label} cannot be restored as it is: {why}. Correct the value, `restore` "
            "or its annotation"
        )


def _needing_upgrade(found: list[Difference]) -> list[Difference]:
    return [each._replace(needs_upgrade=True) for each in found]
