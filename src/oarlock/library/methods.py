"""`Methods`: looks up the commands and queries of a state machine by the method name in an encoded call."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import msgspec

from oarlock.decoders import json_decoder
from oarlock.errors import DECODE_ERRORS, UsageError, with_code
from oarlock.library.results import Draft, draft_of, is_small_atom
from oarlock.machine import StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.declare import commands_of, kind_of, queries_of
from oarlock.machine.encoding.codec import Codec
from oarlock.machine.encoding.pydantic_models import encode_value, from_fields
from oarlock.machine.values.calls import (
    Call,
    MethodSignature,
    argument_error,
    decode_call,
    encode_decoded,
    fresh_arguments,
    spec_of,
)
from oarlock.machine.values.generics import hints_of
from oarlock.machine.values.sizes import check_json_arguments
from oarlock.machine.versions import BUILT_IN


class _Method(NamedTuple):
    prefix: str
    machine: StateMachine
    function: Callable[..., Any]
    spec: MethodSignature


class PreparedQuery(NamedTuple):
    """A validated query call."""

    run: Callable[..., Draft]
    """Runs the query on the local state. With `in_slices=False`, it returns no `LongResult`."""
    prefix: str
    name: str
    arguments: Sequence[Any]
    call: bytes
    bytes_max: int | None
    """The limit on the encoded result; None for a caller in the member's own process."""


class Methods:
    """The commands and queries of a state machine, including nested state machines and built-in locks.

    Results are encoded and decoded according to their annotations, so they keep their exact types.

    Attributes:
        machines: The top-level and nested state machines, keyed by the prefix of their method names, such as
            "stock.".
    """

    def __init__(self, adapter: MachineAdapter) -> None:
        self.machines = {name: each for name, each in adapter.commands.machines.items() if name != BUILT_IN}
        self._label = adapter.commands.label
        self._by_name: dict[str, _Method] = {}
        for prefix, each in self.machines.items():
            for function in (*queries_of(type(each)), *commands_of(type(each)).values()):
                spec = spec_of(function, each)
                for name in (spec.name, *spec.former_names):
                    self._by_name[prefix + name] = _Method(prefix, each, function, spec)
        served = adapter.backend.machine
        for function in queries_of(type(served)) if served is not adapter.machine else ():
            with suppress(UsageError):  # a local call reports it
                self._by_name[function.__name__] = _Method("", served, function, spec_of(function))

    def names(self) -> Iterator[tuple[str, str, str]]:
        """Yield each name of the application's methods, with the method's current name and its kind."""
        for name, method in self._by_name.items():
            if not name.startswith(BUILT_IN):
                yield name, method.prefix + method.spec.name, kind_of(method.function) or ""

    def decoder(self, name: str) -> Callable[[bytes], Any]:
        """Return the function that decodes a method's results. It raises `UsageError` for a wrong type."""
        method = self._by_name.get(name)
        return msgspec.msgpack.decode if method is None else method.spec.results.decode

    def query_named(self, name: str) -> tuple[StateMachine, Callable[..., Any]] | None:
        """Return the state machine and the function of a query, if there is one."""
        method = self._by_name.get(name)
        return (method.machine, method.function) if method and kind_of(method.function) == "query" else None

    def prepare_query(self, call: bytes, bytes_max: int | None = None) -> PreparedQuery:
        """Validate an encoded query call. Raises `UsageError` for a wrong name or wrong arguments."""
        try:
            decoded = decode_call(call)
        except DECODE_ERRORS as error:
            raise UsageError(f"not an encoded query: {error}") from None
        method = self._by_name.get(decoded.name)
        if method is None or kind_of(method.function) != "query":  # a command would bypass the log
            why = (
                f"the member's {self._label} has no query {decoded.name!r:.100}: it runs another class, or "
                "an older version of it"
            )
            raise with_code(UsageError(why), "unknown_query")
        arguments = method.spec.arguments_of(decoded)
        for_each_run = fresh_arguments(arguments, partial(method.spec.arguments_of, decoded))
        run = partial(_run_query, method, decoded, for_each_run, bytes_max)
        return PreparedQuery(run, method.prefix, method.spec.name, arguments, call, bytes_max)

    def call_from_json(
        self, name: str, args: Sequence[bytes], kwargs: Mapping[str, bytes], command_bytes_max: int = 0
    ) -> tuple[bool, bytes]:
        """Encode a call with JSON arguments. Return the pair (is a command, encoded call).

        Raises:
            UsageError: There is no such method, or the arguments do not match its annotations. Also
                if those of a command are far beyond `command_bytes_max`, unless that is 0.
        """
        if name not in self._by_name:
            known = ", ".join(sorted(each for each in self._by_name if not each.startswith(BUILT_IN)))
            raise UsageError(f"{self._label} has no command or query {name!r:.100}; it has {known}")
        prefix, machine, function, spec = self._by_name[name]
        if command_bytes_max and kind_of(function) == "command":
            check_json_arguments(name, (*args, *kwargs.values()), command_bytes_max)
        hints = hints_of(function, machine)
        try:
            given = spec.signature.bind(None, *args, **kwargs).arguments
        except TypeError as error:
            raise UsageError(f"{name}: {error}") from None
        values = {}
        for parameter, text in list(given.items())[1:]:
            try:
                values[parameter] = _from_json(text, hints.get(parameter, Any))
            except (TypeError, *DECODE_ERRORS) as error:
                raise argument_error(name, parameter, str(error), is_mismatch=True) from None
        named = {parameter: values.pop(parameter) for parameter in kwargs}
        call = decode_call(spec.encode(prefix, tuple(values.values()), named))
        # Without the class, the caller has no use for the details of a result.
        return kind_of(function) == "command", encode_decoded(msgspec.structs.replace(call, shape=0))


def _run_query(
    method: _Method,
    call: Call,
    arguments: Callable[[], list[Any]],
    bytes_max: int | None,
    in_slices: bool = True,
) -> Draft:
    if method.spec.keywords:
        result = method.spec.by_position(partial(method.function, method.machine))(*arguments())
    else:
        result = method.function(method.machine, *arguments())
    if is_small_atom(result):  # the most common case
        return method.spec.results.encode_for(call.shape, result)
    return draft_of(result, method.spec, call, bytes_max, in_slices)


def _from_json(text: bytes, hint: Any) -> Any:
    """Decode an argument. A word such as 4711 or true is a string where only a string fits."""
    if (codec := Codec(hint)).is_extended:
        return codec.decode(encode_value(msgspec.json.decode(text)))
    decode = json_decoder(hint, from_fields).decode
    try:
        return decode(text)
    except DECODE_ERRORS as error:
        with suppress(*DECODE_ERRORS):
            if isinstance(value := decode(msgspec.json.encode(text.decode())), str):
                if text.strip() != b"null" and not text.lstrip().startswith((b"{", b"[", b'"')):
                    return value
                error = ValueError(f"{error}; to pass it as text, write a JSON string, as in '\"null\"'")
        raise error from None
