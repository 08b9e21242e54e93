"""`SenderChecks`: keeps a leader from running a call that it and the caller's member read differently."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from oarlock.errors import WrongVersion
from oarlock.library.versions.code_identity import Code
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.evolution.compatibility import Problem, mismatches
from oarlock.machine.evolution.nodes import ClassSchema, Types
from oarlock.machine.values.calls import Call
from oarlock.machine.values.results import split_result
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

    def learn(
        self, schemas: Mapping[NodeId, ClassSchema], reports: Mapping[NodeId, CodeReport], differing: set[str]
    ) -> None:
        """Take what the members have announced, and the commands whose parameters differ on some."""
        self._schemas, self._reports, self._differing = schemas, reports, differing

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
        for name, meant in zip(ours[0].names, theirs[0].names[: len(call.arguments)], strict=False):
            # With the same code around it, a parameter with another name has only been renamed.
            if name != meant and self._has_other_body(member, call.name):
                raise WrongVersion(
                    f"{call.name} was edited, and would take the argument {meant!r} as {name!r}. Complete "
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

    def misreading(self, member: NodeId, name: str, result: bytes) -> str:
        """Return why a member's caller could not use the result of this leader, or "". Thread-safe."""
        own = self._machine.schema
        theirs, ours = self._schemas.get(member, own).results.get(name), own.results.get(name)
        if theirs is ours or not (theirs and ours) or theirs == ours:
            return ""
        # A renamed field is dropped under one name, and would have its default under the other.
        lacks_field = not _fields_in(theirs) <= _fields_in(ours)
        for each in mismatches(split_result(result)[0], theirs, ours):
            if each.problem is not Problem.DROPPED or lacks_field:
                return (
                    f"this call of {name} was undone, because the caller's member cannot read the result of "
                    f"the leader's code: {each.text}. Complete the deployment, or roll it back"
                )
        return ""


def _fields_in(types: Types) -> set[tuple[str, str]]:
    return {(node.label, name) for node in types if node.kind in ("record", "array") for name in node.names}
