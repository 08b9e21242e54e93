"""Checks a cluster during a correlated failure, which may cause a split brain with divergent logs.

The simulator records which cluster each member's data really came from: the member's *history*. The simulator
does not rely on the history IDs that the members store, because those IDs are under test. The checker sends
test requests (probes) that write unique keys through all members, and verifies that

- members whose data came from different clusters exchange no messages;
- a member that responds has every key that its cluster has acknowledged, which rules out split brain;
- each acknowledged key is still on some member's disk, possibly among quarantined data.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from oarlock.errors import StorageError
from oarlock.machine import Command, Machine
from oarlock.machine.values.calls import encode_call
from oarlock.raft import Index, Message, trace
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv import ALARM, Store
from oarlock.server.kv.commands import sign
from oarlock.sim.checks.checkers import Checkers
from oarlock.sim.checks.machines import MachineChecker, ObservedMachine
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.kv import Put, command_of
from oarlock.sim.workloads.vault import Vault
from oarlock.storage.archive import ARCHIVE
from oarlock.storage.memory_files import MemoryFiles

ORIGINAL = "the original cluster"
VALUE = "as written"
_KEY = re.compile(rb"probe-\d+-")


class InjectedBug(Exception):
    """A simulated software bug that makes every member fail to apply a log entry."""


class _PoisonCommand(bytes):
    def __getitem__(self, index: Any) -> Any:
        raise InjectedBug("this release cannot apply the command")


class _BuggyMachine(ObservedMachine):
    """A state machine with an injected bug: it raises an exception for each of the checker's test writes."""

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        commands = [
            replace(each, data=_PoisonCommand(), request=None) if _KEY.search(each.data) else each
            for each in commands
        ]
        return self.machine.apply(commands, applied_index)


