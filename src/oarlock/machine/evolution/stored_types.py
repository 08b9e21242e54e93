"""`StoredTypes`: the types that are stored beside a single value, and their translation for a reader."""

from functools import cached_property, lru_cache
from typing import Any

import msgspec
from msgspec import Raw

from oarlock.decoders import msgpack_decoder
from oarlock.machine.encoding.reader import ENCODED_TAG, tags_in
from oarlock.machine.encoding.type_tree import tree_of, with_subclasses
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.evolution.translation import Translation

_KEPT_MAX = 64
_NO_CLASSES = frozenset[type]()
_decode_types = msgpack_decoder(Types).decode


class StoredTypes:
    """Describes the values of one annotation, for readers that may have other classes."""

    def __init__(self, annotation: Any) -> None:
        self._annotation, self._tree = annotation, tree_of(annotation)
        self._encoded = lru_cache(_KEPT_MAX)(self._encode)
        self._translation = lru_cache(_KEPT_MAX)(self._translate)

    @cached_property
    def untagged(self) -> bytes:
        """The result of `of` for a value without tags."""
        return self._encoded(_NO_CLASSES)

    def of(self, encoded: bytes) -> bytes:
        """Return the encoded types of a value, or no bytes if they have no names that a reader could change.

        Of the subclasses, they describe only those that the value has, so that equal values have equal bytes
        in all processes.
        """
        if ENCODED_TAG not in encoded:
            return self.untagged
        return self._encoded(self._subclasses_in(encoded))

    def has_written(self, encoded: bytes, written: bytes) -> bool:
        """Whether the types that were stored with a value are those of this annotation."""
        if written == self.of(encoded):
            return bool(written)
        subclasses = self._subclasses_in(encoded)
        return bool(written) and written == self._encoded(subclasses, insides=False)  # compat-data: 0.5

    def _subclasses_in(self, encoded: bytes) -> frozenset[type]:
        return frozenset(tree.cls for _, tree in tags_in(self._tree, encoded) if tree)

    def translation(self, encoded: bytes | Raw, written: bytes) -> Translation:
        """Return the translation of a stored value, given the types that were stored with it."""
        if not self._tree.records or ENCODED_TAG not in bytes(encoded):
            return self._translation(_NO_CLASSES, written)
        # A subclass may have been loaded since the previous call.
        return self._translation(frozenset(each.cls for each in with_subclasses(self._tree)), written)

    def _encode(self, subclasses: frozenset[type], *, insides: bool = True) -> bytes:
        types = Schema(self._annotation, subclasses=subclasses, insides=insides).types
        has_names = any(each.names or (subclasses and each.hidden) for each in types)
        return msgspec.msgpack.encode(types) if has_names else b""

    def _translate(self, subclasses: frozenset[type], written: bytes) -> Translation:
        types = Schema(self._annotation, subclasses=subclasses).types
        return Translation(types, _decode_types(written) if written else [])
