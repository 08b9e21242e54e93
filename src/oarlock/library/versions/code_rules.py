"""The verdicts about members that run different code, as pure functions.

They say which calls need a check before they are proposed, and whose state a halted member may take.
A member whose own code is at fault drops its state, and the `Obstacle` decides which peers it may ask.
`oarlock.library.versions.peer_code` collects what the members announce, and
`oarlock.library.member.safeguards` fetches the state.
"""

import enum
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from oarlock.errors import IncompatibleCode
from oarlock.machine.commands import standing_for
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.compatibility import Problem, mismatches
from oarlock.machine.evolution.nodes import ClassSchema, is_listed
from oarlock.machine.evolution.other_versions import numbers_differently
from oarlock.machine.evolution.unreadable import why_uncallable, why_unreadable
from oarlock.machine.ports import UnreadableSnapshot
from oarlock.machine.values.calls import Call
from oarlock.machine.values.unused_defaults import call_without_defaults
from oarlock.machine.versions import NewerVersion
from oarlock.raft.types import Configuration, NodeId
from oarlock.runtime.divergence import agreed_value

Schemas = Mapping[NodeId, ClassSchema]
"""The known classes of the members. Those with this member's class share its `ClassSchema` object."""


def is_quorum(configuration: Configuration, members: Iterable[NodeId]) -> bool:
    return bool(configuration.voters and agreed_value(configuration, dict.fromkeys(members, True)))


# ---- Calls and snapshots


def differing_commands(own: ClassSchema, schemas: Schemas) -> set[str]:
    """Return the commands and queries that some member lacks, or declares with other parameters."""
    others = [schema for schema in schemas.values() if schema is not own]
    return {
        name
        for name, types in own.parameters.items()
        if any(schema.parameters.get(name) != types for schema in others)
    }


def call_for_all(call: Call, own: ClassSchema, others: Iterable[ClassSchema]) -> Call:
    """Return a call without the defaults that some member would reject, or else the call itself."""
    for schema in others:
        if (theirs := schema.parameters.get(call.name)) is not None:
            call = standing_for(call, call_without_defaults(call, theirs, own.parameters[call.name]))
    return call


def objection(call: Call, own: ClassSchema, other: ClassSchema, version: int) -> str:
    """Return why another class could not apply a call of this member's at the cluster's version, or ""."""
    if (theirs := other.parameters.get(call.name)) is None:
        return f"it has no command {call.name!r}"
    retired, defaults = (
        [name for name, since in other.retired.items() if since <= version],
        call.defaults or {},
    )
    for each in mismatches(encode_value(call.arguments), theirs, own.parameters[call.name]):
        if each.problem is not Problem.DROPPED or not (
            is_listed(retired, each.label, each.field) or checksum(each.value) in defaults.get(each.field, ())
        ):
            return each.text
    return ""


def refused_methods(own: ClassSchema, executing: ClassSchema) -> dict[str, str]:
    """Return the methods that a member cannot serve while it forwards them to another class, with the causes.

    A method whose result is only readable if it is empty or `None` counts. One that only fails for some
    arguments does not.
    """
    causes = {}
    for name, ours in own.parameters.items():
        if (theirs := executing.parameters.get(name)) is None:
            causes[name] = "it has no such method"
        else:
            causes[name] = why_uncallable(theirs, ours) or why_unreadable(
                own.results[name], executing.results[name], unless_empty=True
            )
    return {name: cause for name, cause in causes.items() if cause}


def differs_by_host(configuration: Configuration, codes: Mapping[NodeId, int]) -> bool:
    """Whether more than a deployment distinguishes the members' `Code.whole`, so that it may never agree."""
    return len({*codes.values()}) > 2 and agreed_value(configuration, codes) is None


def commands_to_probe(own: ClassSchema, edited: Schemas) -> dict[str, list[NodeId]]:
    """Return the members to ask about each command whose validators may reject a call that this one accepts.

    Args:
        edited: The members whose source files differ. A schema does not show what a validator accepts.
    """
    members: dict[str, list[NodeId]] = {}
    for member, schema in edited.items():
        for name in dict.fromkeys([*own.validated, *schema.validated]):
            members.setdefault(name, []).append(member)
    return members


def provisional_names(configuration: Configuration, own: ClassSchema, schemas: Schemas) -> list[str]:
    """Return the parts, fields and enum members of this member's state that a quorum does not know."""
    known = {member: {*each.names} for member, each in schemas.items() if each is not own and each.state}
    return [
        name[-1]
        for name in own.names
        if is_quorum(configuration, (member for member in known if name not in known[member]))
    ]


def renumbered_members(own: ClassSchema, schemas: Schemas) -> set[NodeId]:
    """Return the members that encode equal results or states differently, as with a renumbered enum."""
    return {
        member
        for member, schema in schemas.items()
        if schema is not own
        and (numbers_differently(own.results, schema.results) or numbers_differently(own.state, schema.state))
    }


# ---- Taking a peer's state


class Obstacle(enum.Enum):
    """What has halted a member whose code is at fault, and can be skipped by taking a peer's state."""

    ENTRY = enum.auto()
    """Its code cannot apply a log entry."""
    REPLAY = enum.auto()
    """Its new code does not reproduce what its previous code has acknowledged."""
    SNAPSHOT = enum.auto()
    """Its code cannot read a snapshot, like a canary that was rolled back."""


class ReplayDiffers(IncompatibleCode):
    """Replaying a command had, or may have had, a different effect than its original execution.

    Attributes:
        difference: A description of the command and its index, without the advice in the error message.
        index: The index of that command; 0 if only the state differs.
    """

    def __init__(self, difference: str, advice: str = "", index: int = 0) -> None:
        self.difference, self.index = difference, index
        super().__init__(f"{difference}. {advice}" if advice else difference)


class MemberCode(NamedTuple):
    """What is known about the code of one member."""

    schema: ClassSchema
    checksum: int
    """Its `Code.whole`."""


def obstacle_of(halted: BaseException | None, *, can_snapshot: bool) -> Obstacle | None:
    """Classify the error that has halted a member. None: it is not halted, or no peer's state would help."""
    if isinstance(halted, UnreadableSnapshot):
        return Obstacle.SNAPSHOT
    if not can_snapshot or not isinstance(halted, IncompatibleCode):
        return None
    if isinstance(halted, NewerVersion):
        return None  # Every later snapshot has the newer version, too.
    return Obstacle.REPLAY if isinstance(halted, ReplayDiffers) else Obstacle.ENTRY


def state_sources(
    configuration: Configuration, obstacle: Obstacle, own: MemberCode, running: Mapping[NodeId, MemberCode]
) -> list[NodeId]:
    """Return the members whose state a halted member may take, the best first.

    Args:
        running: The other members that are connected, and not halted.
    """
    if obstacle is Obstacle.SNAPSHOT:
        # The unreadable snapshot may hold what only its writer knew, so only a majority may overrule it.
        same_schema = [member for member, code in running.items() if code.schema is own.schema]
        return same_schema if is_quorum(configuration, same_schema) else []
    same_code = [member for member, code in running.items() if code.checksum == own.checksum]
    if obstacle is Obstacle.ENTRY and not is_quorum(configuration, running):
        # The entry may come from a peer's new code, whose snapshot could stop this member for good.
        return same_code
    names = {*own.schema.names}
    readable = [
        member
        for member, code in running.items()
        if member not in same_code and code.schema.state and names.issuperset(code.schema.names)
    ]
    # Members with other code come first, because that code has acknowledged the entries in question.
    return readable + same_code
