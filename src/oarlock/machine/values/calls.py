"""Encodes command and query calls.

A command is stored as a MessagePack array of its name and arguments. The arguments are validated against the
method's annotations on submission, and again before execution. They are stored in the order of the
parameters, including keyword-only ones, so the place of a `*` is no part of a call or of a schema.
"""

import inspect
import operator
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import accumulate
from types import GenericAlias
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS, UsageError, with_code
from oarlock.machine.declare import kind_of, options_of
from oarlock.machine.direct_calls import Transactional
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.details import Details, with_details
from oarlock.machine.encoding.graph import Comparison
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.reader import tags_in
from oarlock.machine.encoding.type_tree import with_subclasses
from oarlock.machine.encoding.unordered_checksum import Defaults, checksum
from oarlock.machine.encoding.warnings import warn_once
from oarlock.machine.evolution.nodes import Node
from oarlock.machine.evolution.placement import placed
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.evolution.wrapped_defaults import unwrap_defaults
from oarlock.machine.fingerprints import shape_bits
from oarlock.machine.levels import Since
from oarlock.machine.values.gate import ENCODE_ERRORS, Boundary, Gate, Mismatched, Passed, Rejected, reason
from oarlock.machine.values.generics import GenericMachine, hints_of
from oarlock.machine.values.model_calls import ModelCalls
from oarlock.machine.values.results import Results
from oarlock.machine.values.sizes import check_arguments
from oarlock.machine.values.usual_calls import CallForm
from oarlock.slots import Slotted

DEPTH_MAX = 200
"""Maximum nesting depth of an argument, so that copying or comparing it cannot overflow the stack."""
_NO_CONTAINERS = bytes(byte for byte in range(256) if not (0x80 <= byte <= 0x9F or 0xDC <= byte <= 0xDF))
"""All byte values that cannot be the first byte of a MessagePack array or map."""
_WATCHED_CALLS = 16
"""How many calls of a method are searched for shared objects. Plain data is otherwise not compared."""
_is_tagged = operator.attrgetter("is_tagged")
_SPECS = "__oarlock_specs__"


