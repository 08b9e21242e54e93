"""`Results`: encodes, decodes and copies the results of one command or query.

The caller gets a copy, so changing a result cannot affect the member's state. For a caller in another
process, the plain encoding comes first, which every release reads. The details follow, if the call has asked
for them: see `Call.shape`.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from itertools import chain
from types import GenericAlias, NoneType
from typing import Any, Never, Union, cast, get_args, get_origin
from uuid import UUID

import msgspec
from msgspec.structs import replace

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, UsageError
from oarlock.machine.encoding.atoms import ATOMS, atoms_in
from oarlock.machine.encoding.bounded_encoding import bounded, encode_within
from oarlock.machine.encoding.codec import was_interrupted
from oarlock.machine.encoding.details import Details, with_details
from oarlock.machine.encoding.exactness import Exactness
from oarlock.machine.encoding.model_types import dump_exact, load_exact
from oarlock.machine.encoding.pydantic_models import encode_value, fields_of
from oarlock.machine.encoding.reader import Reader
from oarlock.machine.encoding.round_trip import comparison_for, may_lose_zones, with_zones
from oarlock.machine.encoding.rows import Row, plain_class, plain_row
from oarlock.machine.encoding.tags import TAG, VALUE
from oarlock.machine.encoding.type_tree import Kind, Tree, tree_of
from oarlock.machine.encoding.unordered_checksum import unordered
from oarlock.machine.evolution.placement import placed
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.fingerprints import WithRenames
from oarlock.machine.values.gate import ENCODE_ERRORS, Boundary, Gate, Mismatched, Passed, Rejected, reason

_WITH_DETAILS = b"\xc1"
"""A byte that MessagePack never uses. It precedes a result that has details."""
_decode_detailed = msgpack_decoder(tuple[msgspec.Raw, Details]).decode
_encode_fields_within = bounded(fields_of)
_COLLECTIONS = (list, set, dict)
_SCALARS = ATOMS | {Decimal, UUID, date, timedelta}
_LONG = 1000
"""A flat collection of this length gets a shallow copy, because a round trip would block the member."""

_MISSING_FIELD = ("missing required field", "Field required")
"""How msgspec and Pydantic report a field that has neither a value nor a default."""


class UnreadableResult(UsageError):
    """A call has run, but its result, `encoded`, does not match the caller's annotation."""

    def __init__(self, message: str, encoded: bytes = b"") -> None:
        self.encoded = encoded
        super().__init__(message)


