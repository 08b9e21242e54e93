"""Finds the calls that a member would refuse while two classes run side by side.

A simulation only meets the calls that happen to fall into its deployment. So this module sends random calls
of each method from each class to the other one, and random results back, through the checks that members use.
"""

import logging
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any, NamedTuple

from msgspec.structs import replace

from oarlock.errors import UsageError, WrongVersion
from oarlock.library.methods import Methods
from oarlock.library.remote.interface import schema_for_callers
from oarlock.library.remote.messages import decode_schema, encode
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.library.versions import code_rules
from oarlock.library.versions.code_identity import Survey, checksums_of, survey_code
from oarlock.library.versions.sender_checks import CodeReport, SenderChecks, readable_result
from oarlock.library.versions.validation import validation_in
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import package_of
from oarlock.machine.declare import commands_of, kind_of, queries_of
from oarlock.machine.encoding.type_tree import tree_of
from oarlock.machine.levels import LEVEL
from oarlock.machine.timers import timer_queries
from oarlock.machine.values.calls import MethodSignature, decode_call, spec_of
from oarlock.machine.values.generics import hints_of
from oarlock.sim.machine_tests.canonical_form import show
from oarlock.sim.machine_tests.operations import Method, Operations, arguments_by_types
from oarlock.sim.machine_tests.quiet import quiet
from oarlock.sim.machine_tests.values import values_of

_DRAWS = 60
"""How many calls and results are tried for each method that has changed."""
_OTHER = 1
"""The ID of the member that has the other class."""
_CAUSE_CHARACTERS_MAX = 300
_OLD, _NEW = "old", "new"
_FOR_RESULTS = (
    "first a class whose annotation accepts both results, as with a default or a union, but that still "
    "returns the old one; then the class that returns the new one"
)
_FOR_CALLS = {
    (_NEW,): "first the new class, while your program makes no such calls yet; then the code that makes them",
    (_OLD,): "first a program that no longer makes such calls, with the old class; then the new class",
    (_NEW, _OLD): (
        "first a class that accepts both forms of the call, as with a default, a union like `int | float` or "
        "a second method, while your program still makes the old calls; then the code that makes the new ones"
    ),
}


class _Refusal(NamedTuple):
    caller: str
    """The class of the member that has the caller."""
    text: str
    is_of_result: bool = False
    includes_old_calls: bool = False
    """Whether the new class also fails with the calls that the program has made so far."""


class _Target(NamedTuple):
    """A method of one class."""

    prefix: str
    machine: Any
    function: Method
    spec: MethodSignature

    @property
    def is_command(self) -> bool:
        return kind_of(self.function) == "command"


def refused_calls(
    old: Callable[[], Any], new: Callable[[], Any], asked: Operations, *, forwards: bool, is_automatic: bool
) -> dict[str, str]:
    """Return a warning for each method of which a deployment could fail a call.

    Args:
        forwards: Whether the members of one class stand by while the other class executes.
        is_automatic: Whether the members have no ``build=``.
    """
    found: dict[str, list[_Refusal]] = {}
    rng = random.Random(0)
    examples: dict[str, list[tuple[Any, ...]]] = {}
    for _ in range(4 * _DRAWS):
        with suppress(Exception):  # The simulation reports a function that fails to draw.
            method, arguments = asked.draw(rng)
            examples.setdefault(method.__name__, []).append(arguments)
    # The checks log advice that is meant for a real caller.
    with (
        quiet(logging.WARNING),
        closing(MachineAdapter(old())) as before,
        closing(MachineAdapter(new())) as after,
    ):
        for adapter in (before, after):
            adapter.backend.open(None, is_new=True)
            adapter.extensions.enable(LEVEL)
        for label, caller, other in ((_NEW, after, before), (_OLD, before, after)):
            way = (
                _Forwarding(label, caller, other, is_automatic)
                if forwards
                else _Sharing(label, caller, other, is_automatic)
            )
            for name, refusal in way.refusals(examples, rng):
                found.setdefault(name, []).append(refusal)
    return {name: _warning(name, refusals) for name, refusals in found.items()}


def _warning(name: str, refusals: list[_Refusal]) -> str:
    lines = [f"Calls of {name} can fail during this deployment."]
    lines += [f"- On a member with the {each.caller} class, {each.text}" for each in refusals]
    callers = tuple(each.caller for each in refusals if not each.is_of_result)
    is_inevitable = any(each.includes_old_calls for each in refusals)
    steps = [_FOR_CALLS[(_NEW, _OLD) if is_inevitable else callers]] if callers else []
    steps += [_FOR_RESULTS] if len(callers) < len(refusals) else []
    return "\n".join([*lines, *(f"Two deployments avoid that: {each}." for each in steps)])


