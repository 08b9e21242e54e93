"""`Gate`: lets a value pass only if it survives its encoding exactly, or as a listed conversion.

Arguments, results, the items of batteries and the values of named structures all pass a gate. It encodes the
value, decodes it again, and compares both (`oarlock.machine.encoding.graph`). If they differ, and no rule of
`oarlock.machine.values.conversions` explains that, the value is refused. Most values need no comparison,
because `oarlock.machine.encoding.exactness` proves that they survive.
"""

import enum
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any
from uuid import UUID

import msgspec
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.atoms import ATOMS, atoms_in
from oarlock.machine.encoding.bounded_encoding import bounded
from oarlock.machine.encoding.codec import Codec, with_text_dates
from oarlock.machine.encoding.details import Details, details_of, with_details
from oarlock.machine.encoding.exactness import Exactness, encode_exact
from oarlock.machine.encoding.graph import Comparison, is_plainly_equal
from oarlock.machine.encoding.model_types import dump_exact
from oarlock.machine.encoding.pydantic_models import Incomplete, encode_value
from oarlock.machine.encoding.reader import Reader
from oarlock.machine.encoding.round_trip import may_lose_zones
from oarlock.machine.encoding.rows import plain_class
from oarlock.machine.encoding.tags import UnknownClass
from oarlock.machine.encoding.type_tree import with_subclasses
from oarlock.machine.encoding.warnings import warn_once
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.values.constraints import constraints_test, has_only_instances, has_validators
from oarlock.machine.values.conversions import UNION_ADVICE, Change, Conversions, Place, TimeChange
from oarlock.machine.values.exemptions import exemption_test
from oarlock.machine.values.iterators import holds_iterator

ENCODE_ERRORS = (TypeError, ValueError, OverflowError, RecursionError, msgspec.EncodeError)
"""All exceptions that msgspec raises for values that MessagePack cannot represent."""
_PLAIN_RECORD = "copy its fields into a plain record, such as a dataclass"
_QUICK_ITEMS_MAX = 4096
"""An exact value with this many items passes too quickly to cost a member its leadership."""
_encode_exact_within = bounded(dump_exact)


class Boundary(enum.Enum):
    """Where a value crosses. That decides how much its details may restore, and what may stay untyped."""

    ARGUMENT = enum.auto()
    """From a caller into the cluster. The receiver validates it, so details cannot replace a field."""
    GENERIC_ARGUMENT = enum.auto()
    """The same, for a battery or a named structure, in which `object` means as much as `Any`."""
    ITEM = enum.auto()
    """From a command into a battery, and from there into snapshots."""
    RESULT = enum.auto()


class Rejected(Exception):
    """A value cannot be encoded, does not match its annotation, or would change."""


class Mismatched(Rejected):
    """A value does not match its annotation."""


class Unnamed(Rejected):
    """A value has a subclass that no tag can name."""


class Passed(msgspec.Struct, frozen=True):
    """A value that has passed a gate."""

    encoded: bytes
    received: Any
    """What the receiver gets. It shares no mutable object with the value."""
    details: Details | None = None
    is_tagged: bool = False
    is_built: bool = False
    """Whether a record is built from a dictionary or from another object."""
    is_verbatim: bool = False
    """Whether a result has to be read with `Codec.rebuild`."""
    is_exact: bool = False
    """Whether the value was proven exact, so that it has no further details."""
    objects: int = 0
    """The number of records and mutable containers in an exact value."""