class Results:
    """The results of one method.

    Args:
        from_tables: Whether they come from SQLite, which has only texts and floats for dates and decimals.
        is_command: Whether the method has effects, so that a result is converted rather than refused.

    Attributes:
        immutable: The types whose values need no copy.
        may_have_details: Whether a call has to ask for the details.
        is_untyped: Whether the annotation is `Any`, under which even a set needs a tag.
        has_untyped_items: Whether the result is a collection in which a tuple needs a tag.

    Raises:
        TypeError: The values of the annotation cannot be decoded.
    """

    def __init__(
        self, annotation: Any, qualname: str, *, from_tables: bool = False, is_command: bool = False
    ) -> None:
        self._qualname, self._from_tables = qualname, from_tables
        self.gate = Gate(annotation, Boundary.RESULT, f"the result of {qualname}", has_effects=is_command)
        self._codec = self.gate.codec
        self.schema = Schema(annotation, subclasses=True)
        self.may_have_details = self.gate.is_needed
        tree = self._codec.tree
        self.is_untyped = tree.kind is Kind.UNTYPED
        self.has_untyped_items = any(each.kind is Kind.UNTYPED for each in (tree, *tree.inner))
        self.immutable = atoms_in(annotation)
        self._flat = _flat_exactness(annotation)
        self._model = _sole_model(tree) if self.gate.is_needed and not self._codec.is_extended else None
        """The class of the result, if that is one Pydantic model, for which there are shortcuts."""
        self._compare_zones = comparison_for(annotation)
        self._decode_plain: Callable[[bytes], Any] = self._codec.decode_untagged
        if self._codec.tree.records:  # Only these have validators, which may have to be overruled.
            self._decode_plain = partial(self._codec.load, decode=self._decode_plain)

    def copy(self, result: Any) -> Any:
        """Copy a result for a caller in this process. Raises `UsageError` if it cannot arrive exactly."""
        if type(result) in self.immutable:
            return result
        if type(result) is self._model:
            if (model := self._copy_exact_model(result)) is not None:
                return model
        elif self._is_table(result) or (self._flat is not None and _is_long_and_flat(result, self._flat)):
            return _shallow_copy(result)
        elif passed := self.gate.pass_exact(result):
            return passed.received
        encoded = self.encode(result)
        try:
            passed = self._pass_inexact(result)
        except Rejected as error:
            raise UnreadableResult(self._text(error), encoded) from None
        if self._from_tables and passed is not None and passed.details is not None:
            return self.decode(_joined(*self._parts(result, encoded, passed)))
        return self.decode(encoded) if passed is None else passed.received

    def _copy_exact_model(self, model: Any) -> Any:
        """Return what `Gate.pass_exact` would receive, or None. Decoding the fields would not change them."""
        if (proof := self.gate.exactness.prove(model)) is None:
            return None
        try:
            encode_value(fields := dump_exact(model))  # It refuses what no other process could get.
            received = load_exact(type(model), fields)
        except (*ENCODE_ERRORS, *DECODE_ERRORS):
            return None
        return received if proof.details is None else with_details(received, proof.details)

    def encode_for(self, shape: int, result: Any, plain: bytes = b"", *, is_query: bool = False) -> bytes:
        """Encode a result for a caller in another process. Raises `UsageError`.

        Args:
            shape: The `Call.shape`.
            plain: The result of `encode`, if it is known. It is returned itself, unless it lacks something.
            is_query: Whether the result is never stored. If it is exact, only its caller then decodes it.
        """
        plain = plain or self.encode(result)
        try:
            if type(result) in self.immutable or (passed := self._pass(result, plain, is_query)) is None:
                return plain
        except Rejected as error:
            encoded, details = self._with_zones(result, plain), Details(refusal=str(error))
        else:
            if passed.is_exact and passed.details is None and passed.encoded is plain:
                return plain
            encoded, details = self._parts(result, plain, passed)
        if shape and details != Details():
            return _joined(encoded, details)
        return plain if encoded == plain else encoded

    def _parts(self, result: Any, plain: bytes, passed: Passed) -> tuple[bytes, Details]:
        """Return the encoding without tags, and all that it lacks."""
        details = replace(passed.details or Details(), verbatim=passed.is_verbatim)
        if passed.is_tagged:
            return self._with_zones(result, plain), replace(details, tagged=passed.encoded)
        return passed.encoded, details

    def _pass(self, result: Any, plain: bytes, is_query: bool) -> Passed | None:
        """Send a result through the gate, or return None if its plain encoding is all there is to send."""
        if self._is_table(result):
            form = self._codec.tagged(result, untyped=True)
            return None if form is result else Passed(encode_value(form), None, is_tagged=True)
        if self.schema.has_details and (passed := self.gate.pass_exact(result, plain, decodes=not is_query)):
            return passed
        return self._pass_inexact(result)

    def _is_table(self, result: Any) -> bool:
        """Whether a long result under `Any` is so flat that its tags keep it exact.

        Comparing it with a copy would block the member for several microseconds for each item.
        """
        if not self.is_untyped or type(result) not in _COLLECTIONS or len(result) < _LONG:
            return False
        return _are_flat(result) and (type(result) is not dict or _are_flat(result.values()))

    def _pass_inexact(self, result: Any) -> Passed | None:
        try:
            try:
                return self.gate.pass_inexact(result) if self.gate.needs_check(result) else None
            except RecursionError:
                self.gate.copy_plainly(result)
                return None
        except Mismatched:
            return None  # The caller reports it, unless its own annotation accepts the result.
        except Rejected, MemoryError:
            raise
        except Exception:
            self._check_fields(result)
            return None

    def _check_fields(self, result: Any) -> None:
        """Raise `Rejected` if a result would change, after a validator or the comparison has failed."""
        try:
            received = self._decode_plain(self.encode(result))
        except MemoryError:
            raise
        except Exception:  # It was a validator, which will also fail for the caller.
            return
        self.gate.check_fields(result, received)

    def _with_zones(self, result: Any, plain: bytes) -> bytes:
        """Return an encoding without tags in which annotated datetimes keep their offsets."""
        compare, decode = self._compare_zones, self._codec.decode_untagged
        if compare is not None and may_lose_zones(plain) and not self._codec.is_extended:
            try:
                if compare(result, decode(plain)):
                    return with_zones(result, plain, decode, compare) or plain
            except MemoryError:
                raise  # Members with more memory would keep another result.
            except Exception:
                pass  # The caller's own decoding reports it.
        return plain

    def comparable(self, result: Any) -> Any:
        """Normalize a result for checksumming: a restored member may have 0.0 where others have 0."""
        try:
            if self.schema.converts:
                received = self._codec.decode_untagged(self.encode(result))
                if self.schema.optional:
                    return unordered(self.encode(received), self.schema.optional)
                result = received
        except MemoryError:
            raise
        except Exception:
            pass  # The caller's own decoding reports it.
        return WithRenames(result, self._codec.tree) if self._codec.has_renames else result

    def encode(self, result: Any) -> bytes:
        """Return the plain encoding of a result. Raises `UsageError` if the result is not serializable."""
        try:
            return encode_value(self._codec.tagged(result) if self._codec.is_extended else result)
        except MemoryError:
            raise  # a local failure, not an invalid result
        except Exception as error:  # model code can raise anything
            raise UsageError(self._text(error)) from None

    def encode_tagged(self, result: Any) -> bytes:
        """Encode a part of a result that `encode` has accepted, with the tags that it needs under `Any`."""
        return encode_value(self._codec.tagged(result, untyped=True))

    def encode_within(self, result: Any, limit: int) -> bytes | None:
        """Like `encode`, but stop and return None once the encoding exceeds a limit in bytes."""
        try:
            if type(result) is self._model:  # It is read once, so attempts with small buffers waste little.
                return _encode_fields_within(fields_of(result), limit)
            return encode_within(self._codec.tagged(result) if self._codec.is_extended else result, limit)
        except MemoryError:
            raise
        except Exception as error:
            raise UsageError(self._text(error)) from None

    def decode(self, encoded: bytes) -> Any:
        """Decode a result. Raises `UsageError` if the result does not match its annotation."""
        decode = self._decode_with_details if encoded[:1] == _WITH_DETAILS else self._decode_plain
        try:
            return decode(encoded)
        except MemoryError:
            raise
        except Exception as error:
            if was_interrupted(decode, encoded):
                raise
            with suppress(Exception):
                encoded = split_result(encoded)[0]
            text = self._text(error)
            if any(phrase in text for phrase in _MISSING_FIELD):
                text += ". If the field is new, give it a default, because older code answers without it"
            raise UnreadableResult(text, encoded) from None

    def _decode_with_details(self, encoded: bytes) -> Any:
        codec = self._codec
        encoded, details = split_result(encoded)
        if details is not None and details.refusal:
            raise Rejected(details.refusal)
        is_tagged = details is not None and bool(details.tagged)
        if details is not None and details.verbatim:
            value = codec.rebuild(encoded, untyped=is_tagged)
        elif is_tagged:
            value = codec.load(encoded, partial(Reader(untyped=True).read, codec.tree), untyped=True)
        else:
            value = self._decode_plain(encoded)
        return with_details(value, placed(details, value, encoded), as_annotated=self._from_tables)

    def _text(self, error: Exception) -> str:
        return f"{self._qualname} ran, but its result cannot be returned: {reason(error)}"


