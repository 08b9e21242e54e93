"""`Items`: checks and copies what a command stores in a battery.

A refusal is a part of what the command does. So an entry from before feature level 3 is not judged by the
gate, but by the checks of its own release, whenever it is applied.
"""

from functools import cached_property
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError
from oarlock.machine.encoding.copying import deep_copy
from oarlock.machine.encoding.pydantic_models import encode_value, from_fields
from oarlock.machine.encoding.round_trip import comparison_for, may_lose_zones, with_zones
from oarlock.machine.encoding.warnings import has_warned, warn_once
from oarlock.machine.values.calls import MethodSignature, argument_error, is_too_deep
from oarlock.machine.values.gate import ENCODE_ERRORS, Boundary, Gate, Mismatched, Rejected, Unnamed, reason

_DEPTH_MAX = 50
_ITEMS = "_items"


class Items:
    """The arguments of one method of a battery, when the state machine's own code calls it."""

    def __init__(self, spec: MethodSignature) -> None:
        self._spec = spec
        self._gates = [Gate(each, Boundary.ITEM, spec.qualname) for each in spec.annotations]

    def copies(self, values: tuple[Any, ...]) -> list[Any]:
        """Return the values as a snapshot would restore them. Raises `UsageError`."""
        copies: list[Any] = []
        try:
            copies.extend(map(_copy, self._gates, values))
        except Rejected as error:
            raise self._refusal(len(copies), str(error), isinstance(error, Mismatched)) from None
        return copies

    def copies_of_0_3(self, values: tuple[Any, ...]) -> list[Any]:
        """Like `copies`, with the checks of Oarlock 0.3 and earlier."""
        try:
            encoded = [encode_value(value) for value in values]
        except ENCODE_ERRORS as error:
            raise UsageError(f"{self._spec.qualname}: {reason(error)}") from None
        copies: list[Any] = []
        try:
            for (decode, _), each in zip(self._checks_of_0_3, encoded, strict=False):
                copies.append(decode(each))
        except (msgspec.DecodeError, ValueError) as error:
            raise self._refusal(len(copies), reason(error), True) from None
        for place, (value, (decode, compare)) in enumerate(zip(values, self._checks_of_0_3, strict=False)):
            if compare is not None and (lost := compare(value, copies[place])):
                if may_lose_zones(encoded[place]) and (
                    exact := with_zones(value, encoded[place], decode, compare)
                ):
                    copies[place] = decode(exact)
                    lost = compare(value, copies[place])
                if lost:
                    raise self._refusal(place, lost, False)
            self._warn_of_tags(place, value)
        return copies

    @cached_property
    def _checks_of_0_3(self) -> list[tuple[Any, Any]]:
        """The decoder and the comparison of each parameter."""
        checks = []
        decode: Any
        for annotation, gate in zip(self._spec.annotations, self._gates, strict=True):
            try:
                decode = msgpack_decoder(annotation, from_fields).decode
            except TypeError:  # No earlier release has run this class.
                decode = gate.codec.decode_untagged
            checks.append((decode, comparison_for(annotation, as_0_3=True)))
        return checks

    def _warn_of_tags(self, place: int, value: Any) -> None:
        gate = self._gates[place]
        if has_warned(self) or not gate.needs_check(value):
            return
        try:
            is_lost = gate.codec.has_tags(gate.codec.encode(value))
        except ENCODE_ERRORS:
            is_lost = True
        if is_lost:
            warn_once(
                self,
                f"{self._spec.qualname} may store a {type(value).__name__} without its subclass or some of "
                "its fields when it replays an entry of Oarlock 0.3. New commands store all of it",
            )

    def _refusal(self, place: int, why: str, is_mismatch: bool) -> UsageError:
        return argument_error(self._spec.qualname, self._spec.names[place], why, is_mismatch=is_mismatch)


def _copy(gate: Gate, value: Any) -> Any:
    if gate.may_be_deep(value) and _is_deep(gate, value):
        return gate.copy_plainly(value)
    try:
        return gate.copy(value)
    except Unnamed:
        # That depends on what this process has imported, so the command must not. The snapshot reports it.
        return deep_copy(value)
    except MemoryError, RecursionError:
        raise
    except Exception:
        # A validator may read the clock, so its verdict must not decide what a command does in a replay.
        if not gate.is_up_to_validators(value):
            raise
        return deep_copy(value)


def _is_deep(gate: Gate, value: Any) -> bool:
    """Whether the gate might overflow the stack, which it would do on some members only."""
    try:
        return is_too_deep(msgspec.Raw(encode_value(gate.codec.tagged(value, tags=False))), _DEPTH_MAX)
    except TypeError, ValueError, OverflowError:  # The gate says what cannot be stored.
        return False


def items_of(spec: MethodSignature) -> Items:
    """Return the cached `Items` of a method."""
    if (items := vars(spec).get(_ITEMS)) is None:
        items = vars(spec)[_ITEMS] = Items(spec)
    return items
