"""The lab's simulated clients. Each client sends one request to one member and waits for the response."""

from typing import TYPE_CHECKING

import msgspec

from oarlock.errors import OarlockError
from oarlock.raft.ready import Ready
from oarlock.raft.types import Entry, EntryKind, Index, NodeId, Term

if TYPE_CHECKING:
    from oarlock.lab.commands import Command
    from oarlock.lab.world import World
    from oarlock.raft.raft import Raft


class Request(msgspec.Struct):
    """A pending request of a simulated client."""

    member: NodeId
    key: str
    value: str | None
    """The value to write, or None to read."""
    term: Term
    committed: Index
    """The commit index when the request arrived. A read must see all entries up to this index."""


def command_text(data: bytes) -> str:
    """Format a log command for display: "x=1"."""
    _, key, value = data.decode().split(" ")
    return f"{key}={value}"


class Clients:
    """The pending requests of all simulated clients."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._waiting: dict[int, Request] = {}
        self._last = 0

    def ask(self, command: Command, member: NodeId, raft: Raft | None, data: dict[str, str]) -> None:
        """Send a `put` or `read` to a member. `raft` is its Raft core, and `data` its state machine."""
        world = self._world
        self._last = number = self._last + 1
        world.recorder.add("client", number, {"member": member, "text": command.text, "outcome": None})
        if raft is None:
            self._answer(
                number, f"refused: n{member} is stopped" if member else "refused: there is no leader"
            )
            return
        if command.local:
            self._answer(number, _value(command.key, data))
            return
        reads = command.verb == "read"
        self._waiting[number] = Request(
            member, command.key, None if reads else command.value, raft.term, world.safety.committed
        )
        entry = f"{number} {command.key} {command.value}".encode()
        try:
            if reads:
                raft.read(number, world.now)
            elif raft.leading is not None:
                raft.propose([entry], world.now)
            else:
                raft.forward(number, [entry], world.now)
        except OarlockError as error:
            self._answer(number, f"refused: {error}")

    def refused(self, ready: Ready) -> None:
        """Fail the requests that a member's core has rejected."""
        for number in ready.rejected_reads:
            self._answer(number, "refused: no leader confirmed the read")
        for refusal in ready.rejected_batches:
            self._answer(refusal.batch, f"refused: n{refusal.sender} is not the leader")

    def applied(self, member: NodeId, entry: Entry) -> None:
        """Respond to the client whose write is `entry`, now that `member` has applied it."""
        if entry.kind is EntryKind.COMMAND:
            number = int(entry.data.split(b" ")[0])
            if number in self._waiting and self._waiting[number].member == member:
                self._answer(number, "done")
        # A proposal is appended in the term in which it was sent, or not at all.
        lost = [
            number
            for number, request in self._waiting.items()
            if request.member == member and request.value is not None and request.term < entry.term
        ]
        for number in lost:
            self._answer(number, "refused: the leader changed, and the command was discarded")

    def read_done(self, number: int, index: Index, data: dict[str, str]) -> None:
        """Serve a read that the leader has confirmed, from a state machine that has applied `index`."""
        request = self._waiting.get(number)
        if request is not None:
            self._answer(number, _value(request.key, data))
            self._world.safety.read(request.member, request.key, request.committed, index)

    def member_stopped(self, member: NodeId) -> None:
        for number in [number for number, request in self._waiting.items() if request.member == member]:
            self._answer(number, f"unknown: n{member} stopped before responding")

    def _answer(self, number: int, outcome: str) -> None:
        self._waiting.pop(number, None)
        self._world.recorder.add("client", number, {"outcome": outcome})


def _value(key: str, data: dict[str, str]) -> str:
    return f"{key} is {data[key]}" if key in data else f"{key} is not set"