class Gate:
    """The check of one annotation at one boundary.

    Args:
        label: Names the value in a warning.
        has_effects: Whether a result is that of a command. That has run, so its result is converted rather
            than refused, wherever an earlier release has converted it.

    Attributes:
        validate: The check of `validated`, or None if the type has no such constraints.
        atoms: The types whose values are valid and arrive unchanged, if MessagePack can encode them at all.

    Raises:
        TypeError: The values of the type cannot be decoded.
    """

    def __init__(self, annotation: Any, boundary: Boundary, label: str, *, has_effects: bool = False) -> None:
        self.codec = Codec(annotation)
        self._boundary, self._label = boundary, label
        # A snapshot refuses a model that only its details would restore, such as one with a `SecretStr`.
        has_models = any(each.is_model for each in self.codec.tree.records)
        self._is_trusted = boundary is Boundary.RESULT or (boundary is Boundary.ITEM and not has_models)
        self._copies_bytes = has_models and any(each.cls is bytes for each in self.codec.tree.walk())
        """Whether Pydantic copies each occurrence of a long value before a limit could stop the encoder."""
        self.exactness = Exactness(self.codec.tree)
        # compat-data: 0.11. A battery has to store what it stored then, which the comparison might change.
        self._is_exempt = exemption_test(self.codec.tree, trusts_unions=boundary is Boundary.ITEM)
        has_union = any(each.is_union_with_any for each in self.codec.tree.walk())
        self._is_safe = exemption_test(self.codec.tree) if has_union and boundary is Boundary.ITEM else None
        self._encodes_first = self.codec.tree.has_untyped and not self.codec.is_extended
        self._schema = Schema(annotation)
        # What a battery accepts is a part of what a logged command does, and so must never change.
        self._is_strict = not (has_effects or boundary is Boundary.ITEM)
        is_any = annotation is Any or (self.codec.tree.is_union_with_any and self._encodes_first)
        self._never_refuses = has_effects and is_any
        self.validate = (
            None if boundary in (Boundary.ITEM, Boundary.RESULT) else constraints_test(self.codec.tree)
        )
        self.atoms = frozenset() if self.validate else atoms_in(annotation)
        if annotation is UUID and boundary is Boundary.ARGUMENT:
            self.atoms = frozenset([UUID])  # It is a common key, and immutable, so it needs no round trip.
        self.is_needed = self._is_exempt is not None
        """Whether a value can be refused, or need details."""

    def needs_check(self, value: Any) -> bool:
        """Whether a value may need more than its plain encoding to arrive exactly."""
        if self._is_exempt is None:
            return False
        return self._schema.has_details or not self._is_exempt(value)

    def pass_(self, value: Any) -> Passed:
        """Encode a value. Raises `Rejected`, or `RecursionError` for a value that is nested too deeply."""
        if type(value) in self.atoms:
            return Passed(_encode(value), value)
        return self.pass_exact(value) or self.pass_inexact(value)

    def pass_exact(
        self, value: Any, plain: bytes = b"", *, decodes: bool = True, bytes_max: int = 0
    ) -> Passed | None:
        """Encode a value if it is exact and valid. Otherwise, return None.

        Args:
            plain: The plain encoding of the value, if it is known.
            decodes: If False, `Passed.received` may be missing, and only the receiver checks constraints.
            bytes_max: Unless it is 0, encoding stops at this size, and never begins for many items.
        """
        if self._is_exempt is None or self.codec.is_extended or (bytes_max and self._copies_bytes):
            return None
        if not (proof := self.exactness.prove(value, _QUICK_ITEMS_MAX if bytes_max else math.inf)):
            return None
        if plain and not (decodes or proof.has_offsets):
            return Passed(plain, None, proof.details, is_exact=True)
        try:
            if bytes_max and not (plain := _encode_exact_within(value, bytes_max) or b""):
                return None
            encoded = with_text_dates(value) if proof.has_offsets else plain or encode_exact(value)
            received = self.validated(self.exactness.decode(encoded))
        except (*ENCODE_ERRORS, *DECODE_ERRORS):
            return None
        if proof.details is not None:
            received = with_details(received, proof.details)
        return Passed(encoded, received, proof.details, is_exact=True, objects=len(proof.objects))

    def pass_inexact(self, value: Any) -> Passed:
        """Like `pass_`, without the attempt to prove the value exact."""
        # The encoder fails for a value that contains itself, at which the test would never end.
        encoded = _encode(value) if self._encodes_first else b""
        if self._is_exempt is None or self._is_exempt(value):
            encoded = encoded or _encode(value)
            received = self._decode(self.codec.decode_untagged, encoded)
            if self._is_safe is not None and not self._is_safe(value):
                warn_once(self, f"{self._label} may turn an item into plain data: {UNION_ADVICE}")
            return self._with_details(value, Passed(encoded, received), self._schema.has_details)
        try:
            return self._pass_compared(value)
        except (Rejected, TypeError, AttributeError) as error:
            if not self._never_refuses:
                raise
            _refuse_iterators(value)
            warn_once(self, f"{self._label} becomes plain data: {error}")
            return Passed(encoded, self._decode(self.codec.decode_untagged, encoded))

    def _pass_compared(self, value: Any) -> Passed:
        passed = self._trip(value)
        try:
            passed, conversions, changes = self._checked(value, passed)
        except (TypeError, AttributeError) as error:
            if self._boundary in (Boundary.ITEM, Boundary.RESULT):  # Their callers have a second resort.
                raise
            raise _incomparable(error) from None
        if changes and self._boundary is Boundary.RESULT and self.codec.tree.has_code:
            with suppress(Rejected, Incomplete):  # A command may have changed what `__post_init__` sets.
                passed, conversions, changes = self._checked(value, self._trip(value, verbatim=True))
        if changes:
            raise Rejected(str(changes[0]))
        if conversions.noted:
            if self._boundary is Boundary.RESULT:
                _refuse_iterators(value)
            warn_once(self, f"{self._label}: {conversions.noted[0]}")
        return (
            self._once(replace(passed, is_built=True), bool(conversions.noted))
            if conversions.built
            else passed
        )

    def copy(self, value: Any) -> Any:
        """Return what the receiver of a value would get. Raises like `pass_`."""
        if self._is_exempt is None:
            return self._decode(self.codec.decode_untagged, _encode(value))
        return self.pass_(value).received

    def is_up_to_validators(self, value: Any) -> bool:
        """Whether a value consists of well-typed records, so that only their own code can object to it."""
        if not any(map(has_validators, with_subclasses(self.codec.tree))):
            return False
        try:
            self.codec.rebuild(self.codec.encode(value))
        except Incomplete:
            pass
        except (*ENCODE_ERRORS, *DECODE_ERRORS):
            return False
        return has_only_instances(self.codec.tree, value)

    def may_be_deep(self, value: Any) -> bool:
        """Whether the type sets no limit to the depth to which the check of a value recurses."""
        tree = self.codec.tree
        return tree.is_recursive or (tree.has_untyped and type(value) not in ATOMS)

    def copy_plainly(self, value: Any) -> Any:
        """Like `copy`, at any depth, but without tags and details. Raises `Rejected`."""
        received = self._decode(self.codec.decode_untagged, _encode(self.codec.tagged(value, tags=False)))
        for each in () if self._never_refuses else Comparison().differences(value, received):
            if not (each.is_sharing or set(map(plain_class, each.classes or (object,))) <= {list, tuple}):
                raise Rejected(f"{each.what}, because it is nested too deeply")
        return received

    def check_fields(self, value: Any, received: Any) -> None:
        """Compare only the fields of a result whose other attributes cannot be read. Raises `Rejected`."""
        conversions = Conversions(is_result=True, strict=self._is_strict, only_fields=True)
        try:
            changes = [*conversions.unlisted(self.codec.tree, value, received, Place())]
        except MemoryError:
            raise
        except Exception as error:
            raise _incomparable(error) from None
        for change in changes:
            if not self._is_tolerated(change):
                raise Rejected(str(change._replace(advice=_PLAIN_RECORD)))
            warn_once(self, f"{self._label}: {change}")

    def _trip(self, value: Any, *, verbatim: bool = False) -> Passed:
        """Encode and decode a value, with its tags and its UTC offsets."""
        untyped = self._boundary is Boundary.RESULT
        try:
            form = self.codec.tagged(value, untyped=untyped)
        except RecursionError:
            raise
        except ENCODE_ERRORS as error:
            raise (Unnamed if isinstance(error, UnknownClass) else Rejected)(reason(error)) from None
        decode: Callable[[bytes], Any] = self.codec.decode
        if verbatim:
            decode = partial(self.codec.rebuild, untyped=untyped)
        elif untyped and form is not value:
            decode = partial(Reader(untyped=True).read, self.codec.tree)
        encoded = _encode(form)
        received = self._first_decode(decode, encoded, untyped, form is not value)
        if may_lose_zones(encoded):
            with suppress(TypeError, Rejected, *DECODE_ERRORS):  # TypeError: records are keys.
                text = with_text_dates(form)
                local = self._decode(decode, text, untyped=untyped)
                if _differ(local, received) and self._has_kept_types(value, local, received):
                    encoded, received = text, local
        is_tagged = form is not value and (untyped or self.codec.has_tags(encoded))
        return Passed(encoded, received, is_tagged=is_tagged, is_verbatim=verbatim)

    def _first_decode(
        self, decode: Callable[[bytes], Any], encoded: bytes, untyped: bool, has_tags: bool
    ) -> Any:
        try:
            return self._decode(decode, encoded, untyped=untyped)
        except MemoryError, RecursionError:
            raise
        except Exception as error:
            if has_tags and self._boundary is Boundary.RESULT:  # Without its tags, it might pass unnoticed.
                raise Rejected(str(error)) from None
            raise

    def _has_kept_types(self, value: Any, local: Any, received: Any) -> bool:
        """Whether the text of each datetime has been decoded as a datetime again."""
        if self.codec.encode(local) == self.codec.encode(received):
            return True
        strict = Conversions(is_result=True, strict=False, keeps_untyped=True)
        changes = strict.unlisted(self.codec.tree, value, local, Place())
        return not any(map(_concerns_dates, changes))

    def _decode(self, decode: Callable[[bytes], Any], encoded: bytes, *, untyped: bool = False) -> Any:
        try:
            if self._boundary is Boundary.RESULT:
                return self.codec.load(encoded, decode, untyped)
            return self.validated(decode(encoded))
        except (msgspec.DecodeError, ValueError) as error:  # ValueError: invalid UTF-8
            raise Mismatched(reason(error)) from None

    def validated(self, value: Any) -> Any:
        """Return a decoded value. Raises `ValueError` if it violates one of Pydantic's constraints."""
        if self.validate is not None:
            self.validate(value)
        return value

    def _with_details(self, value: Any, passed: Passed, wanted: bool) -> Passed:
        if not wanted:
            return passed
        containers, frozendicts = self.codec.is_extended, self._boundary is not Boundary.ITEM
        details = details_of(value, passed.received, containers=containers, frozendicts=frozendicts)
        if details is None:
            return passed
        received = with_details(passed.received, details, trusted=self._is_trusted)
        return replace(passed, received=received, details=details)

    def _checked(self, value: Any, passed: Passed) -> tuple[Passed, Conversions, list[Change]]:
        """Add the details that a decoded value lacks. Return the first change that remains, if any."""
        conversions = Conversions(is_result=self._boundary is Boundary.RESULT, strict=self._is_strict)
        if not self._is_trusted and may_lose_zones(passed.encoded) and _differ(value, passed.received):
            # Members ignore the details of a call before feature level 2, so an offset must not rest on them.
            changes = conversions.unlisted(self.codec.tree, value, passed.received, Place())
            if lost := [each for each in changes if each.time is TimeChange.OFFSET]:
                return passed, conversions, lost
        passed = self._with_details(value, passed, self._schema.has_details)
        changes_left = self._changes(conversions, value, passed)
        if not self._schema.has_details and (changes_left or conversions.noted):
            passed = self._with_details(value, passed, True)
            changes_left = self._changes(conversions, value, passed)
        return passed, conversions, changes_left

    def _changes(self, conversions: Conversions, value: Any, passed: Passed) -> list[Change]:
        conversions.noted.clear()
        if not _differ(value, passed.received):
            return []
        for change in conversions.unlisted(self.codec.tree, value, passed.received, Place()):
            if not self._is_tolerated(change):
                return [change]
            conversions.noted.append(change)
        return []

    def _is_tolerated(self, change: Change) -> bool:
        """Whether a result may arrive although a datetime has changed. Its instant is still right."""
        if self._boundary is not Boundary.RESULT:
            return False
        return change.time is TimeChange.ZONE or (change.time is not None and not self._is_strict)

    def _once(self, passed: Passed, has_extra_keys: bool) -> Passed:
        """Send the records that were built from dictionaries, if the application's code had a part in that.

        Keys that the class lacks are passed on, if possible, because a newer class may have them.
        """
        if self._boundary is Boundary.RESULT:
            return passed
        is_fresh = any(each.fresh for each in self._schema.types)
        if not is_fresh and not (self.codec.tree.has_code and (not has_extra_keys or self._varies(passed))):
            return passed
        again, _, changes = self._checked(passed.received, self._trip(passed.received))
        if changes and self._varies(passed):
            raise Rejected(str(changes[0]))
        return passed if changes else again

    def _varies(self, passed: Passed) -> bool:
        return _differ(self.codec.decode(passed.encoded), self.codec.decode(passed.encoded))


def _incomparable(error: Exception) -> Rejected:
    return Rejected(f"it cannot be compared with its copy ({error!r:.200}): {_PLAIN_RECORD}")


def _refuse_iterators(result: Any) -> None:
    if holds_iterator(result):
        raise Rejected("a model in it holds an iterator, which can only be read once: use a list instead")


def _concerns_dates(change: Change) -> bool:
    """Whether a change may be due to the text form of a datetime."""
    if change.time is not None:
        return change.time is TimeChange.OFFSET
    return change.is_replaced


def _encode(value: Any) -> bytes:
    try:
        return encode_value(value)
    except RecursionError:
        raise
    except ENCODE_ERRORS as error:
        raise Rejected(reason(error)) from None


def _differ(value: Any, received: Any) -> bool:
    return not is_plainly_equal(value, received) and bool(Comparison().differences(value, received))


def reason(error: Exception) -> str:
    """Return a msgspec error message, reworded in terms of Python types."""
    if isinstance(error, OverflowError):
        return f"{error}: pass larger numbers as strings"
    return str(error).replace("`ext`", "`datetime`")  # the only type that is encoded as an extension