def _sole_model(tree: Tree) -> type | None:
    """Return the class of a type that is a Pydantic model, or the union of one and None."""
    choices = tree.inner if tree.kind is Kind.CHOICE else [tree]
    others = [each for each in choices if each.cls is not NoneType]
    return others[0].cls if len(others) == 1 and others[0].is_model else None


def _flat_exactness(annotation: Any) -> Exactness | None:
    """Return the pass for a collection's values whose items are all atoms, or tuples of atoms."""
    cls, items = get_origin(annotation), get_args(annotation)
    if cls not in _COLLECTIONS or len(items) != (2 if cls is dict else 1):
        return None
    narrowed = [
        GenericAlias(tuple, tuple(map(_only_atoms, get_args(each))))
        if get_origin(each) is tuple
        else _only_atoms(each)
        for each in items
    ]
    return Exactness(tree_of(GenericAlias(cls, tuple(narrowed))))


def _only_atoms(annotation: Any) -> Any:
    return cast(Any, Union)[tuple(atoms_in(annotation)) or Never]


def _is_long_and_flat(result: Any, flat: Exactness) -> bool:
    proof = flat.prove(result) if type(result) in _COLLECTIONS and len(result) >= _LONG else None
    return proof is not None and not proof.has_integers_as_floats


def _are_flat(items: Collection[Any]) -> bool:
    """Whether all items are immutable scalars, or all are tuples of those."""
    classes = {*map(plain_class, {*map(type, items)})}
    return _SCALARS.issuperset(map(type, chain.from_iterable(items)) if classes == {tuple} else classes)


def _shallow_copy(result: Any) -> Any:
    """Copy a flat collection, with plain tuples for its rows, as a caller in another process gets them."""
    is_dict = type(result) is dict
    classes = {*map(type, result), *map(type, result.values() if is_dict else ())}
    if not any(issubclass(each, Row) for each in classes):
        return result.copy()
    if is_dict:
        return {plain_row(key): plain_row(each) for key, each in result.items()}
    return type(result)(map(tuple, result))


def _joined(encoded: bytes, details: Details) -> bytes:
    return _WITH_DETAILS + encode_value((msgspec.Raw(encoded), details))


def with_tagged_items(plain: bytes, cls: type, items: bytes) -> bytes:
    """Add its tagged form to a list, set or dictionary, given an array of its items, or keys and values."""
    tagged = items if cls is list else encode_value({TAG: cls.__name__, VALUE: msgspec.Raw(items)})
    return _joined(plain, Details(tagged=tagged))


def split_result(encoded: bytes) -> tuple[bytes, Details | None]:
    """Return the encoding of a result, with its tags if it has any, and its details."""
    if encoded[:1] != _WITH_DETAILS:
        return encoded, None
    plain, details = _decode_detailed(encoded[1:])
    return details.tagged or bytes(plain), details
