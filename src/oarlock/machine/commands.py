"""`CommandTable`: finds the method for a log entry, and decides which calls may enter the log.

A call is validated twice: before it is appended to the log, and when it is applied. If a call fails
validation before it is appended, the caller gets an exception. Once a call is in the log, other members may
have executed it, so a member that cannot execute it must stop.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping
from types import MethodType
from typing import Any, NamedTuple

import msgspec

from oarlock.errors import DECODE_ERRORS, UsageError, WrongVersion
from oarlock.machine.built_in.extensions import BEGIN_EPOCH, ENABLE, LOCKS, Extensions, NotEnabled
from oarlock.machine.built_in.sessions import MANAGEMENT, checksum_of
from oarlock.machine.declare import StateMachine, commands_of, level_of, queries_of, upgrades_of
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.implied_queries import is_implied
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.evolution.other_versions import OtherVersions
from oarlock.machine.levels import RELEASES
from oarlock.machine.parts import OriginalParts, Parts, annotated_parts
from oarlock.machine.timers import Timer, has_timers, timers_of
from oarlock.machine.values.calls import (
    DEPTH_MAX,
    Call,
    MethodSignature,
    are_too_deep,
    decode_call,
    encode_decoded,
    is_too_deep,
    spec_of,
)
from oarlock.machine.values.ignored_types import check_method
from oarlock.machine.values.unused_defaults import parameters_of, without_last_defaults
from oarlock.machine.versions import BUILT_IN, check_version, declared_by


class BoundCommand(NamedTuple):
    """A command of the root state machine or of a nested state machine."""

    name: str
    """The command's current name, such as `stock.set`.

    To save memory, all recorded executions of the command (`Fingerprints`) share this string object.
    """
    method: Callable[..., Any]
    spec: MethodSignature


class CommandTable:
    """The commands and upgrade methods of a state machine, including its nested state machines.

    Args:
        on_epoch: See `Extensions`.

    Attributes:
        by_name: The commands, under their current and former names.
        machines: The state machine, its parts and the built-in ones, by the prefix of their commands.
        extensions: The built-in lock and TTL state, whose commands are also in the table.
        upgrades: The state migration methods, each with its target version.
        timers: The commands that are declared with `at`.
        refused: Why this member accepts no new calls of a command, by each of the command's names.
        original_parts: Notices a part that a method has replaced; None if there are no parts.

    Raises:
        UsageError: The declarations contradict each other, or a parameter cannot be stored.
    """

    def __init__(
        self,
        machine: StateMachine,
        parts: Mapping[str, StateMachine],
        label: str,
        on_epoch: Callable[[], None] | None = None,
    ) -> None:
        self.label = label
        self.declared = declared_by(type(machine))
        self.by_name: dict[str, BoundCommand] = {}
        self.queries: dict[str, MethodSignature] = {}
        self.upgrades: list[tuple[int, Callable[[], Any]]] = []
        self.timers: list[Timer] = []
        self.machines: dict[str, StateMachine] = {}
        self.original_parts = OriginalParts(machine) if parts else None
        self.other_versions = OtherVersions()
        self.refused: dict[str, str] = {}
        self._unusable: dict[str, str] = {}
        self._implied: set[str] = set()
        self._levels: dict[str, int] = {}
        """The feature levels that commands need, by their names."""
        # compat-data: 0.5, in which these were no parts, so that their upgrades did not run
        helpers = () if isinstance(machine, Parts) else annotated_parts(machine).values()
        self._nested = [f"{path}." for path, part in parts.items() if any(part is each for each in helpers)]
        """The prefixes of the parts that count as parts of parts."""
        for path, part in parts.items():
            try:
                self._add(part, f"{path}.")
            except UsageError as error:
                # A timer that is dropped without a word would never fire.
                if ("." not in path and f"{path}." not in self._nested) or has_timers(type(part)):
                    raise
                self._unusable[path] = str(error)  # a program need not call a part of a part
        self._add(machine, "")
        # The methods of a part are left out, because its owner may be their only caller.
        for function in (*commands_of(type(machine)).values(), *queries_of(type(machine))):
            check_method(machine, spec_of(function, machine))
        self.extensions = Extensions(machine, on_epoch)
        self._add(self.extensions, BUILT_IN)
        self._add(self.extensions.locks, LOCKS)

    def _add(self, machine: StateMachine, prefix: str) -> None:
        kind, highest = type(machine), self.declared.version
        check_version(declared_by(kind).version, f"the version of the part {kind.__name__}", highest)
        for function in queries_of(kind):
            self.queries[prefix + function.__name__] = spec_of(function, machine, current=True)
            if is_implied(function):
                self._implied.add(prefix + function.__name__)
        for name, function in commands_of(kind).items():
            target = BoundCommand(
                prefix + name, MethodType(function, machine), spec_of(function, machine, current=True)
            )
            check_version(max(target.spec.since), f"{function.__qualname__}: since", highest)
            if level := level_of(function):
                self._levels[target.name] = level
            for each in (name, *target.spec.former_names):
                if self.by_name.setdefault(prefix + each, target) is not target:
                    raise UsageError(f"{kind.__qualname__}: two commands have or had the name {each!r}")
        self.timers += timers_of(machine, prefix)
        self.machines[prefix] = machine
        # Version switches that are already logged have not run the upgrades of a part of a part.
        for version, function in (
            upgrades_of(kind) if prefix.count(".") < 2 and prefix not in self._nested else ()
        ):
            check_version(version, f"{function.__qualname__}: to", highest)
            self.upgrades.append((version, MethodType(function, machine)))

    def find(self, name: str) -> BoundCommand:
        """Return the command with this name. Raises `UsageError`."""
        found = self.by_name.get(name)
        if found is None:
            why = self._unusable.get(name.rpartition(".")[0])
            raise UsageError(why or f"{self.label} has no command {name!r:.100}")
        return found

    def describe(self) -> ClassSchema:
        """Return the types of the commands and queries, without those of the state."""
        specs = {name: each.spec for name, each in self.by_name.items()}
        specs |= {name: each for name, each in self.queries.items() if name not in self._implied}
        specs = {name: each for name, each in specs.items() if not name.startswith(BUILT_IN)}
        return ClassSchema(
            parameters={name: parameters_of(each) for name, each in specs.items()},
            results={name: each.result_types for name, each in specs.items()},
            retired=self.declared.retired,
            validated=[name for name, each in specs.items() if each.validates and name in self.by_name],
        )

    def check_retired(self, name: str, version: int) -> None:
        """Raise `WrongVersion` if the named command is retired."""
        found = self.by_name.get(name)
        names = (name,) if found is None else (name, found.name)
        if any(self.declared.is_retired(each, version) for each in names):
            raise WrongVersion(
                f"{self.label}.{names[-1]} is retired, and the cluster is at version {version}",
                is_outdated=True,
            )

    def admit(self, data: bytes, version: int) -> bytes:
        """Validate an encoded call against the cluster's version, and return the bytes for the log entry.

        Raises:
            UsageError: There is no such command, or the arguments do not match.
            WrongVersion: The command is not available yet, or is retired.
        """
        return self.admit_decoded(decode_command(data), data, version)

    def admit_decoded(self, call: Call, data: bytes, version: int, is_checked: bool = False) -> bytes:
        """Like `admit`, for a call that was already decoded from `data`.

        Args:
            is_checked: Whether the same code as this member's has encoded the call, and so validated it.
        """
        if call.name in MANAGEMENT:
            return data
        if call.name in (ENABLE, BEGIN_EPOCH):
            raise UsageError(f"only a member can propose {call.name}")
        if self.declared.retired:
            self.check_retired(call.name, version)
        name, _, spec = self.by_name.get(call.name) or self.find(call.name)
        if self.original_parts is not None:
            self.original_parts.check(name)
        if spec.since[-1] > version:  # A call that skips a parameter has the defaults of all later ones.
            count = bisect_right(spec.since, version) - 1
            if (shorter := without_last_defaults(call, parameters_of(spec)[0], count)) is not call:
                data = encode_decoded(call := standing_for(call, shorter))
        is_final = is_checked and _is_final(call, spec)
        arguments = None if is_final else self._checked_arguments(name, call, len(data), spec)
        if (level := self._levels.get(name, 0)) > self.extensions.level:
            raise NotEnabled(f"{name} needs the features of Oarlock {RELEASES[level]}, which are not enabled")
        if call.defaults is not None and not is_final:
            self.check_fields(call, spec, version)
        if (needed := spec.since[len(call.arguments)]) > version:
            raise WrongVersion(
                f"this call of {self.label}.{name} needs version {needed}, but the cluster is at version "
                f"{version}",
                needed,
            )
        adopted = call if arguments is None else spec.adopt(call, arguments, self.extensions.level)
        return data if adopted is call else self._encode_adopted(adopted, call, spec)

    def _checked_arguments(self, name: str, call: Call, size: int, spec: MethodSignature) -> list[Any] | None:
        """Validate a call's arguments. Return them, unless they mean the same to every class."""
        # Each level of nesting takes a byte, so a short command needs no closer look.
        is_deep = size > DEPTH_MAX and any(map(is_too_deep, call.arguments))
        if is_deep or (call.details and are_too_deep(call.details)):
            raise UsageError(f"{name}: an argument is nested more than {DEPTH_MAX} levels deep")
        if spec.is_plain_call(call):
            return None
        arguments = spec.arguments_of(call)
        if spec.has_tags(call):
            spec.check_tags(call)
        return arguments

    def _encode_adopted(self, adopted: Call, call: Call, spec: MethodSignature) -> bytes:
        if adopted.tagged:
            spec.check_tags(adopted)
        return encode_decoded(msgspec.structs.replace(adopted, original=call.original or checksum_of(call)))

    def check_fields(self, call: Call, spec: MethodSignature, version: int) -> None:
        """Raise `UsageError` if decoding would drop a field of an argument, or give it another meaning."""
        if call.shape and call.shape != spec.shape:
            own = spec.parameter_types
            if problem := self.other_versions.misreading(call.name, call.shape, call.arguments, own):
                raise UsageError(f"{spec.name}: this code would misread an argument: {problem}")
        defaults = call.defaults or {}
        retired = self.declared.retired_at(version)
        for field, value in spec.unknown_fields(call.arguments, retired):
            if checksum(value) not in defaults.get(field, ()):
                raise UsageError(f"{spec.name}: an argument has the unknown field {field!r:.100}")


def standing_for(call: Call, changed: Call) -> Call:
    """Let a changed call count as the original one, because its retry may reach a member that keeps it."""
    if changed is call or not call.session:
        return changed
    return msgspec.structs.replace(changed, original=call.original or checksum_of(call))


def _is_final(call: Call, spec: MethodSignature) -> bool:
    """Whether a valid call has this member's types, needs no conversion, and names no subclass."""
    return call.shape == spec.shape and (call.stable or not spec._has_code) and not spec.has_tags(call)


def decode_command(data: bytes) -> Call:
    """Decode a command from a caller. Raises `UsageError`."""
    try:
        return decode_call(data)
    except DECODE_ERRORS as error:
        raise UsageError(f"not an encoded command: {error}") from None