class MethodSignature(metaclass=Slotted):
    """The signature of one command or query: encodes, decodes and checks its arguments.

    Args:
        function: The method that is marked as a command or query.
        machine: The state machine. The type arguments of a generic state machine are substituted into the
            annotations: in ``Dict[str, int]()``, values are integers.

    Attributes:
        former_names: The command's previous names.
        keywords: The names of the keyword-only parameters. If there are any, call the method `by_position`.
        since: The lowest state machine version that allows a call, indexed by the call's argument count.
        result_shape: A hash of the result's type, which is included in the checksum of each result.
        converts_result: Whether a result must be normalized for its checksum: see `Results.comparable`.
        results: Encodes, decodes and copies the results.
        defaults: The default values of the fields in the arguments.
        validates: See `Schema.validates`, for the arguments.
        parameter_types, result_types: See `oarlock.machine.evolution.nodes`.
        shape: A checksum of `parameter_types`; never 0.
        is_built_in: Whether the method is one of a battery that is not subclassed.
    """

    def __init__(self, function: Callable[..., Any], machine: object = None) -> None:
        self.name = function.__name__
        self.qualname = function.__qualname__
        options = options_of(function)
        since, self.former_names = options.since, options.was
        self._logged_name = (*self.former_names, self.name)[0]
        hints = hints_of(function, machine)  # This comes first, because it explains an undefined name.
        self.signature = inspect.signature(function)
        parameters = _parameters_of(self.qualname, self.signature)
        self.names = [parameter.name for parameter in parameters]
        self.keywords = tuple(each.name for each in parameters if each.kind is each.KEYWORD_ONLY)
        self.annotations = [hints.get(name, Any) for name in self.names]
        boundary = Boundary.GENERIC_ARGUMENT if isinstance(machine, GenericMachine) else Boundary.ARGUMENT
        self.is_built_in = type(machine).__module__.startswith(
            ("oarlock.batteries.", "oarlock.library.named.")
        )
        try:
            self._gates = [
                Gate(annotation, boundary, f"{self.qualname}: argument {name}")
                for name, annotation in zip(self.names, self.annotations, strict=True)
            ]
            from_tables = isinstance(machine, Transactional)
            self.results = Results(
                hints.get("return", Any),
                self.qualname,
                from_tables=from_tables,
                is_command=kind_of(function) != "query",
            )
        except TypeError as error:
            raise UsageError(
                f"{function.__qualname__}: a type in its annotations cannot be stored: {error}"
            ) from None
        self._decoders = [each.codec.decode_untagged for each in self._gates]
        self._subclasses = self._loaded_classes()
        self.since = self._versions(since)
        schema = self.results.schema
        self.result_shape, self.converts_result = shape_bits(schema.shape), schema.converts
        self.converts_result |= self.results.gate.codec.has_renames
        self.result_types, self.immutable_results = schema.types, self.results.immutable
        self._schema = given = Schema(GenericAlias(tuple, tuple(self.annotations)), subclasses=True)
        self.defaults, self.classes, self.validates = given.own_defaults, given.classes, given.validates
        needed = _stored_in_every_call(parameters)
        head = Node(
            "array",
            given.types[0].inner[: len(parameters)],
            self.names,
            required=needed,
            closed=True,
            label=self._logged_name,
        )
        self.parameter_types = given.types = [head, *given.types[1:]]
        self.shape = checksum(given.types) or 1
        self._has_wrapped_defaults = any(each.local.wrapped for each in given.types)
        """Whether a default is a `pydantic.Field`, which msgspec would not unwrap."""
        self._is_nameless = not any(each.names for each in given.types[1:])
        self._watched_calls = 0 if self.is_built_in else _WATCHED_CALLS
        self._has_code = any(each.codec.has_code for each in self._gates)
        self._is_extended = any(each.codec.is_extended for each in self._gates)
        self._is_plain = all(map(_is_plain, self._gates))
        self._has_fresh = any(each.fresh for each in given.types)
        self._plain_tail = (0, 0, 0, None, self.shape) if self.results.may_have_details else ()
        """The rest of a `Call` with plain arguments. Its shape asks for the details of the result."""
        self._described_tail = (0, 0, 0, self.defaults, self.shape, None, 0)
        """The fields from `Call.session` to `Call.original`, for a call that describes its types."""
        self._frames: dict[tuple[str, int], tuple[bytes, bytes]] = {}
        """The bytes before and after exact arguments, by the name of a call and the number of arguments."""
        self._counts = tuple(range(len(needed), len(parameters) + 1))
        """The argument counts that a stored call can have."""
        self._positional_max = len(parameters) - len(self.keywords)
        self._positional_counts = tuple(count for count in self._counts if count <= self._positional_max)
        """The argument counts that the method accepts from a caller who uses no keywords."""
        self._exact = [self._exact_types(gate) for gate in self._gates]
        """For each parameter, the types whose values always validate and round-trip unchanged."""
        self._exact_counts = self._plain_counts()
        self._model_calls: ModelCalls | None = None
        """Only a member creates it, in `usual_forms`."""

    def _exact_types(self, gate: Gate) -> frozenset[object]:
        # Beside a parameter that takes records, a call with a UUID keeps the description of its types.
        return gate.atoms if self._is_nameless and not self._has_code else gate.atoms & ATOMS

    def _plain_counts(self) -> tuple[int, ...]:
        """Return the argument counts with which a call may have only atoms, and needs no description."""
        may_omit = self._is_nameless and not self._has_code
        counts = [count for count in self._positional_counts if may_omit or count == len(self.names)]
        return tuple(count for count in counts if all(self._exact[:count]))

    def _loaded_classes(self) -> set[type]:
        trees = [each.codec.tree for each in (*self._gates, self.results.gate)]
        return {each.cls for tree in trees for each in with_subclasses(tree)}

    @property
    def takes_records(self) -> bool:
        """Whether a parameter's type has classes with fields, without which a call has no tags."""
        return any(each.codec.tree.records for each in self._gates)

    @cached_property
    def _may_be_deep(self) -> bool:
        """Like `Gate.may_be_deep`, for any argument, and with the subclasses that are loaded by now."""
        trees = [
            tree for each in self._gates for tree in (each.codec.tree, *with_subclasses(each.codec.tree))
        ]
        return any(each.has_untyped or each.is_recursive for each in trees)

    @cached_property
    def _may_shrink(self) -> bool:
        """Whether the application's code may have a part in encoding an argument."""
        return not all(each.exactness.covers_type for each in self._gates)

    @property
    def is_outdated(self) -> bool:
        """Whether a subclass has been loaded or replaced since the types were described."""
        return self._subclasses != self._loaded_classes()

    @property
    def has_skipped_validators(self) -> bool:
        return any(each.codec.has_skipped_validators for each in self._gates)

    def _versions(self, since: int | Mapping[str, int]) -> list[int]:
        if not isinstance(since, Mapping):
            return [since] * (len(self.names) + 1)
        for name in since:
            if name not in self.names:
                raise UsageError(
                    f"{self.qualname}: `since` names {name!r}, which is not one of its parameters"
                )
        return list(accumulate((since.get(name, 1) for name in self.names), max, initial=1))

    def encode(self, prefix: str, args: tuple[Any, ...], kwargs: dict[str, Any], bytes_max: int = 0) -> bytes:
        """Encode a call without a session. Raises `UsageError` for invalid or too deeply nested arguments.

        Args:
            bytes_max: Unless it is 0, arguments that are far larger are refused before they are checked.
        """
        name = prefix + self._logged_name
        if (
            not kwargs
            and len(args) in self._exact_counts
            and all(map(operator.contains, self._exact, map(type, args)))
        ):
            try:
                return encode_value((name, args, *self._plain_tail))
            except ENCODE_ERRORS:
                pass  # The gate raises a better error.
        args = self._positional(args, kwargs)
        passed = self._pass(args, bytes_max)
        if self._watched_calls:
            data = b""
        elif self._model_calls is not None and len(args) == len(self.names):
            data = self._model_calls.encode(name, passed)
        else:
            data = self._encode_exact(name, passed)
        return data or self._encode_passed(name, args, passed)

    def _encode_exact(self, name: str, passed: list[Passed]) -> bytes:
        """Do the same as `_encode_passed` for exact arguments without code or details, or return b""."""
        if self._has_code:
            return b""
        head, tail = self._frames.get((name, len(passed))) or self._add_frame(name, len(passed))
        parts = [head]
        for each in passed:
            if each.details is not None or not (each.is_exact or type(each.received) in ATOMS):
                return b""
            parts.append(each.encoded)
        parts.append(tail)
        return b"".join(parts)

    def _add_frame(self, name: str, count: int) -> tuple[bytes, bytes]:
        further = self._plain_tail if self._is_nameless else self._described_tail
        example, tail = encode_value((name, [None] * count, *further)), encode_value(further)[1:]
        frame = self._frames[name, count] = example[: len(example) - len(tail) - count], tail
        return frame

    def _encode_passed(self, name: str, args: tuple[Any, ...], passed: list[Passed]) -> bytes:
        raw, details = [msgspec.Raw(each.encoded) for each in passed], [each.details for each in passed]
        is_long = sum(map(len, raw)) > DEPTH_MAX  # Each level of nesting takes a byte.
        if (is_long and any(map(_is_too_deep, passed))) or (any(details) and are_too_deep(details)):
            raise self._too_deep()
        if self._watched_calls:
            self._warn_of_sharing(args, passed)
        tagged = any(map(_is_tagged, passed))
        if self._is_nameless and not (tagged or any(details) or self._has_code):
            return encode_value((name, raw, *self._plain_tail))
        defaults = self._schema.defaults if tagged else self.defaults
        return encode_decoded(
            Call(
                name,
                raw,
                defaults=None if self._has_extra_keys(passed, raw) else defaults,
                shape=self.shape,
                details=details if any(details) else None,
                tagged=tagged,
                stable=self._has_code and not any(each.is_built for each in passed),
            )
        )

    def _warn_of_sharing(self, args: tuple[Any, ...], passed: list[Passed]) -> None:
        self._watched_calls = max(self._watched_calls - 1, 0)
        if [each.is_exact for each in passed if type(each.received) not in ATOMS] == [True]:
            return  # No object occurs twice in an exact value, and comparing a large one takes seconds.
        found = Comparison().differences(list(args), [each.received for each in passed])
        if any(each.is_sharing for each in found):
            warn_once(self, f"{self.qualname}: an object that occurs twice in the arguments becomes two")

    def _has_extra_keys(self, passed: list[Passed], raw: list[msgspec.Raw]) -> bool:
        """Whether a dictionary in the place of an object has keys that every member is to ignore."""
        return any(each.is_built for each in passed) and next(self.unknown_fields(raw), None) is not None

    def _pass(self, args: tuple[Any, ...], bytes_max: int = 0) -> list[Passed]:
        """Send arguments through their gates. Raises `UsageError`. See `encode` for `bytes_max`."""
        passed: list[Passed] = []
        try:
            for value in args:
                gate = self._gates[len(passed)]
                is_short_atom = type(value) in gate.atoms and operator.length_hint(value) <= bytes_max
                if bytes_max and not is_short_atom:
                    # Measuring a small model would take a fifth as long as passing it.
                    if not self._may_be_deep and (small := gate.pass_exact(value, bytes_max=bytes_max)):
                        passed.append(small)
                        continue
                    check_arguments(self.qualname, args, bytes_max, self._may_be_deep, self._may_shrink)
                    bytes_max = 0  # That check has measured all arguments.
                passed.append(gate.pass_(value))
        except Rejected as error:
            name, is_mismatch = self.names[len(passed)], isinstance(error, Mismatched)
            raise argument_error(self.qualname, name, str(error), is_mismatch=is_mismatch) from None
        except RecursionError:
            raise self._too_deep() from None
        return passed

    def _too_deep(self) -> UsageError:
        return UsageError(f"{self.qualname}: an argument is nested more than {DEPTH_MAX} levels deep")

    def unknown_fields(
        self, raw: Sequence[msgspec.Raw], retired: Collection[str] = ()
    ) -> Iterator[tuple[str, Any]]:
        """Yield the name and value of each argument field that decoding would drop, unless it is retired."""
        return self._schema.unknown_fields(encode_value(raw), retired)

    def arguments_of(self, call: Call) -> list[Any]:
        """Decode and validate the arguments of a call from outside. Raises `UsageError`."""
        if (arguments := self._plain_arguments(call)) is not None:
            return arguments
        arguments = self._decoded(call, _validated if call.tagged else _validated_untagged)
        return arguments if call.details is None else self._with_details(arguments, call)

    def logged_arguments(self, call: Call, level: int) -> list[Any]:
        """Decode the arguments of a log entry, as the releases of a feature level do. Raises `UsageError`."""
        if (arguments := self._plain_arguments(call)) is not None:
            return arguments
        has_tags = call.tagged and level >= Since.TAGS
        is_validated = call.stable and level >= Since.VALIDATES_ONCE

        def decode(gate: Gate, raw: msgspec.Raw) -> Any:
            first = gate.codec.decode if has_tags else gate.codec.decode_untagged
            # Without its validators, a value is only right if they would not have changed it. Before
            # feature level 3, a battery would then reject it, and the command would have another effect.
            return gate.codec.load(raw, first) if is_validated else first(raw)

        arguments = self._decoded(call, decode)
        if self._has_wrapped_defaults and call.shape != self.shape:  # The entry may be older than a field.
            unwrap_defaults(arguments)
        if call.details is None or level < Since.DETAILS:  # compat-data: 0.2
            return arguments
        return self._with_details(arguments, call, as_0_3=level < Since.EXACT_DETAILS)  # compat-data: 0.3

    def is_plain_call(self, call: Call) -> bool:
        """Whether a call is valid and has no records, so that it means the same to every member's class."""
        return self._is_nameless and call.defaults is None and self._plain_arguments(call) is not None

    def usual_forms(self) -> Iterator[CallForm]:
        """Yield the forms of this method's usual calls, as `encode` produces them."""
        if self._is_extended or self._has_wrapped_defaults:
            return
        if (
            self._has_code
            and self._model_calls is None
            and all(each.exactness.covers_type for each in self._gates)
        ):
            self._model_calls = ModelCalls(self.annotations, self.defaults, self.shape)
        for count in self._counts:
            annotations = [each.codec.tree.annotation for each in self._gates[:count]]
            yield CallForm(annotations, self._plain_tail)
            if self.results.gate.codec.tree.annotation is Any:  # compat-data: 0.10, which logs no shape here
                yield CallForm(annotations, ())
            if self._has_code or not self._is_nameless:
                yield CallForm(annotations, self._described_tail)
            if self._has_code:
                tagged, stable = False, True
                models = self._model_calls if count == len(self.names) else None
                yield CallForm(annotations, (*self._described_tail, tagged, stable), models)

    def _plain_arguments(self, call: Call) -> list[Any] | None:
        """Decode a call that needs only msgspec. Return None for any other call, or an invalid one."""
        if (
            not self._is_plain
            or call.tagged
            or call.details is not None
            or len(call.arguments) not in self._counts
        ):
            return None
        try:
            return [*map(operator.call, self._decoders, call.arguments)]
        except msgspec.DecodeError, ValueError:  # `_decoded` describes the error.
            return None

    def _decoded(self, call: Call, decode: Callable[[Gate, msgspec.Raw], Any]) -> list[Any]:
        if len(raw := call.arguments) not in self._counts:
            raise UsageError(
                f"{self.name} takes {self._counts[0]} to {self._counts[-1]} arguments, "
                f"but {len(raw)} were given"
            )
        arguments: list[Any] = []
        try:
            arguments.extend(map(decode, self._gates, raw))
        except (msgspec.DecodeError, ValueError) as error:  # ValueError: invalid UTF-8
            name = self.names[len(arguments)]
            raise argument_error(self.qualname, name, reason(error), is_mismatch=True) from None
        return arguments

    def _with_details(self, arguments: list[Any], call: Call, *, as_0_3: bool = False) -> list[Any]:
        try:
            for place, each in zip(range(len(arguments)), call.details or (), strict=False):
                if each is None:
                    continue
                details = each if as_0_3 else self._placed(each, arguments[place], call, place)
                arguments[place] = with_details(arguments[place], details, trusted=False, as_0_3=as_0_3)
            return arguments
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise UsageError(f"{self.qualname}: {error}") from None

    def _placed(self, details: Details, argument: Any, call: Call, place: int) -> Details | None:
        has_our_types = call.shape == self.shape and not call.tagged
        is_exact = has_our_types and self._gates[place].exactness.covers_type
        return placed(details, argument, call.arguments[place], is_exact=is_exact)

    def has_tags(self, call: Call) -> bool:
        """Whether members would follow tags in a call. In a union of records, they always do."""
        pairs = zip(self._gates, call.arguments, strict=False)
        return call.tagged or (self._is_extended and any(gate.codec.has_tags(raw) for gate, raw in pairs))

    def check_tags(self, call: Call) -> None:
        """Raise `UsageError` if a call names a subclass that a replay of the log might not find."""
        for gate, raw in zip(self._gates, call.arguments, strict=False):
            for name, tree in tags_in(gate.codec.tree, raw):
                if tree is None or tree.cls not in self._subclasses:
                    raise UsageError(
                        f"{self.qualname}: the member did not know the class {name!r:.100} when it was "
                        "created: import it before that, on all members"
                    )

    def adopt(self, call: Call, arguments: list[Any], level: int) -> Call:
        """Return a call in a form that means the same to all members, which usually is the call itself.

        It may come from a client with another class, or have input that validators have to convert. Defaults
        that differ each time are computed here, once.
        """
        needs_converting = self._has_code and not call.stable and level >= Since.VALIDATES_ONCE
        if call.shape == self.shape and not needs_converting:
            return call
        defaults = call.defaults
        if self._has_fresh or needs_converting:
            with suppress(UsageError):
                own = decode_call(self.encode("", *self.split(arguments)))
                call = replace(call, arguments=own.arguments, details=own.details, defaults=own.defaults)
                return replace(call, tagged=own.tagged, stable=own.stable)
        if defaults is None or self.defaults.keys() <= defaults.keys():
            return call
        return replace(call, defaults=self.defaults | defaults)

    def _positional(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]:
        """Return a caller's arguments as they are stored. Raises `UsageError`."""
        if not kwargs and len(args) in self._positional_counts:
            return args
        try:
            bound = self.signature.bind(None, *args, **kwargs)
        except TypeError as error:
            raise UsageError(f"{self.qualname}: {error}") from None
        given = bound.arguments
        if not all(map(given.__contains__, self.names[: len(given) - 1])):
            return self._with_defaults(given)
        return tuple(given.values())[1:]

    def _with_defaults(self, given: dict[str, Any]) -> tuple[Any, ...]:
        """Fill the gaps between arguments, which are stored by position. Raises `UsageError`."""
        arguments: list[Any] = []
        for name, gate in zip(self.names, self._gates, strict=True):
            value = given.get(name, self.signature.parameters[name].default)
            try:
                if name not in given and type(value) not in gate.atoms:
                    gate.pass_(value)
            except Rejected:
                later = [each for each in self.names[len(arguments) :] if each in given]
                if not later:  # The method supplies this default itself.
                    break
                raise UsageError(
                    f"{self.qualname}: a call that passes {later[0]} also stores the default of {name}, but "
                    f"{value!r:.100} cannot be stored under its annotation: pass {name} too, or give it a "
                    "default that its annotation allows, such as None with `| None`"
                ) from None
            arguments.append(value)
        return tuple(arguments)

    def accepts(self, count: int) -> bool:
        """Whether a call may have arguments for only so many of the first parameters."""
        return count in self._counts

    def split(self, arguments: Sequence[Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Turn arguments in the order of the parameters into the positional and keyword ones of a call."""
        if len(arguments) > len(self.names):  # Whoever gets the call reports this.
            return tuple(arguments), {}
        first = self._positional_max
        return tuple(arguments[:first]), dict(zip(self.keywords, arguments[first:], strict=False))

    def by_position(self, method: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function that calls a bound method, and also takes its `keywords` by position."""

        def call(*arguments: Any) -> Any:
            args, kwargs = self.split(arguments)
            return method(*args, **kwargs)

        return call

    def query_arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Callable[[], list[Any]]:
        """Return a function that returns the arguments for each run of a query. Raises `UsageError`."""
        args = self._positional(args, kwargs)
        if len(args) == len(self._exact) and all(map(_is_small_atom, self._exact, args)):
            return partial(list, args)
        passed = self._pass(args)
        # By the time of a second run, the caller may have changed its own objects, too.
        return fresh_arguments([each.received for each in passed], partial(self._decode_passed, passed))

    def _decode_passed(self, passed: list[Passed]) -> list[Any]:
        raw, details = [msgspec.Raw(each.encoded) for each in passed], [each.details for each in passed]
        tagged = any(map(_is_tagged, passed))
        return self.arguments_of(
            Call(self.name, raw, shape=self.shape, details=details if any(details) else None, tagged=tagged)
        )


def _parameters_of(method: str, signature: inspect.Signature) -> list[inspect.Parameter]:
    """Return the parameters after `self`. Raises `UsageError` if one takes any number of arguments."""
    parameters = list(signature.parameters.values())[1:]
    for parameter in parameters:
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            raise UsageError(
                f"{method}: parameter {parameter.name} cannot have * or **: name each parameter, or take a "
                "list or a dict"
            )
    return parameters


def _stored_in_every_call(parameters: list[inspect.Parameter]) -> list[str]:
    """Return the names up to the last parameter without a default, which a `*` lets follow those with one."""
    required = (count for count, each in enumerate(parameters, 1) if each.default is each.empty)
    return [each.name for each in parameters[: max(required, default=0)]]


def fresh_arguments(first: list[Any], decode: Callable[[], list[Any]]) -> Callable[[], list[Any]]:
    """Return a function that returns `first` once, and then the arguments as they are decoded anew.

    A query may change its arguments, and runs again if it is slow or watched, or if its result is long.
    """
    unused = [first]
    return lambda: unused.pop() if unused else decode()


def _is_small_atom(exact: frozenset[object], value: Any) -> bool:
    """Whether a value has a type of `MethodSignature._exact`, and MessagePack is certain to represent it."""
    cls = type(value)
    return cls in exact and (value.isascii() if cls is str else cls is not int or abs(value) < 1 << 63)


def _is_plain(gate: Gate) -> bool:
    """Whether msgspec alone decodes and validates an argument."""
    return not (gate.codec.has_code or gate.codec.is_extended or gate.validate)


def _validated(gate: Gate, raw: msgspec.Raw) -> Any:
    return gate.validated(gate.codec.decode(raw))


def _validated_untagged(gate: Gate, raw: msgspec.Raw) -> Any:
    return gate.validated(gate.codec.decode_untagged(raw))


def _is_too_deep(argument: Passed) -> bool:
    """Like `is_too_deep`. The proof that a value is exact has already limited its depth."""
    return not argument.is_exact and is_too_deep(msgspec.Raw(argument.encoded))


def are_too_deep(details: list[Details | None] | None) -> bool:
    """Like `is_too_deep`, for the details of a call."""
    try:
        return bool(details) and is_too_deep(msgspec.Raw(encode_value(details)))
    except RecursionError:
        return True


def is_too_deep(raw: msgspec.Raw, depth: int = DEPTH_MAX) -> bool:
    """Whether an encoded value has more than a number of levels of containers."""
    if len(raw) <= depth or len(bytes(raw).translate(None, _NO_CONTAINERS)) <= depth:
        return False
    try:
        level = [msgspec.msgpack.decode(raw)]
    except RecursionError:
        return True
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        return False
    for _ in range(depth + 1):
        containers = [each for each in level if type(each) in (list, dict)]
        if not containers:
            return False
        level = [item for each in containers for item in (each.values() if type(each) is dict else each)]
    return True


def spec_of(
    function: Callable[..., Any], machine: object = None, *, current: bool = False
) -> MethodSignature:
    """Return a method's cached `MethodSignature`.

    For a generic state machine, the signature depends on the type arguments.

    Args:
        current: Whether the signature has to describe all subclasses that are loaded now.
    """
    # `isinstance` would ask the object for its class, which is slow if a client has hidden its state.
    cls = type(machine)
    kind = getattr(machine, "__orig_class__", cls) if issubclass(cls, GenericMachine) else None
    if issubclass(cls, Transactional):  # A mixin may share the method with a class of objects.
        kind = Transactional
    specs: dict[object, MethodSignature] = function.__dict__.setdefault(_SPECS, {})
    if kind not in specs or (current and specs[kind].is_outdated):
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

    A member may drop an unknown field only if the field has its default value.
    """
    shape: int = 0
    """The caller's `MethodSignature.shape`, unless all types are plain."""
    details: list[Details | None] | None = None
    """The details of each argument, which count from feature level 2."""
    original: int = 0
    """If a member has completed the arguments: the checksum of the client's, by which a retry is known."""
    tagged: bool = False
    """Whether the arguments have tags, which count from feature level 3."""
    stable: bool = False
    """Whether the sender has seen that validators do not change the arguments."""
    tenure: int = 0
    """The stamp, while a build is in force: see `oarlock.machine.built_in.tenure`."""


decode_call = msgspec.msgpack.Decoder(Call).decode
_ARRAY_OF_2, _ARRAY_OF_5 = b"\x92", b"\x95"
"""The headers of such arrays in MessagePack."""


def encode_decoded(call: Call) -> bytes:
    """Encode a `Call` for the log."""
    fields = msgspec.structs.astuple(call)
    if call.tenure:
        return encode_value(fields)
    if call.tagged or call.stable:
        return encode_value(fields[:11])
    if call.shape or call.details or call.original:
        return encode_value(fields[:9])
    return encode_value(fields[: 5 if call.defaults is None else 6])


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
    bytes_max: int = 0,
) -> bytes:
    """Encode a query call for a remote member. See `encode_call` and `MethodSignature.encode`."""
    _check_kind(function, "query")
    spec = spec_of(function, machine)
    # The member finds the query by its name, and an override may list the keywords in another order.
    if spec.keywords and kind_of(override := getattr(type(machine), spec.name, None)) == "query":
        spec = spec_of(cast(Callable[..., Any], override), machine)
    return spec.encode(prefix, args, kwargs, bytes_max)


def encode_in_session(call: bytes, session: int, serial: int, lowest: int) -> bytes:
    """Add a session ID and serial numbers to a call that was encoded without a session. See `Call`."""
    if call[:1] == _ARRAY_OF_2:  # Most calls have only a name and arguments, and need not be decoded.
        return _ARRAY_OF_5 + call[1:] + encode_value((session, serial, lowest))[1:]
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
    arguments = spec.query_arguments(args, kwargs)
    if spec.keywords:
        method = spec.by_position(partial(function, machine))
        return lambda: spec.results.copy(method(*arguments()))
    return lambda: spec.results.copy(function(machine, *arguments()))


def run_query(
    machine: object, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Any:
    """Check a query and run it: see `prepare_query`."""
    return prepare_query(machine, function, args, kwargs)()


def _check_kind(function: Callable[..., Any], kind: str) -> None:
    if kind_of(function) != kind:
        name = getattr(function, "__qualname__", repr(function))
        raise UsageError(f"{name} is not a {kind}: mark it with @oarlock.{kind}")


def argument_error(method: str, parameter: str, why: str, *, is_mismatch: bool) -> UsageError:
    """Return the error for an argument that does not match its annotation, or that cannot be sent."""
    if not is_mismatch:
        return UsageError(f"{method}: argument {parameter}: {why}")
    return with_code(UsageError(f"{method}: argument {parameter} does not match: {why}"), "argument_mismatch")
