"""Checks that state machines that apply the same commands reach the same state (dissertation, figure 3.2).

`ObservedMachine` sits between a member's runtime and its state machine. The first member to execute a command
sets the expected result, and `ObservedMachine` checks that every other member returns the same result. The
members' complete states are compared too. A `StateMachine` is compared after every command, and the key-value
store after every `STORE_EVERY` entries.

If two members diverge, the report names the first command after which they differ.
"""

import hashlib
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgspec
from msgspec.structs import replace

from oarlock.host.extras import ETCD, first_missing
from oarlock.machine import Capture, CaptureFailed, Command, InThread, Machine, TakesLong
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.entries import EXECUTED_PREFIX, FRAGMENT_PREFIX, decode_executed
from oarlock.machine.values.calls import Call
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.owner import Services

if TYPE_CHECKING:
    from oarlock.server.kv import Store
    from oarlock.sim.engine.member import SimMember

STORE_EVERY = 64
"""Number of entries between hash comparisons of the key-value store, which take linear time."""

_TEXT_MAX = 300
_sorted = msgspec.msgpack.Encoder(order="deterministic", enc_hook=repr)
"""Encodes equal sets and dictionaries to equal bytes, regardless of their insertion order."""


_Parts = deque[tuple[Sequence[Command], int]]
"""The unapplied sub-batches of a batch of commands, each with the log index at which it ends."""


class _FirstResult(NamedTuple):
    """The expected result or state at a log index, taken from the first member to apply that index."""

    member: str
    command: Command | None
    value: Any


class WithAbilities(ABC):
    """The base of a machine that offers the runtime more than `Machine`."""

    @abstractmethod
    def abilities(self) -> Abilities: ...

    @abstractmethod
    def services(self) -> Services: ...


class AdapterWrapper(WithAbilities):
    """The base of a machine that wraps an adapter, and whose state is compared like that of a bare one."""

    adapter: MachineAdapter
    is_comparable: bool
    """False while the workload has made this machine differ from the others on purpose."""

    def digest(self) -> bytes | None:
        """See `digest_of`."""
        return _digest_of_objects(self.adapter)


class MachineChecker:
    """Checks that the simulated members' state machines return equal results and have equal states.

    Args:
        on_violation: called with a description of the violation.
    """

    def __init__(self, on_violation: Callable[[str], None]) -> None:
        self._on_violation = on_violation
        self._results: dict[int, _FirstResult] = {}
        """For each log index, the command and its result."""
        self._states: dict[int, _FirstResult] = {}
        """For each log index, the last command applied and a digest of the state at that index."""

    def commands(self) -> Iterable[tuple[Command, Any]]:
        """Return every command that any member has applied, with its result, in order."""
        for _, known in sorted(self._results.items()):
            if known.command is not None:
                yield known.command, known.value

    def applied(self, name: str, commands: Sequence[Command], results: Sequence[Any]) -> None:
        """Compare the results of commands that a member has applied."""
        for command, result in zip(commands, results, strict=True):
            known = self._results.get(command.index)
            if known is None:
                self._results[command.index] = _FirstResult(name, command, result)
            elif not _equal(known.value, result):
                self._on_violation(
                    f"the results of {self._place(command.index)} differ: {known.member} has "
                    f"{_short(repr(known.value))}, {name} has {_short(repr(result))}"
                )
                return

    def state(self, name: str, index: int, last: Command | None, machine: Machine) -> None:
        """Compare a member's state at `index` with the other members' states.

        `last` is the command that the member has just applied, if any.
        """
        digest = digest_of(machine)
        if digest is None:
            return
        known = self._states.get(index)
        if known is None:
            self._states[index] = _FirstResult(name, last, digest)
        elif known.value != digest:
            at = last or known.command
            where = f"at index {index}" if at is None else f"after {self._place(at.index)}"
            self._on_violation(
                f"the state machines differ {where}: {known.member} and {name} have applied the same "
                "commands but are in different states"
            )

    def _place(self, index: int) -> str:
        """Describe a command by its number, content and index."""
        known = self._results.get(index)
        if known is None or known.command is None:
            return f"the command at index {index}"
        number = sum(1 for other in self._results if other <= index)
        return f"command {number}, {describe(known.command.data)}, at index {index}"


