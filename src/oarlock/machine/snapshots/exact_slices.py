"""`ExactSlices`: encodes the slices of a state that need no comparison with their decoded copies."""

from collections.abc import Callable
from typing import Any, NamedTuple

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.codec import with_text_dates
from oarlock.machine.encoding.exactness import Exactness, Proof
from oarlock.machine.snapshots.methods import SnapshotMethods
from oarlock.machine.values.gate import ENCODE_ERRORS


class ExactSlice(NamedTuple):
    encoded: bytes
    proof: Proof


class ExactSlices:
    """Encodes small states, each of which holds one slice. Its methods return None if one is not exact.

    Args:
        zones: Whether datetimes are stored as text.
    """

    def __init__(self, methods: SnapshotMethods, zones: bool) -> None:
        self._methods, self._zones = methods, zones
        self._exactness = Exactness(methods.codec.tree)

    def for_snapshot(self, state: Any) -> ExactSlice | None:
        """Encode a state. It is always decoded once, because a snapshot replaces the log."""
        if (proof := self._prove(state)) is None:
            return None
        encoded = self._encode(state, as_text=self._zones, decode=self._methods.codec.decode_untagged)
        return None if encoded is None else ExactSlice(encoded, proof)

    def for_checksums(self, state: Any, *, as_text: bool) -> bytes | None:
        """Return the encoding that a restored state would have."""
        if (proof := self._prove(state)) is None or proof.has_integers_as_floats:
            return None
        if not self._exactness.has_constraints:
            return self._encode(state, as_text=as_text, decode=None)
        codec = self._methods.codec
        # The quicker decoder exists only for a type that msgspec knows, in all attributes of the state.
        decode = codec.decode_untagged if codec.is_extended else self._exactness.decode
        return self._encode(state, as_text=as_text, decode=decode)

    def _prove(self, state: Any) -> Proof | None:
        proof = self._exactness.prove(state)
        return None if proof is None or (proof.has_offsets and not self._zones) else proof

    def _encode(self, state: Any, *, as_text: bool, decode: Callable[[bytes], Any] | None) -> bytes | None:
        try:
            if self._methods.codec.tree.has_code or not as_text:
                # This also checks the first instance of each model, as a capture in one piece does.
                encoded = self._methods.encode_slice(state, tags=False, zones=False)
            if as_text:
                encoded = with_text_dates(state)
            if decode is not None:
                decode(encoded)
        except (*ENCODE_ERRORS, *DECODE_ERRORS):
            return None
        return encoded