class _Way(ABC):
    """The way of a call from a member with one class to a member with the other."""

    def __init__(self, label: str, caller: MachineAdapter, other: MachineAdapter) -> None:
        self._label, self._caller, self._other = label, caller, other
        self._ours, self._theirs = _targets(caller), _targets(other)
        # An announcement lacks what only the process with the class knows.
        self._announced, self._heard = (
            decode_schema(encode(schema_for_callers(each))) for each in (caller, other)
        )

    def _travels(self, target: _Target) -> bool:
        """Whether the other class gets the calls of a method."""
        return True

    @abstractmethod
    def _send(self, target: _Target, data: bytes) -> None:
        """Raise what the caller would get, if the call is refused."""

    @abstractmethod
    def _receive(self, name: str, target: _Target, result: bytes) -> None:
        """Raise what the caller would get, if it cannot have a result of the other class."""

    def _certain_cause(self, name: str) -> str:
        """Return why every call of a method is refused, or ""."""
        return "" if name in self._theirs else "it has no such method"

    def refusals(
        self, examples: dict[str, list[tuple[Any, ...]]], rng: random.Random
    ) -> Iterator[tuple[str, _Refusal]]:
        timers = {each.name for each in self._caller.commands.timers}
        timers |= {
            prefix + query
            for prefix, machine in self._caller.commands.machines.items()
            for query in timer_queries(type(machine)).values()
        }
        targets = {
            name: each for name, each in self._ours.items() if name not in timers and self._travels(each)
        }
        # The results come first, because a caller that has lost a field may no longer send its class.
        results = {name: self._result_problem(name, each, rng) for name, each in targets.items()}
        for name, target in targets.items():
            shown = target.prefix + target.spec.name
            own = [] if target.prefix else examples.get(target.spec.name, [])
            if results[name]:
                yield shown, _Refusal(self._label, results[name], is_of_result=True)
            if problem := self._call_problem(name, target, own, rng):
                includes_old_calls = self._label == _NEW and self._fails_old_calls(name, target, rng)
                yield shown, _Refusal(self._label, problem, includes_old_calls=includes_old_calls)

    def _fails_old_calls(self, name: str, target: _Target, rng: random.Random) -> bool:
        """Whether this class turns a call of the other into one that the other refuses, as 3 into 3.0."""
        if (other := self._theirs.get(name)) is None:
            return False
        for _, data in _calls(other, [], rng):
            try:
                arguments = tuple(target.spec.arguments_of(decode_call(data)))
                data = target.spec.encode(target.prefix, *target.spec.split(arguments))
            except UsageError:
                continue  # The way in the other direction reports that.
            try:
                self._send(target, data)
            except UsageError, WrongVersion:
                return True
        return False

    def _result_problem(self, name: str, target: _Target, rng: random.Random) -> str:
        if (other := self._theirs.get(name)) is None or other.spec.result_types == target.spec.result_types:
            return ""
        values = []
        with suppress(UsageError):
            draw = values_of(hints_of(other.function, other.machine).get("return", Any))
            values = [draw(rng) for _ in range(_DRAWS)]
        for value in values:
            try:
                result = other.spec.results.encode_for(target.spec.shape, value)
            except UsageError:
                continue
            try:
                self._receive(name, target, result)
            except (UsageError, WrongVersion) as error:
                return f"a result like {show(value)} {_raises(error)}"
        return "" if values else "the result has another type, for which `storm` cannot draw values."

    def _checks_of_leader(self, ours: Survey, theirs: Survey) -> SenderChecks:
        """Return the checks of a leader with the other class, which knows the caller's."""
        checks = SenderChecks(self._other, theirs.code, theirs.bodies)
        report = CodeReport(0, 0, ours.code.whole, ours.code.python, False, bodies=ours.bodies)
        schemas = {_OTHER: self._announced}
        checks.learn(schemas, {_OTHER: report}, code_rules.differing_commands(self._other.schema, schemas))
        return checks

    def _call_problem(
        self, name: str, target: _Target, own: list[tuple[Any, ...]], rng: random.Random
    ) -> str:
        other = self._theirs.get(name)
        is_same = other is not None and other.spec.parameter_types == target.spec.parameter_types
        if is_same and target.spec.is_built_in and not target.spec.takes_records:
            return ""
        is_tried = False
        for arguments, data in _calls(target, own, rng):
            is_tried = True
            try:
                self._send(target, data)
            except (UsageError, WrongVersion) as error:
                return f"{target.spec.name}({', '.join(map(show, arguments))}) {_raises(error)}"
        if cause := self._certain_cause(name):
            return f"each call raises WrongVersion, because of the other class: {cause}."
        if other is not None and _validation(self._other, other.spec) - _validation(
            self._caller, target.spec
        ):
            return "a call raises WrongVersion if the other class's validators or constraints reject it."
        return (
            "" if is_tried or is_same else "the parameters have other types, for which `storm` has no values."
        )