class ObservedMachine:
    """Wraps a member's state machine to compare its results and states with those of other members.

    Implements `oarlock.machine.Machine`.

    Args:
        on_applied: called after each batch of commands, with the index up to which the log is applied.

    Attributes:
        machine: the member's own state machine, which executes the commands.
    """

    def __init__(
        self, machine: Machine, name: str, checker: MachineChecker, on_applied: Callable[[int], None]
    ) -> None:
        self.machine = machine
        self._name = name
        self._checker = checker
        self._on_applied = on_applied
        self._adapter = _adapter_of(machine)
        self._every = STORE_EVERY if self._adapter is None else 1
        self._half_way = False
        """Whether a batch is partly applied. Only this wrapper splits batches; real members never do."""
        if machine.applied_index:
            checker.state(name, machine.applied_index, None, machine)

    @property
    def applied_index(self) -> int:
        return self.machine.applied_index

    @property
    def can_snapshot(self) -> bool:
        return self.machine.can_snapshot

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        if self._adapter is not None:
            # Only the proposer needs the result, but all members must compute it for the comparison.
            commands = [replace(each, request=True) if each.request is None else each for each in commands]
        parts: _Parts = deque()
        begin = 0
        for end, index in self._cuts(commands, applied_index):
            parts.append((commands[begin:end], index))
            begin = end
        return self._apply(parts, [])

    def _apply(self, parts: _Parts, results: list[Any]) -> list[Any]:
        """Apply the remaining sub-batches one at a time, appending to `results`."""
        while parts:
            some, index = parts[0]
            try:
                given = self.machine.apply(some, index)
            except TakesLong as long:
                raise TakesLong(partial(self._apply_long, long, parts, results)) from None
            self._note(parts, results, given)
        return results

    async def _apply_long(
        self, long: TakesLong, parts: _Parts, results: list[Any], in_thread: InThread
    ) -> list[Any]:
        self._note(parts, results, await long.beside(in_thread))
        try:
            return self._apply(parts, results)
        except TakesLong as another:
            return await another.beside(in_thread)

    def _note(self, parts: _Parts, results: list[Any], given: list[Any]) -> None:
        """Check the results of the sub-batch that was just applied."""
        some, index = parts.popleft()
        if _is_comparable(self.machine):
            self._checker.applied(self._name, some, list(map(self._decoded, some, given)))
        results += given
        if index % self._every == 0:
            self._checker.state(self._name, index, some[-1] if some else None, self.machine)
        self._half_way = bool(parts)
        if not parts:
            self._on_applied(index)

    def _decoded(self, command: Command, result: Any) -> Any:
        """Decode the result for a remote caller, which the other members have in decoded form."""
        call, machine = command.request, self._adapter
        if not (isinstance(call, Call) and isinstance(result, bytes) and machine is not None):
            return result
        found = machine.commands.by_name.get(call.name)
        return msgspec.msgpack.decode(result) if found is None else found.spec.results.decode(result)

    def _cuts(self, commands: Sequence[Command], applied_index: int) -> Iterable[tuple[int, int]]:
        """Yield the points at which to split a batch to compare states, as (command count, log index)."""
        every = self._every
        for position, command in enumerate(commands):
            due = -(-command.index // every) * every
            following = commands[position + 1].index if position + 1 < len(commands) else applied_index + 1
            if due < following and due < applied_index:
                yield position + 1, due
        yield len(commands), applied_index

    def capture(self) -> Capture:
        if self._half_way:
            raise CaptureFailed("the state is ahead of the member's applied index")
        # The member that installs the snapshot compares the state.
        self._checker.state(self._name, self.applied_index, None, self.machine)
        return self.machine.capture()

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        return self.machine.prepare(chunks)

    def install(self, prepared: Any, applied_index: int) -> None:
        self.machine.install(prepared, applied_index)
        self._checker.state(self._name, applied_index, None, self.machine)

    def close(self) -> None:
        self.machine.close()


def _adapter_of(machine: Machine) -> MachineAdapter | None:
    if isinstance(machine, AdapterWrapper):
        return machine.adapter
    return machine if isinstance(machine, MachineAdapter) else None


def _is_comparable(machine: Machine) -> bool:
    return not isinstance(machine, AdapterWrapper) or machine.is_comparable


def digest_of(machine: Machine) -> bytes | None:
    """Return a digest of the whole state, client sessions included; None if the state cannot be encoded."""
    if isinstance(machine, ObservedMachine):
        return digest_of(machine.machine)
    if hasattr(machine, "compact_revision"):  # duck typing, because importing `Store` needs LMDB
        store = cast("Store", machine)
        # As in etcd, the hash covers the key-value pairs only.
        accounts = store.accounts
        others = (accounts.state(), accounts.users(), accounts.roles(), store.alarms, store.leases.all())
        return repr((store.hash(), store.compact_revision, *others)).encode()
    if isinstance(machine, AdapterWrapper):
        return machine.digest() if machine.is_comparable else None
    return _digest_of_objects(machine) if isinstance(machine, MachineAdapter) else None


def _digest_of_objects(adapter: MachineAdapter) -> bytes | None:
    if not adapter.can_snapshot:
        return None
    try:
        _, now, sessions, *rest = msgspec.msgpack.decode(b"".join(adapter.capture().chunks()))
    except CaptureFailed:
        return None  # the runtime reports the error when it needs a snapshot
    state = adapter.machine.snapshot()  # type: ignore[attr-defined]  # the stored bytes know no sets
    extensions = msgspec.msgpack.encode(rest[3:])  # not sorted: the order of waiters matters
    return hashlib.blake2b(_sorted.encode((now, sessions, state, extensions)), digest_size=16).digest()


def unequal(members: Iterable[SimMember]) -> str | None:
    """Describe two members that applied the same log but have different states, or return None."""
    first: dict[int, tuple[str, bytes | None]] = {}
    for member in members:
        if member.machine is not None:
            digest = digest_of(member.machine)
            name, known = first.setdefault(member.machine.applied_index, (member.name, digest))
            if known != digest:
                return (
                    f"in the end {name} and {member.name} have both applied the log up to "
                    f"{member.machine.applied_index}, but are in different states"
                )
    return None


def describe(data: bytes) -> str:
    """Describe a command as a call, for example ``transfer('a', 'b', 5)``."""
    if data.startswith(FRAGMENT_PREFIX):
        return "a fragment"
    if data.startswith(EXECUTED_PREFIX):
        data = bytes(decode_executed(data).call)
    try:
        call = msgspec.msgpack.decode(data, type=Call)
        arguments = ", ".join(repr(msgspec.msgpack.decode(argument)) for argument in call.arguments)
        session = f" of session {call.session}, serial {call.serial}" if call.serial else ""
        return _short(f"{call.name}({arguments}){session}")
    except msgspec.DecodeError, ValueError:
        pass
    if first_missing(ETCD):  # Only `storm` runs without that extra, and it has no commands of the server.
        return f"{len(data)} bytes"
    from google.protobuf.message import Message

    from oarlock.rpc.etcd_pb.rpc_pb2 import PutRequest
    from oarlock.server.kv.commands import decode
    from oarlock.server.kv.errors import KvError
    from oarlock.server.kv.requests import Put

    try:
        request = decode(data)
    except KvError:
        return f"{len(data)} bytes"
    if isinstance(request, Put):
        request = PutRequest(**msgspec.structs.asdict(request))  # protobuf omits unset fields
    if isinstance(request, Message):
        fields = ", ".join(f"{field.name}={value!r}" for field, value in request.ListFields())
        return _short(f"{type(request).__name__}({' '.join(fields.split())})")
    return _short(repr(request))


def _equal(one: Any, other: Any) -> bool:
    if isinstance(one, BaseException):
        return type(one) is type(other) and str(one) == str(other)
    # Some values do not define equality.
    return bool(one == other) or _sorted.encode(one) == _sorted.encode(other)


def _short(text: str) -> str:
    return text if len(text) <= _TEXT_MAX else text[:_TEXT_MAX] + "…"
