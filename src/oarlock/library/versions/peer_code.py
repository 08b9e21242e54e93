"""`PeerCode`: tells members about each other's classes, so that none proposes what others cannot apply."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec

from oarlock.errors import RequestTimeout, WrongVersion
from oarlock.library.connections import why_still_starting
from oarlock.library.versions import code_rules as rules
from oarlock.library.versions.call_probes import CallProbes
from oarlock.library.versions.code_identity import Code
from oarlock.library.versions.peer_table import PeerTable
from oarlock.library.versions.sender_checks import CodeReport, SenderChecks
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.evolution.compatibility import SILENT, mismatches
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.evolution.state_names import with_names_of
from oarlock.machine.values.calls import Call, encode_decoded
from oarlock.raft import NodeId
from oarlock.runtime.divergence import agreed_value
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.peer_messages import send
from oarlock.runtime.startup import Step
from oarlock.unbound import unbound

_ANNOUNCE_TICKS, _CONNECT_TICKS = 10, 2
"""How many ticks of the `PeerTable` a member gets to announce its class, and to connect."""
_EDITED = "its code for that command differs, and without snapshots, all members have to execute it"


class PeerCode:
    """What one member knows about the code of the others. A member that is down counts as it was last seen.

    Args:
        senders: Gets what the members announce.
        on_majority: Called with the `Code.sources` that a majority runs without this member, or 0.
        on_other_code: Called with the code and the name of a member that had other sources at the start.
        refuses_edits: Returns whether edited commands have to be refused, because no build can protect them.
        bystanders: Returns the members that a build keeps from executing, so their code limits no call.

    Attributes:
        known: Whether the classes of a majority are known, and the other members have had time to answer.
        uniform: Whether, in addition, all accept the same calls, so that `check` need not be called.
        unsure: For each command whose validation may differ, the members that `probe` has to ask.
        on_same_numbering: Called with a member that encoded values differently, once it has left or encodes
            them like this member.
        on_edit: Called when a member has restarted with other sources. Until then, `leader_has_same_code` may
            have been wrong about it.
    """

    def __init__(
        self,
        table: PeerTable,
        machine: MachineAdapter,
        code: Code,
        senders: SenderChecks,
        on_majority: Callable[[int], None],
        on_other_code: Callable[[Code, str], None],
        refuses_edits: Callable[[], bool],
        bystanders: Callable[[], Collection[NodeId]],
    ) -> None:
        self._runtime = runtime = table.runtime
        self._machine, self._code = machine, code
        self._column = table.add_column(CodeReport, self._receive, self._describe)
        self._reports = self._column.latest
        self._schemas: dict[NodeId, ClassSchema] = {}
        self._differing: set[str] = set()
        """The commands whose parameters differ on some member."""
        self._edited: dict[NodeId, list[str]] = {}
        """The commands that are refused, by the member whose code for them differs."""
        self._refuses_edits, self._bystanders = refuses_edits, bystanders
        self._is_refusing = False
        self._renumbered: set[NodeId] = set()
        # `ReplicaCheck` and `Frontend` bind these two, because they are built with this object.
        self.on_same_numbering: Callable[[NodeId], None] = unbound("PeerCode.on_same_numbering")
        self.on_edit: Callable[[], None] = unbound("PeerCode.on_edit")
        self._first_sources: dict[NodeId, int] = {}
        """The `Code.sources` that this member has found on the others at its start."""
        self.unsure: dict[str, list[NodeId]] = {}
        self._on_majority, self._on_other_code = on_majority, on_other_code
        self._probes = CallProbes(runtime, machine)
        self._ticks_with_quorum = 0
        self.known = self.uniform = False
        self._configuration = runtime.configuration
        """The configuration as of the latest `_update`."""
        self._senders, self._bodies = senders, senders.bodies
        table.on_tick.append(self._tick)
        runtime.startup.require(Step.CLASSES, self._knows_all)
        self._update()

    def _tick(self) -> None:
        if self._runtime.configuration != self._configuration or not self.known:
            self._ticks_with_quorum += self._is_quorum(self._schemas)
            self._update()
        elif self._refuses_edits() != self._is_refusing:
            self._update()

    def _describe(self, to: NodeId, schema: ClassSchema | None = None) -> CodeReport:
        knows = self._reports[to].checksum if to in self._reports else 0
        code, halted = self._code, self._runtime.halted is not None
        is_edited = to in self._reports and self._reports[to].sources != code.sources
        details = msgspec.structs.replace(code, parameters={}) if is_edited else None
        has_other_schema = schema is not None or knows not in (0, self._machine.schema_checksum)
        return CodeReport(
            self._machine.schema_checksum,
            knows,
            code.whole,
            code.python,
            halted,
            schema,
            code.sources,
            details,
            self._runtime.stands_by,
            self._bodies if self._bodies and has_other_schema else msgspec.UNSET,
            self._machine.code_version,
        )

    def _receive(self, sender: NodeId, report: CodeReport) -> None:
        machine, before = self._machine, self._reports.get(sender)
        if before is not None and before.sources != report.sources:
            self.on_edit()
        schema = machine.schema if report.checksum == machine.schema_checksum else report.schema
        if before is not None and before.checksum == report.checksum:
            if report.bodies is msgspec.UNSET:  # The sender may not have learned this member's schema yet.
                report = msgspec.structs.replace(report, bodies=before.bodies)
            self._column.store(sender, report)
            if (before.sources, before.code, before.details) != (report.sources, report.code, report.details):
                self._update()
        elif schema is not None:
            self._column.store(sender, report)
            self._schemas[sender] = schema
            machine.commands.other_versions.learn(machine.schema.parameters, schema.parameters)
            self._update()
        # If a member's code changes later, it is that member that reports the edit.
        if report.details is not None and self._first_sources.get(sender) == report.sources:
            self._on_other_code(report.details, member_name(self._runtime.raft, sender))
        if report.knows != machine.schema_checksum or self._reports.get(sender) is not report:
            answer = self._describe(sender, None if schema is machine.schema else machine.schema)
            send(self._runtime, answer, [sender])

    def _update(self) -> None:
        """Draw the conclusions from what the current members have announced."""
        configuration, own = self._runtime.configuration, self._machine.schema
        self._configuration = configuration
        self._follow_membership()
        sources = {member: report.sources for member, report in self._reports.items()}
        if configuration.voters:
            self._on_majority(agreed_value(configuration, sources) or 0)
        edited = {each: self._schemas[each] for each in sources if sources[each] != self._code.sources}
        self._differing = rules.differing_commands(own, self._schemas)
        self._senders.learn(self._schemas, self._reports, self._differing)
        self._is_refusing = self._refuses_edits()
        self._edited = self._edited_commands() if self._is_refusing else {}
        self._differing = self._differing.union(*self._edited.values())
        renumbered = rules.renumbered_members(own, self._schemas)
        for member in sorted(self._renumbered - renumbered):
            self.on_same_numbering(member)
        self._renumbered = renumbered
        self.unsure = rules.commands_to_probe(own, edited)
        if not self.known:
            self._first_sources = sources
        self.known |= self._is_quorum(self._schemas) and self._ticks_with_quorum >= self._ticks_to_wait()
        self.uniform = self.known and not (self._differing or self.unsure)
        named = {member: with_names_of(own, schema) for member, schema in self._schemas.items()}
        self._machine.backend.provisional = rules.provisional_names(configuration, own, named)
        self._machine.backend.stateless_peers = not all(each.state for each in self._schemas.values())

    def _edited_commands(self) -> dict[NodeId, list[str]]:
        codes = self.codes() | {self._runtime.node_id: self._code.whole}
        if rules.differs_by_host(self._runtime.configuration, codes):
            return {}
        return {
            member: self._code.edited(report.details)
            for member, report in self._reports.items()
            if report.details is not None and report.sources != self._code.sources
        }

    def _follow_membership(self) -> None:
        """Forget the members that were removed, and add this member's schema while it is a member."""
        self._column.expire()
        self._schemas = {member: self._schemas[member] for member in self._reports}
        if self._runtime.node_id in self._runtime.configuration.ids:
            self._schemas.setdefault(self._runtime.node_id, self._machine.schema)

    def _ticks_to_wait(self) -> int:
        """Return how long the members whose class is unknown get to announce it, once a quorum is known."""
        silent = [each for each in self._runtime.others if each not in self._schemas]
        if any(map(self._runtime.is_connected, silent)):
            return _ANNOUNCE_TICKS
        return _CONNECT_TICKS if silent else 0

    def _is_quorum(self, members: Iterable[NodeId]) -> bool:
        return rules.is_quorum(self._runtime.configuration, members)

    def _is_running(self, member: NodeId) -> bool:
        report = self._reports.get(member)
        return self._runtime.is_connected(member) and not (report is not None and report.halted)

    def _knows_all(self) -> bool:
        """Return whether all connected members have a known class, and run or stand by."""
        connected = filter(self._runtime.is_connected, self._runtime.others)
        return self.known and all(
            each in self._schemas and (self._is_running(each) or self._reports[each].stands_by)
            for each in connected
        )

    def leader_has_same_code(self, term: int) -> bool:
        """Return whether the leader of a term is known to have this member's sources."""
        raft = self._runtime.raft
        if term != raft.term or not raft.leader_id:  # An earlier leader may have restarted since.
            return False
        if raft.leader_id == self._runtime.node_id:
            return True
        report = self._reports.get(raft.leader_id)
        return report is not None and report.sources == self._code.sources

    async def wait(self, timeout: float) -> None:
        """Wait until `known`. Raises `RequestTimeout` or `Stopped`."""
        try:
            async with asyncio.timeout(timeout):
                await self._runtime.until(lambda: self.known)
        except TimeoutError:
            raise RequestTimeout(timeout, False, why_still_starting(self._runtime)) from None

    def check(self, call: Call) -> Call:
        """Return a call without the defaults that the executing code would reject, or else the call itself.

        Raises:
            WrongVersion: A running member, or the majority, could not apply it.
        """
        if call.name not in self._differing:
            return call
        bystanders, own, version = self._bystanders(), self._machine.schema, self._machine.version
        schemas = {member: each for member, each in self._schemas.items() if member not in bystanders}
        for_all = rules.call_for_all(call, own, schemas.values())
        objections = {
            member: text
            for member, schema in schemas.items()
            if (text := rules.objection(for_all, own, schema, version))
        }
        for member, names in self._edited.items():
            if call.name in names:
                objections.setdefault(member, _EDITED)
        self._judge(for_all, objections)
        # Code that has a field can tell whether it was set, so only those who execute the call have a say.
        return call if for_all is call else rules.call_for_all(call, own, self._executing(schemas))

    def _executing(self, schemas: Mapping[NodeId, ClassSchema]) -> list[ClassSchema]:
        """Return those of some classes that would execute a command now. In doubt, all would."""
        runtime = self._runtime
        if self._machine.logs_statements and runtime.leader_id in schemas:
            return [schemas[runtime.leader_id]]
        running = [each for each in schemas if each == runtime.node_id or self._is_running(each)]
        return [schemas[each] for each in (running if self._is_quorum(running) else schemas)]

    async def probe(self, call: Call, data: bytes) -> None:
        """Like `check`, for a command in `unsure`. Waits until a majority has responded."""
        members = [each for each in self.unsure[call.name] if each not in self._bystanders()]
        classes = (self._schemas[each] for each in members)
        if (for_all := rules.call_for_all(call, self._machine.schema, classes)) is not call:
            data = encode_decoded(for_all)

        def suffice(answers: Mapping[NodeId, str]) -> bool:
            return self._is_quorum(each for each in self._schemas if each in answers or each not in members)

        answers = await self._probes.ask(data, members, suffice)
        objections = {member: text for member, text in answers.items() if text}
        self._judge(call, objections, silent=[each for each in members if each not in answers])

    def _judge(self, call: Call, objections: Mapping[NodeId, str], silent: Iterable[NodeId] = ()) -> None:
        enough = self._is_quorum(self._schemas.keys() - objections.keys() - {*silent})
        if members := [each for each in objections if not enough or self._can_object(each, call)]:
            names = ", ".join(sorted(member_name(self._runtime.raft, each) for each in members))
            raise WrongVersion(
                f"this call of {call.name} was not executed, because the code of {names} cannot apply it: "
                f"{objections[members[0]]}. Complete the deployment, or roll it back"
            )

    def _can_object(self, member: NodeId, call: Call) -> bool:
        """Whether a member's objection to a call counts, although a majority could apply it.

        A member that has halted at an entry that it would misread can read a snapshot, which goes by name.
        But it would never catch up if more such entries kept following.
        """
        if self._is_running(member):
            return True
        if member not in self._schemas or not self._runtime.is_connected(member):
            return False
        if (theirs := self._schemas[member].parameters.get(call.name)) is None:
            return False
        found = mismatches(encode_value(call.arguments), theirs, self._machine.schema.parameters[call.name])
        return any(each.problem in SILENT for each in found)

    def state_sources(self, obstacle: rules.Obstacle) -> list[NodeId]:
        """Return the members whose state this halted member may take."""
        running = {
            member: rules.MemberCode(self._schemas[member], self._reports[member].code)
            for member in self._runtime.others
            if member in self._schemas and self._is_running(member)
        }
        if not self._machine.execution.replay_runs_code and obstacle is not rules.Obstacle.SNAPSHOT:
            return [*running]  # Their states do not depend on their code.
        own = rules.MemberCode(self._machine.schema, self._code.whole)
        return rules.state_sources(self._runtime.configuration, obstacle, own, running)

    def codes(self) -> dict[NodeId, int]:
        """Return the `Code.whole` of the other members that have announced it."""
        return {member: report.code for member, report in self._reports.items()}

    @property
    def is_mixed(self) -> bool:
        """Whether some voter has other source files than this member."""
        voters = self._runtime.configuration.voters
        return any(
            self._reports[each].sources != self._code.sources for each in voters if each in self._reports
        )

    @property
    def is_in_majority(self) -> bool:
        """Whether a quorum has this member's source files."""
        same = [each for each, report in self._reports.items() if report.sources == self._code.sources]
        return self._is_quorum([self._runtime.node_id, *same])

    def is_renumbered(self, member: NodeId) -> bool:
        """Whether a member encodes equal values differently, so that only checksums by name can agree."""
        return member in self._renumbered

    def all_halted(self) -> bool:
        return all(each in self._reports and self._reports[each].halted for each in self._runtime.others)

    def describe_pythons(self) -> str:
        """Return a sentence that names the members' versions of Python if they differ, or ""."""
        runtime = self._runtime
        found = {runtime.node_id: self._code.python} | {
            each: said.python for each, said in self._reports.items()
        }
        listed = ", ".join(sorted(f"{member_name(runtime.raft, each)} runs {found[each]}" for each in found))
        return f". The versions of Python differ, too: {listed}" if len({*found.values()}) > 1 else ""
