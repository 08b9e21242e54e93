"""`ModelCalls`: a short way for the calls whose arguments are models without code of their own.

Such a call is seldom one of the `UsualCalls`, because its unset fields make it have details::

    │ head │ arguments │ no session, the defaults, the shape │ details │ not adopted, no tags, stable │
                                       middle                                        tail

Its arguments depend on nothing but these bytes. So the member that has proposed it can apply the copies that
its gates have decoded, instead of validating them again.
"""

from collections.abc import Sequence
from types import GenericAlias
from typing import Any

from msgspec import Raw

from oarlock.decoders import msgpack_decoder
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.details import Details, with_details
from oarlock.machine.encoding.model_types import load_exact
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.unordered_checksum import Defaults
from oarlock.machine.evolution.placement import fits
from oarlock.machine.values.gate import Passed

_KEPT_MAX, _KEPT_BYTES_MAX = 2048, 2048
"""The number of calls whose arguments wait to be applied, and the size of each."""
_MEMORY_MAX, _MEMORY_PER_OBJECT, _MEMORY_PER_BYTE = 32 << 20, 500, 24
"""The memory for those arguments, and how it is estimated. A model can have a hundred times its encoding."""
_LAST_FIELDS = 0, False, True
TAIL = encode_value(_LAST_FIELDS)[1:]
_DETAILS: Any = list[Details | None] | None
_decode_details = msgpack_decoder(_DETAILS).decode


class ModelCalls:
    """The calls of one method that give all its arguments."""

    def __init__(self, annotations: Sequence[Any], defaults: Defaults, shape: int) -> None:
        arguments: Any = GenericAlias(tuple, tuple(annotations))
        self._decode_arguments = msgpack_decoder(arguments, load_exact).decode
        self._described = 0, 0, 0, defaults, shape
        self._middle = encode_value(self._described)[1:]
        self._kept: dict[bytes, tuple[list[Any], int]] = {}
        """The arguments and their memory by call, without the header and the tail, which a stamp changes."""
        self._memory = 0
        self._room = 0
        """How many more calls may be kept. Only `decode` makes room, so a mere client keeps nothing."""

    def encode(self, name: str, passed: list[Passed]) -> bytes:
        """Encode a call, or return b"" unless all its arguments are exact, which also limits their depth."""
        raw, details, received, objects = [], [], [], 0
        for each in passed:
            if not each.is_exact and type(each.received) not in ATOMS:
                return b""
            raw.append(Raw(each.encoded))
            details.append(each.details)
            received.append(each.received)
            objects += each.objects
        data = encode_value((name, raw, *self._described, details if any(details) else None, *_LAST_FIELDS))
        self._keep(data, received, objects * _MEMORY_PER_OBJECT + len(data) * _MEMORY_PER_BYTE)
        return data

    def _keep(self, data: bytes, arguments: list[Any], memory: int) -> None:
        if self._room > 0 and len(data) <= _KEPT_BYTES_MAX:
            # Some calls are never applied, or in another form.
            if len(self._kept) >= _KEPT_MAX or self._memory + memory > _MEMORY_MAX:
                self._kept.clear()
                self._memory = 0
            self._room -= 1
            if self._kept.setdefault(data[1 : -len(TAIL)], kept := (arguments, memory)) is kept:
                self._memory += memory

    def decode(self, data: bytes, start: int, tail: bytes) -> list[Any] | None:
        """Return the arguments that begin at an offset, or None. Raises for what is no valid call.

        Args:
            tail: What the caller has found at the end of the data: `TAIL`, and perhaps a stamp.
        """
        self._room, last = _KEPT_MAX, -len(tail)
        if self._kept and (kept := self._kept.pop(data[1:last], None)) is not None:
            self._memory -= kept[1]
            return kept[0]
        # If the middle is found in a wrong place, the bytes before it or after it do not decode.
        if (end := data.rfind(self._middle, start, last)) < 0:
            return None
        arguments = list(self._decode_arguments(data[start:end]))
        for place, details in enumerate(_decode_details(data[end + len(self._middle) : last]) or ()):
            if details is not None:
                if (details.inner or details.order) and not fits(details, arguments[place]):
                    return None
                arguments[place] = with_details(arguments[place], details, trusted=False)
        return arguments
