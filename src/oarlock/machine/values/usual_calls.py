"""`UsualCalls`: decodes the usual calls in one step.

In general, a call is decoded as a `Call`, and then each of its arguments separately. A call is *usual* if it
has no session, tags or details, comes from a class with the same types, and msgspec can decode its arguments.
All bytes of such a call are known in advance, except for those of its arguments::

    │ number of fields, name, number of arguments │ arguments │ further fields of the `Call` │
                         head                                                tail

The stamp of a build is the last field of a `Call`, so it is added and removed without decoding the others.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from types import GenericAlias
from typing import Any, NamedTuple

from oarlock.decoders import msgpack_decoder
from oarlock.machine.encoding.pydantic_models import encode_value, from_fields
from oarlock.machine.levels import Since
from oarlock.machine.values.model_calls import TAIL, ModelCalls

type _Known[T] = tuple[T, slice, bytes, Callable[[bytes], tuple[Any, ...]], ModelCalls | None]
"""A form's target, where its arguments are, the bytes after them, and the two ways to decode them."""

_NAME_BYTES_MAX, _ARGUMENTS_MAX = 31, 15
"""Up to these sizes, MessagePack gives a string and an array a header of one byte."""
_HEAD_OFFSET = 0xA0 - 3
"""The header of such a string is its length plus 0xA0, and a head consists of the name and three headers."""
_UNSET = (0, 0, 0, None, 0, None, 0, False, False)
"""The defaults of the fields between `Call.arguments` and `Call.tenure`."""
_STAMPED = b"\x9c"
"""The header of a call with all twelve fields."""


@lru_cache(maxsize=8)
def _endings(stamp: int) -> dict[bytes, bytes]:
    """Return what a stamp adds to a call, by the header of each length that calls are encoded with."""
    counts = 2, 11, 9, 7, 6, 5
    return {bytes([0x90 + count]): encode_value((*_UNSET[count - 2 :], stamp))[1:] for count in counts}


def with_stamp(data: bytes, stamp: int) -> bytes | None:
    """Add a stamp to an encoded call. Return None if it has one, or is encoded in an unusual way."""
    ending = _endings(stamp).get(header := data[:1])
    return ending and data.replace(header, _STAMPED, 1) + ending


class CallForm(NamedTuple):
    """A form of a method's usual calls."""

    annotations: Sequence[Any]
    """The types of the arguments."""
    further: Sequence[Any]
    """The values of the fields after `Call.arguments`."""
    models: ModelCalls | None = None
    """Decodes the calls of this form with their details."""


class UsualCalls[T]:
    """The usual calls of some methods, each with a target that the caller chooses."""

    def __init__(self) -> None:
        self._by_head: dict[bytes, _Known[T]] = {}
        self._stamped: StampedCalls[T] | None = None

    def add(self, name: str, form: CallForm, target: T) -> None:
        """Recognize calls of this form from now on, unless they have a long name or very many arguments."""
        count = len(form.annotations)
        if len(name.encode()) > _NAME_BYTES_MAX or count > _ARGUMENTS_MAX:
            return
        example = encode_value((name, [None] * count, *form.further))
        head = example[: example[1] - _HEAD_OFFSET]
        tail = example[len(head) + count :]
        middle = slice(len(head) - 1, -len(tail) or None)  # It includes the header of the arguments' array.
        arguments: Any = GenericAlias(tuple, tuple(form.annotations))
        self._stamped = None
        self._by_head[head] = (
            target,
            middle,
            tail,
            msgpack_decoder(arguments, from_fields).decode,
            form.models,
        )

    def decode(self, data: bytes, level: int = 0) -> tuple[T, Sequence[Any]] | None:
        """Return the target and the arguments of a valid usual call, or None for any other bytes.

        Args:
            level: The feature level at which the call is applied.
        """
        try:
            found = self._by_head.get(data[: data[1] - _HEAD_OFFSET])
            if found is None:
                return None
            target, middle, tail, decode_arguments, models = found
            if models is not None and level >= Since.EXACT_DETAILS:
                arguments = models.decode(data, middle.start, TAIL) if data.endswith(TAIL) else None
                return None if arguments is None else (target, arguments)
            if tail and not data.endswith(tail):
                return None
            return target, decode_arguments(data[middle])
        except Exception:  # A validator can raise anything. The caller's general decoding reports it.
            return None

    def stamped(self, stamp: int) -> StampedCalls[T]:
        """Return the same calls with a stamp."""
        calls = self._stamped
        if calls is None or calls.stamp != stamp:
            calls = self._stamped = StampedCalls(stamp, self._by_head)
        return calls


class StampedCalls[T]:
    """The usual calls with one stamp. Forms with different numbers of fields then share a head."""

    def __init__(self, stamp: int, forms: dict[bytes, _Known[T]]) -> None:
        self.stamp = stamp
        self._by_head: dict[bytes, list[_Known[T]]] = {}
        for head, (target, middle, tail, decode_arguments, models) in forms.items():
            if (ending := _endings(stamp).get(head[:1])) is not None:
                end = (tail if models is None else TAIL) + ending
                known = target, slice(middle.start, -len(end)), end, decode_arguments, models
                alike = self._by_head.setdefault(_STAMPED + head[1:], [])
                # A method that takes models gets mostly calls of their form.
                alike.insert(0 if models else len(alike), known)

    def decode(self, data: bytes, level: int) -> tuple[T, Sequence[Any]] | None:
        """Like `UsualCalls.decode`, for a call that has to have the stamp."""
        try:
            forms = self._by_head.get(data[: data[1] - _HEAD_OFFSET], ())
            for target, middle, tail, decode_arguments, models in forms:
                if not data.endswith(tail):
                    continue
                if models is None:
                    return target, decode_arguments(data[middle])
                arguments = models.decode(data, middle.start, tail) if level >= Since.EXACT_DETAILS else None
                return None if arguments is None else (target, arguments)
        except Exception:  # See `UsualCalls.decode`.
            return None
        return None
