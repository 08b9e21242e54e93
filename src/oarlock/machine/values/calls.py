"""Encodes command and query calls, and copies their results.

A command is stored as a MessagePack array of its name and arguments. The arguments are validated against the
method's annotations on submission, and again before execution. The caller gets a copy of the result, so
mutating the result cannot affect the member's state.
"""

from __future__ import annotations

import inspect
import operator
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Any

import msgspec
from msgspec.structs import replace

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, UsageError
from oarlock.machine.declare import kind_of, options_of
from oarlock.machine.fingerprints import shape_bits
from oarlock.machine.values.bounded_encoding import encode_within
from oarlock.machine.values.compatibility import Node, Problem, checksum, mismatches
from oarlock.machine.values.details import Details, completed, details_of, with_details
from oarlock.machine.values.flat_results import atoms_in, flat_test_for
from oarlock.machine.values.generics import GenericMachine, hints_of
from oarlock.machine.values.pydantic_models import encode_value, from_fields
from oarlock.machine.values.round_trip import comparison_for, may_lose_zones, with_zones
from oarlock.machine.values.schema import Defaults, Schema
from oarlock.machine.values.unordered_checksum import unordered

DEPTH_MAX = 200
"""Maximum nesting depth of an argument, so that copying or comparing it cannot overflow the stack."""
_NO_CONTAINERS = bytes(byte for byte in range(256) if not (0x80 <= byte <= 0x9F or 0xDC <= byte <= 0xDF))
"""All byte values that cannot be the first byte of a MessagePack array or map."""
_WITH_DETAILS = b"\xc1"
"""A byte that MessagePack never uses. It precedes a result that has details."""
_decode_detailed = msgpack_decoder(tuple[msgspec.Raw, Details]).decode
_SPECS = "__oarlock_specs__"
_ENCODE_ERRORS = (TypeError, ValueError, OverflowError, RecursionError, msgspec.EncodeError)
"""All exceptions that msgspec raises for values that MessagePack cannot represent."""
_EXACT = frozenset({type(None), bool, int, float, str, bytes})
"""Types that need no round-trip check: MessagePack either rejects a value or preserves it exactly."""


class UnreadableResult(UsageError):
    """A call has run, but its result, `encoded`, does not match the caller's annotation."""

    def __init__(self, message: str, encoded: bytes = b"") -> None:
        self.encoded = encoded
        super().__init__(message)


