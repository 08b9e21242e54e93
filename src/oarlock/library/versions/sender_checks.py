"""`SenderChecks`: keeps a leader from running a call that it and the caller's member read differently."""

from collections.abc import Iterable, Mapping

import msgspec

from oarlock.errors import WrongVersion
from oarlock.library.versions.code_identity import Code
from oarlock.library.versions.code_rules import refused_methods
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.evolution.compatibility import Problem, mismatches
from oarlock.machine.evolution.nodes import ClassSchema, Types, Untranslatable
from oarlock.machine.evolution.parameter_names import other_names
from oarlock.machine.evolution.translation import Translation
from oarlock.machine.values.calls import Call
from oarlock.machine.values.results import split_result
from oarlock.machine.values.unused_defaults import result_without_defaults
from oarlock.raft import NodeId


class CodeReport(msgspec.Struct, frozen=True, tag="code"):
    """The out-of-band message in which a member announces its class."""

    checksum: int
    """Identifies the sender's schema."""
    knows: int
    """The checksum of the receiver's schema, as far as the sender knows."""
    code: int
    """The sender's `Code.whole`."""
    python: str
    halted: bool
    schema: ClassSchema | None = None
    """The sender's schema, which is only sent to a member that does not know it."""
    sources: int = 0
    """The sender's `Code.sources`."""
    details: Code | None = None
    """The sender's code without its parameters, which is only sent to a member with other sources."""
    stands_by: bool = False
    """Whether the sender is only halted because another build is in force."""
    bodies: dict[str, int] | msgspec.UnsetType = msgspec.UNSET
    """The sender's `Survey.bodies`, if it has a database, and the receiver has another schema."""
    version: int = 0
    """The version of the sender's class, or 0 if it does not tell."""


class SenderChecks:
    """Compares this member's class with those that the others have announced.

    Attributes:
        bodies: See `Survey.bodies`.
    """

    def __init__(self, machine: MachineAdapter, code: Code, bodies: dict[str, int]) -> None:
        self._machine, self._code, self.bodies = machine, code, bodies
        self._schemas: Mapping[NodeId, ClassSchema] = {}
        self._reports: Mapping[NodeId, CodeReport] = {}
        self._differing: set[str] = set()
        self._refused: dict[NodeId, list[str]] = {}

    def learn(
        self, schemas: Mapping[NodeId, ClassSchema], reports: Mapping[NodeId, CodeReport], differing: set[str]
    ) -> None:
        """Take what the members have announced, and the commands whose parameters differ on some."""
        self._schemas, self._reports, self._differing = schemas, reports, differing
        self._refused = {}

    def refused_by(self, members: Iterable[NodeId]) -> tuple[str, ...]:
        """Return the methods of this member's class that it cannot forward to some of these members."""
        own, known, names = self._machine.schema, self._refused, set[str]()
        for member in members:
            if member not in known:
                theirs = self._schemas.get(member, own)
                known[member] = [*refused_methods(own, theirs)]
                if self._has_other_tables(member):
                    shared = own.parameters.keys() & theirs.parameters.keys()
                    known[member] += (
                        each for each in shared if other_names(theirs.parameters[each], own.parameters[each])
                    )
            names.update(known[member])
        return tuple(sorted(names))

    def _has_other_tables(self, member: NodeId) -> bool:
        """Whether a member is known to have another version of this class on SQLite."""
        report, machine = self._reports.get(member), self._machine
        return bool(machine.executor and report and report.version not in (0, machine.code_version))

    def check_sender(self, member: NodeId, call: Call) -> None:
        """Raise `WrongVersion` if this leader would misread the arguments of a member's call. Thread-safe.

        That member may have checked the call before this one was restarted with other code.
        """
        if call.name not in self._differing:
            return
        own = self._machine.schema
        ours, theirs = own.parameters[call.name], self._schemas.get(member, own).parameters.get(call.name)
        if not theirs:
            return
        for each in mismatches(encode_value(call.arguments), ours, theirs):
            if each.problem is Problem.MISREAD:
                raise WrongVersion(f"{each.text}. Complete the deployment, or roll it back")
        self.check_names(member, call.name, len(call.arguments))

    def check_names(self, member: NodeId, command: str, count: int | None = None) -> None:
        """Raise `WrongVersion` if one of a command's first `count` parameters may have a new meaning."""
        own = self._machine.schema
        ours, theirs = own.parameters.get(command), self._schemas.get(member, own).parameters.get(command)
        if not (ours and theirs):
            return
        for meant, name in other_names(ours, theirs, count):
            # With the same code and the same tables, the parameter has only been renamed.
            if self._has_other_body(member, command):
                raise WrongVersion(
                    f"{command} was edited, and would take the argument {meant!r} as {name!r}. Complete "
                    "the deployment, or roll it back"
                )

    def _has_other_body(self, member: NodeId, name: str) -> bool:
        """Whether a member is known to have different code for a command.

        False if that member runs another version of Python, whose bytecode differs anyway.
        """
        report = self._reports.get(member)
        if report is None or report.bodies is msgspec.UNSET or report.python != self._code.python:
            return False
        return name in report.bodies and name in self.bodies and report.bodies[name] != self.bodies[name]

    def readable(self, member: NodeId, forwarder: NodeId, name: str, result: bytes) -> bytes:
        """Return a result of this leader as its caller can use it, or raise `WrongVersion`. Thread-safe.

        Args:
            member: The member that has proposed the call.
            forwarder: The member that stands by, and has forwarded the call to that one; otherwise 0.
        """
        own = self._machine.schema
        proposer = self._schemas.get(member, own)
        result = readable_result(name, result, proposer, own)
        if forwarder:
            if not self._machine.extensions.tenure.has_one_code:  # With a named build, the caller only warns.
                self.check_names(forwarder, name)
            result = readable_result(name, result, self._schemas.get(forwarder, own), own, proposer)
        return result


def readable_result(
    name: str, result: bytes, reader: ClassSchema, writer: ClassSchema, via: ClassSchema | None = None
) -> bytes:
    """Return a command's result without the defaults that a reader would reject. Raises `WrongVersion`.

    Args:
        via: The class from which the reader translates the result, if it has forwarded the call.
    """
    theirs, ours = reader.results.get(name), writer.results.get(name)
    if theirs is ours or not (theirs and ours) or theirs == ours:
        return result
    result = result_without_defaults(result, theirs, ours)
    if problem := _misreading(split_result(result)[0], theirs, ours, via.results.get(name) if via else None):
        raise WrongVersion(
            f"this call of {name} was undone, because the caller's member cannot read the result of the "
            f"leader's code: {problem}. Complete the deployment, or roll it back"
        )
    return result


def _misreading(encoded: bytes, reader: Types, writer: Types, via: Types | None) -> str:
    try:
        translated = bytes(Translation(reader, via).rewrite(encoded)[0]) if via else encoded
    except Untranslatable as error:
        return str(error)
    # A renamed field is dropped under one name, and would have its default under the other.
    lacks_field = not _fields_in(reader) <= _fields_in(writer)
    for each in mismatches(translated, reader, writer if translated == encoded else None):
        if each.problem is not Problem.DROPPED or lacks_field:
            return each.text
    return ""


def _fields_in(types: Types) -> set[tuple[str, str]]:
    return {(node.label, name) for node in types if node.kind in ("record", "array") for name in node.names}