class _Forwarding(_Way):
    """The caller's member stands by, and forwards its commands and queries."""

    def __init__(self, label: str, caller: MachineAdapter, other: MachineAdapter, is_automatic: bool) -> None:
        super().__init__(label, caller, other)
        self._leader = None
        if is_automatic and other.executor is not None:
            self._leader = self._checks_of_leader(survey_code(caller), survey_code(other))
        self._guard = SchemaGuard(0, caller.commands.describe, caller.code_version, is_member=True)
        self._queries = Methods(other)
        self._parameters = replace(self._heard, results={})
        """What `_send` goes by. A result is `_receive`'s business, and has another remedy."""

    def _send(self, target: _Target, data: bytes) -> None:
        data = self._guard.translate_call(data, self._parameters, writes=target.is_command)
        try:
            if target.is_command:
                self._other.commands.admit(data, self._other.code_version)
                if self._leader is not None:
                    self._leader.check_names(_OTHER, decode_call(data).name)
            else:
                self._queries.prepare_query(data)
        except UsageError as error:
            raise WrongVersion(str(error)) from None

    def _receive(self, name: str, target: _Target, result: bytes) -> None:
        data, schema = encode((name, [])), self._other.schema
        if target.is_command:
            self._guard.check_result_type(name, self._heard)
            if self._other.executor is not None:
                result = readable_result(name, result, self._announced, schema, schema)
        target.spec.results.decode(self._guard.translate_result(data, result, self._heard))


class _Sharing(_Way):
    """No member stands by. Each answers its own queries, and any of them may have to execute a command."""

    def __init__(self, label: str, caller: MachineAdapter, other: MachineAdapter, is_automatic: bool) -> None:
        super().__init__(label, caller, other)
        self._version = min(caller.code_version, other.code_version)
        ours, theirs = survey_code(caller), survey_code(other)
        refuses_edits = (
            is_automatic and other.executor is None and not (caller.can_snapshot and other.can_snapshot)
        )
        self._edited = ours.code.edited(theirs.code) if refuses_edits else []
        self._leader = self._checks_of_leader(ours, theirs)

    def _travels(self, target: _Target) -> bool:
        return target.is_command

    def _send(self, target: _Target, data: bytes) -> None:
        own = self._caller.schema
        call = decode_call(self._caller.commands.admit(data, self._version))
        call = code_rules.call_for_all(call, own, [self._heard])
        if objection := code_rules.objection(call, own, self._heard, self._version):
            raise WrongVersion(f"the other class cannot apply it: {objection}")
        try:
            self._other.commands.find(call.name).spec.arguments_of(call)
        except UsageError as error:
            raise WrongVersion(str(error)) from None
        if self._other.executor is not None:
            self._leader.check_sender(_OTHER, call)

    def _result_problem(self, name: str, target: _Target, rng: random.Random) -> str:
        # With objects, each member computes the results for its own callers.
        return "" if self._other.executor is None else super()._result_problem(name, target, rng)

    def _receive(self, name: str, target: _Target, result: bytes) -> None:
        target.spec.results.decode(self._leader.readable(_OTHER, 0, name, result))

    def _certain_cause(self, name: str) -> str:
        if name in self._edited:
            return "its code for the command differs, and there are no snapshots"
        return super()._certain_cause(name)


def _targets(adapter: MachineAdapter) -> dict[str, _Target]:
    """Return the application's methods, by the names that their calls have."""
    found = {}
    for prefix, machine in Methods(adapter).machines.items():
        for function in (*commands_of(type(machine)).values(), *queries_of(type(machine))):
            spec = spec_of(function, machine)
            if (name := prefix + (*spec.former_names, spec.name)[0]) in adapter.schema.parameters:
                found[name] = _Target(prefix, machine, function, spec)
    return found


def _calls(
    target: _Target, own: list[tuple[Any, ...]], rng: random.Random
) -> Iterator[tuple[tuple[Any, ...], bytes]]:
    """Yield the arguments and the encoding of calls that the caller's class accepts, the user's own first."""
    drawn = own[:_DRAWS]
    with suppress(UsageError):
        draw = arguments_by_types(target.function, target.machine)
        drawn.extend(draw(rng) for _ in range(_DRAWS))
    for arguments in drawn:
        try:
            data = target.spec.encode(target.prefix, *target.spec.split(arguments))
        except UsageError:
            continue
        yield arguments, data


def _raises(error: Exception) -> str:
    cause = " ".join(str(error).split()).rstrip(".")
    return f"raises {type(error).__name__}: {cause[:_CAUSE_CHARACTERS_MAX]}."


def _validation(adapter: MachineAdapter, spec: MethodSignature) -> set[object]:
    """Describe what checks a method's arguments beyond their types. Random values may never fail a check."""
    functions, constraints = validation_in(spec.classes)
    functions += [each.__post_init__ for each in spec.classes if hasattr(each, "__post_init__")]
    found: set[object] = {each.partition(".")[2] for each in constraints}  # The class may have another name.
    for annotation in spec.annotations:
        for item in (each for tree in tree_of(annotation).walk() for each in tree.metadata):
            if hasattr(item, "func"):
                functions.append(item.func)
            elif package_of(type(item).__module__) in ("annotated_types", "msgspec", "pydantic"):
                found.add(repr(item))
    return (found - {""}) | checksums_of(adapter, functions)