class MethodSignature:
    """The signature of one command or query: encodes, decodes and checks its arguments and results.

    Args:
        function: The method that is marked as a command or query.
        machine: The state machine. The type arguments of a generic state machine are substituted into the
            annotations: in ``Dict[str, int]()``, values are integers.

    Attributes:
        former_names: The command's previous names.
        since: The lowest state machine version that allows a call, indexed by the call's argument count.
        result_shape: A hash of the result's type, which is included in the checksum of each result.
        converts_result: Whether a result must be normalized before it is checksummed (see `comparable`).
        defaults: The default values of the fields in the arguments.
        validates: See `Schema.validates`, for the arguments.
        parameter_types, result_types: See `oarlock.machine.values.compatibility`.
        shape: A checksum of `parameter_types`; never 0.
        is_built_in: Whether the method is one of a battery that is not subclassed.
    """

    def __init__(self, function: Callable[..., Any], machine: object = None) -> None:
        self.name = function.__name__
        self._qualname = function.__qualname__
        since, self.former_names = options_of(function)
        self._logged_name = (*self.former_names, self.name)[0]
        self.signature = inspect.signature(function)
        hints = hints_of(function, machine)
        parameters = list(self.signature.parameters.values())[1:]
        for parameter in parameters:
            if parameter.kind not in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
                raise UsageError(
                    f"{function.__qualname__}: parameter {parameter.name} must be positional, not "
                    "keyword-only, * or **"
                )
        self._names = [parameter.name for parameter in parameters]
        result = hints.get("return", Any)
        self.immutable_results = atoms_in(result)
        self._is_flat = flat_test_for(result)
        try:
            self.decoders = [
                msgpack_decoder(hints.get(name, Any), from_fields).decode for name in self._names
            ]
            self._result = msgpack_decoder(result, from_fields)
        except TypeError as error:
            raise UsageError(
                f"{function.__qualname__}: a type in its annotations cannot be stored: {error}"
            ) from None
        self.since = self._versions(since)
        schema = Schema(result)
        self._optional = schema.optional
        self.result_shape, self.converts_result = shape_bits(schema.shape), schema.converts
        self.result_types, self._result_has_details = schema.types, schema.has_details
        self._schema = given = Schema(tuple[*(hints.get(name, Any) for name in self._names)])  # type: ignore[misc]
        self.defaults, self.classes, self.validates = given.defaults, given.classes, given.validates
        needed = [each.name for each in parameters if each.default is each.empty]
        head = Node(
            "array",
            given.types[0].inner[: len(parameters)],
            self._names,
            required=needed,
            closed=True,
            label=self._logged_name,
        )
        self.parameter_types = given.types = [head, *given.types[1:]]
        self.shape = checksum(given.types) or 1
        self._is_nameless = not (schema.has_details or any(each.names for each in given.types[1:]))
        self._has_fresh = any(each.fresh for each in given.types)
        self.is_built_in = type(machine).__module__.startswith(
            ("oarlock.batteries.", "oarlock.library.named.")
        )
        objects = isinstance(machine, GenericMachine)
        comparisons = [comparison_for(hints.get(name, Any), objects=objects) for name in self._names]
        self._comparisons = [(place, compare) for place, compare in enumerate(comparisons) if compare]
        self._compare_result = comparison_for(result)
        self._counts = tuple(range(len(needed), len(parameters) + 1))
        """The argument counts that the method accepts."""
        self._exact = [atoms_in(hints.get(name, Any)) & _EXACT for name in self._names]
        """For each parameter, the types whose values always validate and round-trip unchanged."""

    def _versions(self, since: int | Mapping[str, int]) -> list[int]:
        if not isinstance(since, Mapping):
            return [since] * (len(self._names) + 1)
        for name in since:
            if name not in self._names:
                raise UsageError(
                    f"{self._qualname}: since names {name!r}, which is not one of its parameters"
                )
        return list(accumulate((since.get(name, 1) for name in self._names), max, initial=1))

    def encode(self, prefix: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Encode a call without a session. Raises `UsageError` for invalid or too deeply nested arguments."""
        name = prefix + self._logged_name
        if (
            not (kwargs or self._result_has_details)
            and len(args) == len(self._exact)
            and all(map(operator.contains, self._exact, map(type, args)))
        ):
            try:
                return encode_value((name, args))
            except _ENCODE_ERRORS:
                pass  # `pack` raises a better error
        try:
            raw, received = self.pack(args := self._positional(args, kwargs), {})
        except RecursionError:
            raw = None
        if raw is None or any(map(is_too_deep, raw)):
            raise UsageError(f"{self._qualname}: an argument is nested more than {DEPTH_MAX} levels deep")
        if self._is_nameless and not self._schema.has_details:
            return encode_value((name, raw))
        if received != list(args):
            if self._has_fresh:  # a dict in place of an object may lack such a field
                with suppress(UsageError):
                    raw, received = self.pack(tuple(received), {})
            # It may also have extra keys. Every member ignores them.
            if next(self.unknown_fields(raw), None) is not None:
                return encode_value((name, raw))
        details = [*map(details_of, args, received)] if self._schema.has_details else []
        if any(details) and are_too_deep(details):
            raise UsageError(f"{self._qualname}: an argument is nested more than {DEPTH_MAX} levels deep")
        if not any(details) and self._is_nameless:
            return encode_value((name, raw))
        return encode_decoded(
            Call(
                name, raw, defaults=self.defaults, shape=self.shape, details=details if any(details) else None
            )
        )

    def unknown_fields(self, raw: Sequence[msgspec.Raw]) -> Iterator[tuple[str, Any]]:
        """Yield the name and value of each argument field that decoding would drop."""
        return self._schema.unknown_fields(encode_value(raw))

    def omitted_field(self, raw: Sequence[msgspec.Raw]) -> str:
        """Describe a field with a default that an object in the arguments lacks, or return ""."""
        terse = [each.__name__ for each in self.classes if _omits_defaults(each)]
        strict = [
            replace(node, required=[name for name, sums in zip(node.names, node.values, strict=True) if sums])
            if place and node.kind in ("record", "array") and node.label not in terse
            else node
            for place, node in enumerate(self.parameter_types)
        ]
        found = (each for each in mismatches(encode_value(raw), strict) if each.problem is Problem.REJECTED)
        return next((f"{each.label}.{each.field}" for each in found if each.field), "")

    def arguments_of(self, call: Call) -> list[Any]:
        """Decode the arguments of a call, with their details. Raises `UsageError`."""
        arguments = self.check(call.arguments)
        try:
            for place, details in zip(range(len(arguments)), call.details or (), strict=False):
                arguments[place] = with_details(arguments[place], details, trusted=False)
            return arguments
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise UsageError(f"{self._qualname}: {error}") from None

    def adopt(self, call: Call, arguments: list[Any]) -> Call:
        """Return the call of a client with another class, in a form that means the same to all members.

        Defaults that differ each time are computed here, once.
        """
        defaults = call.defaults
        if self._has_fresh:
            with suppress(UsageError):
                own = decode_call(self.encode("", tuple(arguments), {}))
                return replace(call, arguments=own.arguments, details=own.details, defaults=own.defaults)
        if defaults is None or self.defaults.keys() <= defaults.keys():
            return call
        return replace(call, defaults=self.defaults | defaults)

    def _positional(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]:
        if not kwargs and len(args) in self._counts:
            return args
        try:
            bound = self.signature.bind(None, *args, **kwargs)
        except TypeError as error:
            raise UsageError(f"{self._qualname}: {error}") from None
        if bound.kwargs:
            bound.apply_defaults()  # arguments are stored by position, so there must be no gaps
        return bound.args[1:]

    def copy_arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[Any]:
        """Return the arguments that a query receives. Raises `UsageError`."""
        _, received = self.pack(args, kwargs)
        return (
            completed(received, list(self._positional(args, kwargs)))
            if self._schema.has_details
            else received
        )

    def pack(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[list[msgspec.Raw], list[Any]]:
        """Encode arguments. Return the encoded arguments, and the values that the method will receive.

        Raises:
            UsageError: The method does not accept the arguments, or an argument would not round-trip.
        """
        if kwargs or len(args) not in self._counts:
            args = self._positional(args, kwargs)
        try:
            raw = [msgspec.Raw(encode_value(value)) for value in args]
        except _ENCODE_ERRORS as error:
            raise UsageError(f"{self._qualname}: {_reason(error)}") from None
        received = self.check(raw)
        for place, compare in self._comparisons:
            if place >= len(raw) or not (lost := compare(args[place], received[place])):
                continue
            encoded, decode = bytes(raw[place]), self.decoders[place]
            if may_lose_zones(encoded) and (exact := with_zones(args[place], encoded, decode, compare)):
                raw[place], received[place] = msgspec.Raw(exact), decode(exact)
                lost = compare(args[place], received[place])
            if lost:
                raise UsageError(f"{self._qualname}: argument {self._names[place]}: {lost}")
        return raw, received

    def check(self, raw: list[msgspec.Raw]) -> list[Any]:
        """Decode the arguments of a stored command.

        Raises `UsageError` if the arguments do not match the method.
        """
        if len(raw) not in self._counts:
            raise UsageError(
                f"{self.name} takes {self._counts[0]} to {self._counts[-1]} arguments, "
                f"but {len(raw)} were given"
            )
        arguments: list[Any] = []
        try:
            arguments.extend(map(operator.call, self.decoders, raw))
        except (msgspec.DecodeError, ValueError) as error:  # ValueError: invalid UTF-8
            name = self._names[len(arguments)]
            raise UsageError(f"{self._qualname}: argument {name} does not match: {_reason(error)}") from None
        return arguments

    def copy_result(self, result: Any) -> Any:
        """Copy a result for the caller. Raises `UsageError` if the result does not match its annotation."""
        if type(result) in self.immutable_results:
            return result
        if self._is_flat is not None and self._is_flat(result):
            return result.copy()
        copy = self.decode_result(self.encode_exactly(result))
        return completed(copy, result) if self._result_has_details else copy

    def encode_for(self, call: Call, result: Any, encoded: bytes = b"") -> bytes:
        """Encode a result with its details, if the caller's release can read them. Raises `UsageError`.

        Args:
            encoded: The result of `encode_exactly`, if it is known.
        """
        encoded = encoded or self.encode_exactly(result)
        if self._result_has_details and call.shape:
            with suppress(UsageError):  # the caller reports it
                if details := details_of(result, self.decode_result(encoded)):
                    return _WITH_DETAILS + encode_value((msgspec.Raw(encoded), details))
        return encoded

    def encode_exactly(self, result: Any) -> bytes:
        """Encode a result for its caller, with its time zones. Raises `UsageError`."""
        encoded = self.encode_result(result)
        return self.exact_result(result, encoded) or encoded

    def comparable(self, result: Any) -> Any:
        """Normalize a result for checksumming: a restored member may have 0.0 where others have 0."""
        try:
            received = self.decode_result(self.encode_result(result))
            return unordered(self.encode_result(received), self._optional) if self._optional else received
        except MemoryError:
            raise
        except Exception:  # the caller's own decoding reports it
            return result

    def exact_result(self, result: Any, encoded: bytes) -> bytes:
        """Re-encode a result with its time zones preserved; return b"" if `encoded` already has them."""
        if self._compare_result is None or not may_lose_zones(encoded):
            return b""
        try:
            if not self._compare_result(result, self._result.decode(encoded)):
                return b""
        except MemoryError:
            raise
        except Exception:  # `decode_result` will report it
            return b""
        return with_zones(result, encoded, self._result.decode, self._compare_result)

    def encode_result(self, result: Any) -> bytes:
        """Encode a result. Raises `UsageError` if the result is not serializable."""
        try:
            return encode_value(result)
        except MemoryError:
            raise  # a local failure, not an invalid result
        except Exception as error:  # model code can raise anything
            raise self._wrong_result(error) from None

    def encode_result_within(self, result: Any, limit: int) -> bytes | None:
        """Like `encode_result`, but stop and return None once the encoding exceeds a limit in bytes."""
        try:
            return encode_within(result, limit)
        except MemoryError:
            raise
        except Exception as error:
            raise self._wrong_result(error) from None

    def decode_result(self, encoded: bytes) -> Any:
        """Decode a result. Raises `UsageError` if the result does not match its annotation."""
        try:
            return self._decode_result(encoded)
        except MemoryError:
            raise
        except Exception as error:
            if was_interrupted(self._decode_result, encoded):
                raise
            if encoded[:1] == _WITH_DETAILS:
                with suppress(Exception):
                    encoded = split_result(encoded)[0]
            raise UnreadableResult(str(self._wrong_result(error)), encoded) from None

    def _decode_result(self, encoded: bytes) -> Any:
        if encoded[:1] != _WITH_DETAILS:
            return self._result.decode(encoded)
        encoded, details = split_result(encoded)
        return with_details(self._result.decode(encoded), details)

    def _wrong_result(self, error: Exception) -> UsageError:
        return UsageError(f"{self._qualname} ran, but its result cannot be returned: {_reason(error)}")


def _omits_defaults(cls: type) -> bool:
    return issubclass(cls, msgspec.Struct) and cls.__struct_config__.omit_defaults


def split_result(encoded: bytes) -> tuple[bytes, Details | None]:
    """Return a result's plain encoding and its details."""
    if encoded[:1] != _WITH_DETAILS:
        return encoded, None
    plain, details = _decode_detailed(encoded[1:])
    return bytes(plain), details


def are_too_deep(details: list[Details | None] | None) -> bool:
    """Like `is_too_deep`, for the details of a call."""
    try:
        return bool(details) and is_too_deep(msgspec.Raw(encode_value(details)))
    except RecursionError:
        return True


def is_too_deep(raw: msgspec.Raw) -> bool:
    """Whether an encoded value has more than `DEPTH_MAX` levels of containers."""
    if len(raw) <= DEPTH_MAX or len(bytes(raw).translate(None, _NO_CONTAINERS)) <= DEPTH_MAX:
        return False
    try:
        level = [msgspec.msgpack.decode(raw)]
    except RecursionError:
        return True
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        return False
    for _ in range(DEPTH_MAX + 1):
        containers = [each for each in level if type(each) in (list, dict)]
        if not containers:
            return False
        level = [item for each in containers for item in (each.values() if type(each) is dict else each)]
    return True


def was_interrupted(decode: Callable[[bytes], object], encoded: bytes) -> bool:
    """Return whether a failed decoding succeeds now, so that its exception came from a signal handler."""
    try:
        decode(encoded)
    except Exception:
        return False
    return True


def _reason(error: Exception) -> str:
    """Return a msgspec error message, reworded in terms of Python types."""
    if isinstance(error, OverflowError):
        return f"{error}: pass larger numbers as strings"
    return str(error).replace("`ext`", "`datetime`")  # the only type that is encoded as an extension


def spec_of(function: Callable[..., Any], machine: object = None) -> MethodSignature:
    """Return a method's cached `MethodSignature`.

    For a generic state machine, the signature depends on the type arguments.
    """
    kind = getattr(machine, "__orig_class__", type(machine)) if isinstance(machine, GenericMachine) else None
    specs: dict[object, MethodSignature] = function.__dict__.setdefault(_SPECS, {})
    if kind not in specs:
        specs[kind] = MethodSignature(function, machine)
    return specs[kind]


def spec_of_command(function: Callable[..., Any], machine: object) -> MethodSignature:
    """Like `spec_of`. Raises `UsageError` if the function is not a command."""
    _check_kind(function, "command")
    return spec_of(function, machine)


class Call(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A command call as stored in the log: name, arguments and client session."""

    name: str
    arguments: list[msgspec.Raw] = []
    session: int = 0
    """The session ID, or 0 for none. Without a session, a command sent twice is executed twice."""
    serial: int = 0
    """The command's serial number in its session, starting at 1."""
    lowest: int = 0
    """The lowest serial number for which the client had no response when it sent this command."""
    defaults: Defaults | None = None
    """The caller's default values for the argument fields, if known.

    A member may drop an unknown field only if the field has its default value. Oarlock 0.1 ignores
    `defaults`.
    """
    shape: int = 0
    """The caller's `MethodSignature.shape`, unless the call is plain data. 0.2 ignores all from here."""
    details: list[Details | None] | None = None
    """The details of each argument, which count from feature level 2."""
    original: int = 0
    """If a member has completed the arguments: the checksum of the client's, by which a retry is known."""


decode_call = msgspec.msgpack.Decoder(Call).decode


def encode_decoded(call: Call) -> bytes:
    """Encode a `Call` for the log."""
    fields = msgspec.structs.astuple(call)
    return encode_value(
        fields if call.shape or call.details or call.original else fields[: 5 if call.defaults is None else 6]
    )


def encode_call(
    function: Callable[..., Any],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    machine: object = None,
    *,
    prefix: str = "",
    session: int = 0,
    serial: int = 0,
    lowest: int = 0,
) -> bytes:
    """Encode a command call for the log.

    Args:
        machine: The state machine; required if it is a `GenericMachine`.
        prefix: The prefix of the command name: the name of the nested state machine and a dot, or "" for the
            root state machine.
        session, serial, lowest: See `Call` and `oarlock.machine.built_in.sessions`.

    Raises:
        UsageError: The function is not a command, or the arguments do not match its annotations.
    """
    call = spec_of_command(function, machine).encode(prefix, args, kwargs)
    return encode_in_session(call, session, serial, lowest) if session else call


def encode_query(
    machine: object,
    function: Callable[..., Any],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    *,
    prefix: str = "",
) -> bytes:
    """Encode a query call for a remote member. See `encode_call`."""
    _check_kind(function, "query")
    return spec_of(function, machine).encode(prefix, args, kwargs)


def encode_in_session(call: bytes, session: int, serial: int, lowest: int) -> bytes:
    """Add a session ID and serial numbers to a call that was encoded without a session. See `Call`."""
    return encode_decoded(
        msgspec.structs.replace(decode_call(call), session=session, serial=serial, lowest=lowest)
    )


def prepare_query(
    machine: object, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Callable[[], Any]:
    """Check a query and its arguments, and return a function that runs it on the local state.

    The returned function propagates the query's exceptions, and raises `UsageError` if the result does not
    match its annotation.

    Raises:
        UsageError: The function is not a query, or the arguments do not match its annotations.
    """
    _check_kind(function, "query")
    spec = spec_of(function, machine)
    arguments = spec.copy_arguments(args, kwargs)
    return lambda: spec.copy_result(function(machine, *arguments))


def run_query(
    machine: object, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Any:
    """Check a query and run it: see `prepare_query`."""
    return prepare_query(machine, function, args, kwargs)()


def _check_kind(function: Callable[..., Any], kind: str) -> None:
    if kind_of(function) != kind:
        name = getattr(function, "__qualname__", repr(function))
        raise UsageError(f"{name} is not a {kind}: mark it with @oarlock.{kind}")
