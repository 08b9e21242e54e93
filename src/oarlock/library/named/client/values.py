"""`Values`: encodes and validates the values of a named structure, in the client."""

from collections.abc import Collection
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, UsageError, WrongVersion
from oarlock.library.access import REQUEST_BYTES_MAX
from oarlock.library.named.client.unknown_fields import Loss, partial_values, warn_of
from oarlock.library.recipes.job import items_in_progress
from oarlock.machine.annotations import swaps_in
from oarlock.machine.encoding.codec import was_interrupted
from oarlock.machine.encoding.details import Details, details_of, with_details
from oarlock.machine.encoding.encoders import encode_msgpack
from oarlock.machine.encoding.losses import Cause
from oarlock.machine.encoding.losses import Loss as FieldLoss
from oarlock.machine.encoding.type_tree import Kind, tree_of, with_subclasses
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.encoding.warnings import warn_once
from oarlock.machine.evolution.findings import Stored, load_stored, refusal_of
from oarlock.machine.evolution.nodes import Types, Untranslatable
from oarlock.machine.evolution.placement import placed
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.evolution.stored_types import StoredTypes
from oarlock.machine.evolution.swapped_aliases import advice_for
from oarlock.machine.values.gate import Boundary, Gate, Mismatched, Rejected
from oarlock.machine.values.sizes import UNLESS_CIRCULAR, is_far_beyond


class StoredValue(msgspec.Struct, array_like=True):
    """A value as members store it. A field that is added later needs a default."""

    value: msgspec.Raw
    types: bytes
    """The writer's encoded `Types`, if they have fields or enum members that a reader may have changed."""
    details: Details | None


decode_stored = msgpack_decoder(StoredValue).decode


