"""Finds commands that are not deterministic: compares the results and the state of a user's state machine.

Once a second, the leader compares the checksums of the latest results with the other members. If they differ,
the members exchange the single checksums, and so find the first command with different results. From time to
time, the leader also compares the state at one index of the log, if the machine has the method `snapshot`: a
command may change the state differently, and still return the same.

A difference is logged by all members, and is a part of their status. No member is stopped: if the cause is a
command, a restarted member would differ again.

While a program is upgraded, its old and new processes may return different results on purpose. So only
members with the same source code are compared.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from zlib import crc32

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine import CaptureFailed, MachineAdapter
from oarlock.machine.fingerprints import first_conflict
from oarlock.machine.unordered import unordered
from oarlock.raft import NodeId
from oarlock.raft.verdict import Verdict, judge
from oarlock.runtime import Runtime
from oarlock.runtime.cross_checks import CrossChecks
from oarlock.runtime.elections import member_name
from oarlock.runtime.status import Difference

_log = logging.getLogger("oarlock.library")

INTERVAL = 1.0
"""Seconds between two comparisons of results."""
STATE_INTERVAL = 10.0
"""Minimum number of seconds between two comparisons of the state."""
_STATE_SHARE = 1000
"""Encoding the state for comparisons takes at most 1/_STATE_SHARE of a member's time."""
_STATE_SECONDS_MAX = 0.02
"""If encoding the state takes the leader longer, only results are compared: all members would pause."""
_STATE_BYTES_MAX = 4 << 20
"""If the newest snapshot is larger, the leader does not even try: it could lose its leadership meanwhile."""


class Results(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Asks for the checksums of the results in a part of the log."""

    code: int
    """See `code_of`."""
    first: int
    last: int
    single: bool = False
    """Whether to return each checksum, and not only one for all."""


class State(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Asks for a checksum of the state at an index of the log."""

    code: int
    index: int
    equal_at: int
    """An earlier index at which the states were equal; 0 if there is none."""
    unordered: bool = False
    """Whether the order of lists does not count: a `snapshot` may make a list of a set, whose order is
    different in each process."""


_NAMES_MAX = 5
"""Commands that are named if the states differ."""
_REPORTS_MAX = 20
"""Commands whose differences are logged."""
_NOT_FOLLOWED = {"oarlock", *sys.stdlib_module_names} - {"__main__"}
"""Packages whose modules do not count unless they define a class of the state machine."""
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Results | State).decode


def _largest_first(group: tuple[str, ...]) -> tuple[int, tuple[str, ...]]:
    return -len(group), group


def _checksum(data: bytes) -> bytes:
    return crc32(data).to_bytes(4)


def code_of(machine: MachineAdapter) -> int:
    """Return a checksum of the Python version and of the program's modules that a state machine uses."""
    kinds = [kind for each in (machine.machine, *machine.parts) for kind in type(each).__mro__]
    defining = {kind.__module__ for kind in kinds}
    packages = {_package(name) for name in defining}
    found: dict[str, bytes] = {}
    left = [*defining]
    while left:
        name = left.pop()
        module = sys.modules.get(name)
        file = getattr(module, "__file__", None)
        if name in found or not file:
            continue
        installed = _package(name) not in packages and "site-packages" in Path(file).parts
        if name not in defining and (installed or _package(name) in _NOT_FOLLOWED):
            continue
        found[name] = b""
        with suppress(OSError):  # the module may be in an archive
            found[name] = Path(file).read_bytes()
        if _package(name) not in _NOT_FOLLOWED:
            for value in [*vars(module).values()]:
                if isinstance(value, ModuleType):
                    left.append(value.__name__)
                elif isinstance(value, type | FunctionType):
                    left.append(str(value.__module__))
    return crc32(b"".join([repr(sys.version_info[:2]).encode(), *(found[name] for name in sorted(found))]))


def _package(module: str) -> str:
    return module.partition(".")[0]