class AccidentChecker(Checkers):
    """Checks the cluster during a correlated failure, when Raft's safety properties no longer apply.

    Attributes:
        of: for each member, the cluster that its data came from (its history). The value is "" until a new
            member receives a message from its leader.
        keys: for each history, the keys that all members with that history must have.
        acknowledged: maps each acknowledged key to an upper bound for its log index. Each of these keys must
            be on some disk.
        answered: for each member, the start time of the latest test request that the member responded to.
        damaged: the members with a corrupt store, which may return wrong results until they detect the
            corruption.
        buggy: whether members that start from now on have a bug that makes test writes fail.
        may_fork: whether the injected failure can legitimately make the members' logs diverge (a fork).
        forked: whether a member has reported a fork.
    """

    def take_over(self, members: Iterable[SimMember]) -> None:
        """Observe these running members from now on."""
        self.of: dict[str, str] = {}
        self.keys: defaultdict[str, set[bytes]] = defaultdict(set)
        self.acknowledged: dict[bytes, Index] = {}
        self.answered: defaultdict[str, float] = defaultdict(float)
        self.damaged: list[SimMember] = []
        self.buggy = self.may_fork = self.forked = False
        self._senders: defaultdict[tuple[object, ...], dict[str, None]] = defaultdict(dict)
        self._probes = 0
        for member in members:
            member.observer, member.expected = self, (*member.expected, InjectedBug)
            self.of[member.name] = ORIGINAL
            self.started(member)

    def started(self, member: SimMember) -> None:
        if member.runtime is None or member.transport is None:
            return
        member.transport.on_sent = lambda messages: self._sent(member, messages)
        voters = member.runtime.configuration.voters
        if member.runtime.raft.log.last_index == 0 and not voters:
            self.of[member.name] = ""
        elif not self.of[member.name]:
            self.of[member.name] = f"a second bootstrap of {len(voters)} members"

    def stepped(self, member: SimMember) -> None:
        """Do nothing: a member's state is checked only when the member responds to a test request."""

    def watch(self, member: SimMember, machine: Machine) -> Machine:
        watched = _BuggyMachine if self.buggy else ObservedMachine
        return watched(machine, member.label, MachineChecker(self._on_violation), lambda index: None)

    def traced(self, member: SimMember, event: trace.Event) -> None:
        if isinstance(event, trace.RoleChanged):
            member.log(
                "role", f"{event.role} of term {event.term}, leader n{event.leader_id}: {event.reason}"
            )
        elif isinstance(event, trace.MessageReceived) and (senders := self._senders[_kind(event.message)]):
            own = self.of[member.name] = self.of[member.name] or next(iter(senders))
            if own not in senders:
                self._on_violation(
                    f"histories mix: {member.name} of {own} accepts a message from {next(iter(senders))}"
                )

    def _sent(self, member: SimMember, messages: Iterable[Message]) -> None:
        for message in messages if self.of[member.name] else ():
            self._senders[_kind(message)][self.of[member.name]] = None

    def probe(self, member: SimMember, *, writes: bool) -> None:
        """Send a write or a linearizable read to a member, and check its keys if the request succeeds."""
        runtime, process, history = member.runtime, member.host.process, self.of[member.name]
        if runtime is None or process is None or not history:
            return
        status = member.status()
        if member.fork or (status is not None and any(each.forked for each in status.conflicts)):
            self.forked = True
            if not self.may_fork:
                self._on_violation(f"{member.name} reports a fork that the accident cannot cause")
        self._probes += 1
        key, expected, asked = b"probe-%d-" % self._probes, set(self.keys[history]), member.world.now

        def on_done(result: Any, error: BaseException | None) -> None:
            if error is not None or isinstance(result, Exception) or member.runtime is not runtime:
                return
            if writes and _has(member, key):
                member.log("reply", f"{key.decode()} is written in {history}")
                self.keys[history].add(key)
                self.acknowledged[key] = member.machine.applied_index if member.machine else 0
            missing = sorted(each for each in expected if not _has(member, each))
            if not missing:
                self.answered[member.name] = max(asked, self.answered[member.name])
            elif member not in self.damaged:
                self._on_violation(
                    f"an acknowledged key is missing: {member.name} of {history} lacks {missing[0].decode()}"
                )

        process.enter(lambda: _remove_compacted(_state(member)))
        if writes:
            process.enter(lambda: runtime.propose(_command(member, key), on_done))
        else:
            process.enter(lambda: runtime.read_barrier(lambda error: on_done(None, error)))

    def check_copies(self, disks: Iterable[MemoryFiles]) -> None:
        """Check that each acknowledged key is on one of these disks."""
        if lost := self.acknowledged.keys() - {key for files in disks for key in keys_on(files)}:
            self._on_violation(f"the last copy of a committed entry was deleted: {min(lost).decode()}")


def keys_on(files: MemoryFiles) -> set[bytes]:
    """Return the checker's test keys in all logs and snapshots on a disk."""
    paths = [path for path in files.paths() if path.parent.name != ARCHIVE]  # No member recovers from it.
    return {key for path in paths for key in _KEY.findall(files.contents(path))}


def _kind(message: Message) -> tuple[object, ...]:
    return type(message), message.sender, message.to, message.term


def _state(member: SimMember) -> Any:
    watched: Any = member.machine
    return watched.machine


def _remove_compacted(store: Any) -> None:
    """Delete compacted revisions from a store, because the consistency check waits for their removal."""
    if isinstance(store, Store):
        with suppress(StorageError):  # the store reports corruption itself
            store.remove_compacted()


def _command(member: SimMember, key: bytes) -> bytes:
    store = _state(member)
    if not isinstance(store, Store):
        return encode_call(Vault.write, (key.decode(), 1), {})
    data = command_of(Put(key.decode(), VALUE))
    for alarm, about in store.alarms:
        if alarm == rpc_pb2.NOSPACE:  # left over from the workload
            action = rpc_pb2.AlarmRequest.DEACTIVATE
            end = rpc_pb2.AlarmRequest(action=action, memberID=about, alarm=rpc_pb2.NOSPACE)
            data = ALARM + end.SerializeToString()
    return data if store.auth is None else sign("root", store.auth.revision) + data


def _has(member: SimMember, key: bytes) -> bool:
    store = _state(member)
    if not isinstance(store, Store):
        return key.decode() in store.machine.contents.registers
    return kv_pb2.KeyValue.FromString(store.get(key) or b"").value == VALUE.encode()