class Values:
    """The values of one type, which are checked like the arguments of a command."""

    def __init__(self, type_: Any) -> None:
        self._label = type_.__name__ if isinstance(type_, type) else str(type_)
        try:
            self._gate = Gate(type_, Boundary.GENERIC_ARGUMENT, f"a value of the type {self._label}")
        except TypeError as error:
            raise UsageError(f"the type {self._label} cannot be stored: {error}") from None
        self._type, self._tree = type_, tree_of(type_)
        schema = Schema(type_)
        self._types, self._classes = StoredTypes(type_), schema.classes
        if not self._types.untagged and (swaps := swaps_in(type_)):  # compat-data: 0.11
            raise UsageError(
                f"a stored value does not show which release has written it, and {advice_for(swaps[0])}"
            )
        self._may_lose = any(each.cls is float or each.kind is Kind.RECORD for each in self._tree.walk())

    @property
    def is_outdated(self) -> bool:
        """Whether this process has read fields that one of the type's classes lacks."""
        return bool(partial_values.classes) and not partial_values.classes.isdisjoint(self._classes)

    def original_of(self, value: object, name: str) -> bytes | None:
        """Return what was stored, if a value has lost fields when it was read, and is unchanged since."""
        loss = partial_values.loss_of(value)
        if loss is None or loss.type_ != self._type:
            return None
        read, _ = self._decode(loss.encoded, loss.retired)
        # `==` alone would miss a change of a time zone, or of a field that is not compared.
        is_same = value == read and self.encode(value, name) == self.encode(read, name)
        return loss.encoded if is_same else None

    def write(self, value: object, name: str, retired: Collection[str]) -> bytes:
        """Encode a value to store it. Raises `WrongVersion` if it may have lost fields when it was read."""
        if not self.is_outdated:
            return self.encode(value, name)
        if (original := self.original_of(value, name)) is not None:
            return original
        encoded = self.encode(value, name)
        for loss in partial_values.losses_in(value):
            _refuse(f"this value for {name!r} was read from one with", loss.fields, retired)
        # A copy of a job's item cannot be told from a new value, and the item ends with the job.
        for loss in filter(None, map(partial_values.loss_of, items_in_progress())):
            if not loss.classes.isdisjoint(self._classes):
                _refuse(f"this value for {name!r} may come from the current job, with", loss.fields, retired)
        return encoded

    def check_overwrite(self, stored: bytes | None, key: str, name: str, retired: Collection[str]) -> None:
        """Raise `WrongVersion` if the value that is stored under a key has fields that the type lacks."""
        if stored is None or not self._classes:
            return
        try:
            other = decode_stored(stored)
            translation = self._types.translation(other.value, other.types)
            raw: bytes | msgspec.Raw = other.value
            with suppress(Untranslatable):  # Most unknown fields are found without the translation, too.
                raw, _ = translation.rewrite(raw, None, retired)
            fields = {each.field for each in translation.dropped(raw)}
        except DECODE_ERRORS:  # No handle has written this value, so it has no fields.
            return
        with suppress(Exception):  # A value that cannot be read may be overwritten.
            fields.update(field for _, field in self._decode(stored, retired)[1])
        _refuse(f"the value of {key!r:.100} in {name!r} has", fields, retired)

    def encode(self, value: object, name: str) -> bytes:
        gate = self._gate
        may_shrink = gate.codec.tree.has_untyped or not gate.exactness.covers_type
        if type(value) not in gate.atoms and is_far_beyond(value, REQUEST_BYTES_MAX, may_shrink):
            doubt = UNLESS_CIRCULAR if gate.may_be_deep(value) else ""
            raise too_large(f"this value for {name!r}", doubt)
        try:
            passed = self._gate.pass_(value)
        except (Rejected, RecursionError) as error:
            verb = " does not match" if isinstance(error, Mismatched) else ""
            raise UsageError(f"{name!r} holds {self._label}: the value{verb}: {error}") from None
        if type(value) in self._gate.atoms:
            written, details = self._types.untagged, None
        else:
            written = self._types.of(passed.encoded)
            details = passed.details
            if details is None and not passed.is_exact:
                details = details_of(value, passed.received)
        return encode_msgpack(StoredValue(msgspec.Raw(passed.encoded), written, details))

    def decode(self, encoded: bytes, name: str, retired: Collection[str] = ()) -> Any:
        try:
            value, lost = self._decode(encoded, retired)
        except Exception as error:  # a validator can raise anything
            if was_interrupted(partial(self._decode, retired=retired), encoded):
                raise
            raise UsageError(f"{name!r} has a value that is no {self._label}: {error}") from error
        if lost := [(label, field) for label, field in lost if field not in retired]:
            labels = {label for label, _ in lost}
            known = {*self._classes, *(each.cls for each in with_subclasses(self._tree))}
            classes = {each for each in known if each.__name__ in labels}
            if not classes or not classes.issubset(self._classes):  # Handles name the base of a subclass.
                classes.update(self._classes)
            fields = frozenset(field for _, field in lost)
            loss = Loss(fields, frozenset(classes), self._type, retired, encoded)
            partial_values.add(value, loss)
            warn_of(loss, name)
        return value

    def _decode(self, encoded: bytes, retired: Collection[str]) -> tuple[Any, list[tuple[str, str]]]:
        """Return a value, and the class and the name of each field that it has lost, wholly or in part."""
        stored = decode_stored(encoded)
        translation = self._types.translation(stored.value, stored.types)
        raw, details = translation.rewrite(stored.value, stored.details, retired)
        # Validators are only overruled for what this type has stored. Any handle can write to a structure.
        codec, is_own = self._gate.codec, self._types.has_written(bytes(stored.value), stored.types)
        if not self._may_lose:
            value = codec.decode(raw)
            return with_details(value, placed(details, value, raw), trusted=False), []
        given = Stored(raw, details, translation.written, is_trusted=False)
        # Validators apply: a read destroys nothing, and no upgrade method could convert these values.
        found = load_stored(codec, given, keeps=False, decode=None if is_own else codec.decode)
        losses = [each for each in found.unknown if not _has_default(each, given.written)]
        losses += self._judge(found.destroyed, given.written, retired)
        lost = {(each.place.label, str(each.place.key)) for each in losses if each.place.record}
        if found.changed:  # The search does not look into a container that has lost items.
            lost.update((each.label, each.field) for each in translation.dropped(raw))
        return with_details(found.value, found.details_from(given), trusted=False), [*lost]

    def _judge(self, changes: list[FieldLoss], written: Types, retired: Collection[str]) -> list[FieldLoss]:
        """Return the changes that a write must not make permanent. Raises `Untranslatable`."""
        guarded = []
        for loss in changes:
            is_misread = loss.cause is Cause.REINTERPRETED and not loss.place.converter.has_run
            if (loss.cause is Cause.ROUNDED and type(loss.stored) is int) or (is_misread and written):
                raise refusal_of(loss)
            # A writer of plain data has stored no types, and has left the meaning to the reader.
            if not written or loss.place.key in retired:
                continue
            if loss.cause in (Cause.ROUNDED, Cause.TRIMMED):
                guarded.append(loss)
            else:
                warn_once(
                    self,
                    f"the type or a validator of {str(loss.place) or self._label} changes a stored value "
                    "when it is read, and a write makes that permanent: if that is intended, "
                    "list the field in `retired`",
                )
        return guarded


def too_large(subject: str, doubt: str = "") -> UsageError:
    """Return the error for what cannot even reach a member, and so is not encoded in full."""
    return UsageError(
        f"{subject} has more than {REQUEST_BYTES_MAX} bytes, which is the limit for one request, and a "
        f"command has a lower one: split it{doubt}"
    )


def _has_default(loss: FieldLoss, written: Types) -> bool:
    """Whether an unknown field has the default that its writer has given it."""
    records = [each for each in written if each.kind in ("record", "array")]
    defaults = [
        sums
        for node in [each for each in records if each.label == loss.place.label] or records
        for position, (name, sums) in enumerate(zip(node.names, node.values, strict=False))
        if loss.place.key in (name, f"#{position}")
    ]
    return bool(defaults) and all(checksum(loss.stored) in sums for sums in defaults)


def _refuse(subject: str, fields: Collection[str], retired: Collection[str]) -> None:
    """Raise `WrongVersion` unless all these unknown fields are retired."""
    if lost := sorted(each for each in fields if each not in retired):
        raise WrongVersion(
            f"{subject} fields that this process's classes lack, so the write could erase them: run the "
            f"newer code, or pass retired={lost} if they are obsolete",
            is_outdated=True,
        )


values_of = lru_cache(maxsize=1024)(Values)
