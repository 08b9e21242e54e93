"""Checks that each command of a tested state machine has the same effect on all replicas.

The first replica to execute a command sets the expected result and state. If another replica diverges, the
exception `Finding` reports the command, its log index, and the difference.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from oarlock.errors import OarlockError
from oarlock.library.versions.logged_calls import executed_in
from oarlock.machine import Command
from oarlock.machine.backends.entries import FRAGMENT
from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.machine.values.calls import Call
from oarlock.machine.versions import SWITCH
from oarlock.sim.machine_tests.canonical_form import Canonical, differences, digest, show

_STATES_KEPT = 20_000
"""Maximum number of states retained for detailed diffs."""

_calls = msgspec.msgpack.Decoder(Call)

CAUSES = """\
The result of a command must depend only on the state and its arguments. The most common mistakes:
  - the order of a set, or of something made from one: sort it
  - the clock, random numbers, uuid, id(), the hash() of a string, the process or its machine:
    let the caller determine the value, and pass it as an argument
  - something outside the object: a global variable, a class attribute or a default argument that is
    changed, a file
  - something that `snapshot` omits, or `restore` does not restore"""
ROW_ORDER = """\
Every member runs the statements that write, so they must not depend on an order of rows that SQL leaves open.
storm reverses that order on some members: add ORDER BY, as before LIMIT, or in INSERT … SELECT."""


class Finding(OarlockError):
    """A problem that the simulator has found in a user's state machine.

    Attributes:
        headline: the problem in one sentence.
        details: lines that locate the problem and show the differing values.
        advice: how the user can solve the problem, or "".
    """

    def __init__(self, headline: str, details: Iterable[str] = (), advice: str = "") -> None:
        super().__init__(headline)
        self.headline = headline
        self.details = list(details)
        self.advice = advice


class ExecutedCommand(msgspec.Struct):
    """A command that a replica of a tested state machine has executed, with its result."""

    index: int
    users: bool
    """Whether this is a user command, as opposed to session management or a version switch."""
    time: int
    data: bytes
    result: Canonical
    state: Canonical
    """The state after the command, or None if the state was not retained."""
    digest: bytes
    """Digest of the result and the state."""
    replicas: list[str]
    """The replicas that have executed this command with the same result and state so far."""


class ExecutionHistory:
    """All commands that the replicas of a tested state machine have executed, with their results."""

    def __init__(self, machine: str) -> None:
        self.machine = machine
        self._done: dict[int, ExecutedCommand] = {}
        self._restored: dict[str, int] = {}
        """For each replica, the index of the snapshot from which its state was last restored."""
        self._first: dict[bytes, int] = {}
        """For each command, the first log index at which it appears."""
        self._tags: dict[int, int] = {}
        """Maps the tag of each client call to the index of the log entry that produced the response."""

    def commands(self) -> list[ExecutedCommand]:
        """Return the commands in the order of the log."""
        return [self._done[index] for index in sorted(self._done)]

    def started(self, replica: str) -> None:
        self._restored.pop(replica, None)

    def restored(self, replica: str, index: int) -> None:
        self._restored[replica] = index

    def note(
        self, replica: str, command: Command, result: Canonical, state: Canonical, used: Iterable[str]
    ) -> None:
        """Record a command's outcome on one replica, and raise `Finding` if the replicas disagree."""
        index = command.index
        mark = digest((result, state))
        if command.request is not None:
            self._tags[command.request] = index
        call = _call_of(command.data)
        self._first[call] = min(index, self._first.get(call, index))
        known = self._done.get(index)
        if known is None:
            users = name_of(command.data) not in (*MANAGEMENT, SWITCH, FRAGMENT)
            kept = state if len(self._done) < _STATES_KEPT else None
            self._done[index] = ExecutedCommand(
                index, users, command.time, command.data, result, kept, mark, [replica]
            )
        elif known.digest == mark:
            if replica not in known.replicas:
                known.replicas.append(replica)
        else:
            raise self._differs(known, replica, result, state, used)

    def executed(self, tag: int) -> int:
        """Return the log index at which a command was executed, ignoring duplicates from retries."""
        index = self._tags[tag]
        data = _call_of(self._done[index].data)
        return self._first[data] if _calls.decode(data).session else index

    def _differs(
        self, known: ExecutedCommand, replica: str, result: Canonical, state: Canonical, used: Iterable[str]
    ) -> Finding:
        others = ", ".join(name for name in known.replicas if name != replica)
        others = others or f"{replica}, before it was restarted"
        lines = compare(known, others, replica, result, state)
        for name in dict.fromkeys([*known.replicas, replica]):
            if name in self._restored:
                lines.append(
                    f"{name} was restored from a snapshot, taken at log index {self._restored[name]}"
                )
        return Finding(
            f"{self.machine} is not deterministic: its replicas differ after command "
            f"{self.place(known.index)}",
            [*lines, *hints(used)],
            ROW_ORDER if executed_in(known.data) else CAUSES,
        )

    def place(self, index: int) -> str:
        """Describe a command by its number, its call and its index."""
        known = self._done.get(index)
        if known is None:
            return f"at log index {index}"
        number = sum(1 for done in self._done.values() if done.users and done.index <= index)
        # Users never call session commands themselves, so describe those in words.
        what = describe(known.data) if known.users else "and a client opened its session"
        if name_of(known.data) == SWITCH:
            what = "and the cluster switched its version"
        return f"{number}, {what}, at log index {index}"


def compare(
    known: ExecutedCommand, others: str, replica: str, result: Canonical, state: Canonical
) -> list[str]:
    """Return lines that describe the differences."""
    width = max(len(others), len(replica)) + 1
    lines = []
    found = differences(known.result, result, "result")
    if known.state is not None:
        found += differences(known.state, state, "state")
    for path, left, right in found:
        lines += [f"{path}:", f"  {others + ':':<{width}} {left}", f"  {replica + ':':<{width}} {right}"]
    return lines or [f"the state of {replica} differs from that of {others}"]


def hints(used: Iterable[str]) -> list[str]:
    looked = ", ".join(used)
    return [f"during the command, it used: {looked}"] if looked else []


def _call_of(data: bytes) -> bytes:
    """Return the call in an entry, without the statements that a leader has added."""
    return data if (entry := executed_in(data)) is None else bytes(entry.call)


def name_of(data: bytes) -> str:
    return _calls.decode(_call_of(data)).name


def describe(data: bytes) -> str:
    """Format a logged command as a method call."""
    call = _calls.decode(_call_of(data))
    arguments: list[Any] = [msgspec.msgpack.decode(raw) for raw in call.arguments]
    return f"{call.name}({', '.join(show(argument) for argument in arguments)})"