class ReplicaCheck:
    """Compares one replica of a state machine with the others."""

    def __init__(self, runtime: Runtime, machine: MachineAdapter) -> None:
        self._runtime = runtime
        self._machine = machine
        self._code = code_of(machine)
        self._checks = CrossChecks(runtime, self._read, self._found)
        self._compared = 0
        """The index up to which results were compared."""
        self._equal_at = 0
        """The latest index at which a majority had the same state as this member."""
        self._state_due = 0.0
        self._known: set[str] = set()
        """Commands that were reported."""

    async def run(self) -> None:
        """Compare, and answer the other members' questions. Runs until cancelled."""
        async with asyncio.TaskGroup() as chores:
            chores.create_task(self._checks.run())
            chores.create_task(self._ask())

    async def _ask(self) -> None:
        while True:
            before = self._machine.applied_index
            await asyncio.sleep(INTERVAL)
            results, now = self._machine.fingerprints, self._machine.applied_index
            if self._runtime.leader_id == self._runtime.node_id:
                first = max(self._compared + 1, results.first)
                if first <= results.last:
                    self._checks.ask(_encode(Results(self._code, first, results.last)))
                if self._may_compare_state():
                    # A little ahead, so that the question arrives before the others have applied that index.
                    index = now + (now - before) // 4
                    self._checks.ask(_encode(State(self._code, index, self._equal_at)))
            self._compared = results.last

    def _may_compare_state(self) -> bool:
        """Return whether the state has changed and can be encoded quickly, and enough time has passed."""
        clock = asyncio.get_running_loop().time
        machine, began, newest = self._machine, clock(), self._runtime.raft.snapshots.newest
        if not machine.can_snapshot or machine.changed_at <= self._equal_at or began < self._state_due:
            return False
        if newest is not None and newest.size > _STATE_BYTES_MAX:
            return False
        with suppress(CaptureFailed):  # the next snapshot will report it
            machine.state_at(machine.applied_index)
        seconds = clock() - began
        self._state_due = began + max(STATE_INTERVAL, _STATE_SHARE * seconds)
        return seconds < _STATE_SECONDS_MAX

    async def _read(self, question: bytes) -> bytes | None:
        """Return this replica's answer, or None as long as it has not applied enough of the log."""
        try:
            part = _decode(question)
        except DECODE_ERRORS:
            return None  # a question of a later version
        if part.code != self._code:
            return None
        if isinstance(part, Results):
            sums = self._machine.fingerprints.between(part.first, part.last)
            return sums if sums is None or part.single else _checksum(sums)
        with suppress(CaptureFailed):
            state = self._machine.state_at(part.index)
            if state is not None:
                return unordered(state).to_bytes(4) if part.unordered else _checksum(state)
        return None

    def _found(self, question: bytes, values: Mapping[NodeId, bytes]) -> None:
        """Judge this replica by the answers of all members."""
        part, configuration = _decode(question), self._runtime.configuration
        verdict = judge(configuration, self._runtime.node_id, values)
        if isinstance(part, State):
            self._judge_state(part, values, verdict)
        elif len(set(values.values())) == 1:
            return
        elif not part.single:
            self._checks.ask(_encode(msgspec.structs.replace(part, single=True)))
        else:
            own = values[self._runtime.node_id]
            places = [first_conflict(own, each) for each in values.values()]
            index = part.first + min((each for each in places if each is not None), default=0)
            place = 4 * (index - part.first)
            sums = {member: value[place : place + 4] for member, value in values.items()}
            verdict = judge(configuration, self._runtime.node_id, sums)
            # Compare the state again: a member with a wrong result can serve if its state is right.
            self._equal_at = min(self._equal_at, index - 1)
            self._report("".join(self._machine.fingerprints.names(index, index)), index, sums, verdict)

    def _judge_state(self, part: State, values: Mapping[NodeId, bytes], verdict: Verdict) -> None:
        runtime = self._runtime
        if verdict is Verdict.RIGHT:
            self._equal_at = part.index
        if runtime.difference is not None and (verdict is Verdict.RIGHT or part.unordered):
            # If only results have differed, all members can serve.
            runtime.difference = msgspec.structs.replace(runtime.difference, wrong=verdict is Verdict.WRONG)
        if len(set(values.values())) == 1:
            return
        if part.unordered:
            names = self._machine.fingerprints.names(part.equal_at + 1, part.index)
            self._report(", ".join(names[:_NAMES_MAX]), part.index, values, verdict, state=True)
        elif runtime.leader_id == runtime.node_id:
            index = self._machine.applied_index
            self._checks.ask(_encode(State(self._code, index, part.equal_at, unordered=True)))

    def _report(
        self,
        command: str,
        index: int,
        values: Mapping[NodeId, bytes],
        verdict: Verdict,
        *,
        state: bool = False,
    ) -> None:
        """Log a difference, and make it a part of the status."""
        if command in self._known or len(self._known) == _REPORTS_MAX:
            return
        self._known.add(command)
        groups: dict[bytes, list[str]] = {}
        for member, value in values.items():
            groups.setdefault(value, []).append(member_name(self._runtime.raft, member))
        found = Difference(
            command=command,
            index=index,
            state=state,
            members=tuple(sorted((tuple(sorted(each)) for each in groups.values()), key=_largest_first)),
            wrong=verdict is Verdict.WRONG,
        )
        if self._runtime.difference is None:
            self._runtime.difference = found
        _log.error(
            "the replicas of %s differ: %s. A command must do the same on each of them, so it must not "
            "depend on the time, on random numbers, on the order of sets, or on its machine",
            *(type(self._machine.machine).__qualname__, found.text),
        )
