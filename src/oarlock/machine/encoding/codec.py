"""`Codec`: encodes and decodes the values of one annotation, with their tags."""

from collections.abc import Callable
from typing import Any

import msgspec
from msgspec import Raw

from oarlock.machine.encoding.pydantic_models import encode_value, fields_of
from oarlock.machine.encoding.reader import ENCODED_TAG, Reader, tags_in
from oarlock.machine.encoding.renames import (
    check_renames,
    has_renames,
    with_current_names,
    with_stored_names,
)
from oarlock.machine.encoding.tags import Tagger
from oarlock.machine.encoding.type_tree import Tree, check, tree_of, with_subclasses
from oarlock.machine.encoding.warnings import warn_once


class Codec:
    """The encoding of one type. A value without tags is encoded and decoded exactly as msgspec does it.

    Args:
        pinned: Whether tags may only name the subclasses that are loaded now. A member has to read its
            snapshot at its next start, before any command has imported another one.

    Attributes:
        decode_untagged: The quickest way to decode what has no tags. For a type that Oarlock 0.3 knows, it
            ignores tags as that release does.
        has_skipped_validators: Whether `load` has returned a value that a validator rejects.
        has_renames: Whether a field is stored under another name: see `oarlock.machine.encoding.renames`.
        is_extended: Whether the type is one that msgspec alone, and so Oarlock 0.3, cannot decode.

    Raises:
        TypeError: The values of the type cannot be decoded.
    """

    def __init__(self, annotation: Any, *, pinned: bool = False) -> None:
        self.tree: Tree = tree_of(annotation)
        check(self.tree)
        check_renames(self.tree)
        self._known = {each.cls for each in with_subclasses(self.tree)} if pinned else None
        self.decode_untagged: Callable[[bytes | Raw], Any] = self.tree.native or self._read
        self.has_renames = has_renames(self.tree)
        if self.has_renames and (native := self.tree.native) is not None:
            self.decode_untagged = lambda encoded: native(with_current_names(self.tree, encoded))
        self.has_skipped_validators = False
        self.is_extended = self.tree.native is None or self.has_renames
        self._has_records = bool(self.tree.records)

    def tagged(self, value: Any, *, tags: bool = True, untyped: bool = False) -> Any:
        """Return what msgspec has to encode for a value: see `Tagger`. Raises `TypeError`."""
        if not self.is_extended and not (tags and (self._has_records or untyped)):
            return value
        try:
            form = Tagger(self._known, tags=tags, untyped=untyped).visit(self.tree, value)
        except RecursionError:  # msgspec gets further. If a tag is missing, the comparison finds that.
            form = value
        return with_stored_names(self.tree, form) if self.has_renames else form

    def encode(self, value: Any) -> bytes:
        return encode_value(self.tagged(value))

    def has_tags(self, encoded: bytes | Raw) -> bool:
        return self._has_records and ENCODED_TAG in bytes(encoded) and any(tags_in(self.tree, encoded))

    def decode(self, encoded: bytes | Raw) -> Any:
        """Decode a value that enters the cluster, and so has to pass its validators."""
        return self._read(encoded) if self.has_tags(encoded) else self.decode_untagged(encoded)

    def _read(self, encoded: bytes | Raw) -> Any:
        return Reader().read(self.tree, encoded)

    def load(
        self, encoded: bytes | Raw, decode: Callable[[Any], Any] | None = None, untyped: bool = False
    ) -> Any:
        """Decode a value that has been stored, even if a validator now rejects it, for example by its date.

        Args:
            decode: Makes the first attempt instead of `decode`.
            untyped: Whether values under `Any` can have tags.
        """
        decode = decode or self.decode
        try:
            return decode(encoded)
        except MemoryError, RecursionError:
            raise
        except Exception as error:  # A validator can raise anything.
            if not self.has_code or was_interrupted(decode, encoded):
                raise
            try:
                value = self.rebuild(encoded, untyped=untyped)
            except MemoryError, RecursionError:
                raise
            except Exception:
                raise error from error.__cause__
            self.has_skipped_validators = True
            warn_once(self, f"a stored value is loaded although its class now rejects it: {error!s:.300}")
            return value

    @property
    def has_code(self) -> bool:
        """Whether decoding can run the application's code, in any loaded subclass."""
        return any(each.record.has_code for each in with_subclasses(self.tree))

    def rebuild(self, encoded: bytes | Raw, *, untyped: bool = False) -> Any:
        """Decode a value whose fields keep their stored values, whatever validators make of them."""
        return Reader(untyped=untyped, verbatim=True).read(self.tree, encoded)

    def keep(self, encoded: bytes | Raw) -> Any:
        """Like `rebuild`, but only for the fields from which validators would take something away."""
        return Reader(verbatim=True, only_losses=True).read(self.tree, encoded)


def with_text_dates(value: Any) -> bytes:
    """Encode a value with its datetimes as text, which has their UTC offsets. Every release decodes that."""
    kept = (bytes, bytearray, memoryview)
    return encode_value(msgspec.to_builtins(value, builtin_types=kept, enc_hook=fields_of))


def was_interrupted[T](decode: Callable[[T], object], encoded: T) -> bool:
    """Return whether a failed decoding succeeds now, so that its exception came from a signal handler."""
    try:
        decode(encoded)
    except Exception:
        return False
    return True
