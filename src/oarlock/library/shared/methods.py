"""`Methods`: the commands and queries of a state machine, by the names with which workers call them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.machine import StateMachine
from oarlock.machine.calls import Spec, decode_call, spec_of
from oarlock.machine.declare import commands_of, queries_of
from oarlock.machine.parts import parts_of

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode


class Methods:
    """The commands and queries of a state machine and its parts.

    A worker and the member's process have the same ones. So the annotations of a method tell both how to
    encode its result, and the result keeps its exact type.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._found: dict[str, tuple[StateMachine, Callable[..., Any], Spec]] = {}
        parts = {f"{name}.": part for name, part in parts_of(machine).items()}
        for prefix, each in {"": machine, **parts}.items():
            for function in (*commands_of(type(each)).values(), *queries_of(type(each))):
                spec = spec_of(function, each)
                for name in (spec.name, *spec.former_names):
                    self._found[prefix + name] = (each, function, spec)

    def encode_result(self, call: bytes, result: Any) -> bytes:
        """Encode the result of a call. Raises `UsageError` if it does not match the annotation."""
        found = self._found.get(decode_call(call).name)
        if found is None:  # a command that manages sessions
            return _encode(result)
        _, _, spec = found
        encoded = spec.encode_result(result)
        return spec.exact_result(result, encoded) or encoded

    def decode_result(self, call: bytes, encoded: bytes) -> Any:
        """Decode the result of a call. Raises `UsageError` if it does not match the annotation."""
        found = self._found.get(decode_call(call).name)
        return _decode(encoded) if found is None else found[2].decode_result(encoded)

    def prepare_query(self, call: bytes) -> Callable[[], bytes]:
        """Return a function that runs a query on the local state and returns the encoded result.

        Raises:
            UsageError: There is no such query, or the arguments do not match its annotations.
        """
        decoded = decode_call(call)
        found = self._found.get(decoded.name)
        if found is None:
            raise UsageError(
                f"the shared member has no query {decoded.name!r}, because it was started by another version "
                "of the program: end all workers, so that it ends, too, and start them again"
            )
        machine, function, spec = found
        arguments = spec.check(decoded.arguments)
        return lambda: self.encode_result(call, function(machine, *arguments))
