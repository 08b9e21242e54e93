"""Compares parts of the members' data while the members run, without writing to the log.

One member names a part and tells the others the value of its own data there. Each member that hears of a part
for the first time tells all others its own value. So every member gets all values, and can judge itself
(`oarlock.runtime.hash_vote`). Members of older releases, and those that do not run, say nothing.

What a part is, and what its value is, depends on the state machine. For the same part, members with equal
data have equal values.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.raft import Configuration, NodeId
from oarlock.runtime.out_of_band import OutOfBand

PATIENCE = 5.0
"""Seconds to wait for the values of all voters."""
_RETRY_SECONDS = 0.1
"""Seconds until this member's data are read again, if it had not applied enough of the log."""
_NOTE_BYTES_MAX = 1 << 20
_CHECKS_MAX = 256
"""Parts that are compared at the same time. A member asks for a few per second."""


class Member(Protocol):
    """The part of a `Runtime` that is needed here."""

    notes: OutOfBand

    @property
    def node_id(self) -> NodeId: ...
    @property
    def configuration(self) -> Configuration: ...


class _Statement(msgspec.Struct, frozen=True, array_like=True):
    """One member's value of a part, as it is sent to the others."""

    part: bytes
    value: bytes


class ConsistencyChecks:
    """Compares parts of one member's data with those of the other members.

    Args:
        read: returns the value of a part of this member's data, or None if it has none yet, for example
            because this member lags. Then it is asked again for a while.
        found: called once for each part, with the values of all members that have stated one. This member is
            always among them.
    """

    def __init__(
        self,
        member: Member,
        read: Callable[[bytes], Awaitable[bytes | None]],
        found: Callable[[bytes, Mapping[NodeId, bytes]], None],
        patience: float = PATIENCE,
    ) -> None:
        self._member = member
        self._read = read
        self._found = found
        self._patience = patience
        self._open: dict[bytes, dict[NodeId, bytes]] = {}
        """The values so far of each part that is being compared."""
        self._over: deque[bytes] = deque(maxlen=_CHECKS_MAX)
        """Parts whose comparison has ended: late values do not start it again."""
        self._unread: asyncio.Queue[bytes] = asyncio.Queue()
        member.notes.on_note = self._on_note

    def __len__(self) -> int:
        """Return how many comparisons are in progress."""
        return len(self._open)

    def ask(self, part: bytes, value: bytes | None = None) -> bool:
        """Compare a part of the data with all other members. Return whether a comparison has begun.

        Each part is only compared once. To compare the same data again, add something to the part.

        Args:
            value: this member's value, if it is known already.
        """
        if part in self._open or part in self._over or len(self._open) >= _CHECKS_MAX:
            return False
        self._open[part] = {}
        asyncio.get_running_loop().call_later(self._patience, self._end, part)
        if value is None:
            self._unread.put_nowait(part)
        else:
            self._tell(part, value)
        return True

    async def run(self) -> None:
        """Read this member's data whenever a comparison needs them. Runs until cancelled."""
        loop = asyncio.get_running_loop()
        try:
            while True:
                part = await self._unread.get()
                if part not in self._open:
                    continue
                value = await self._read(part)
                if value is None:
                    loop.call_later(_RETRY_SECONDS, self._unread.put_nowait, part)
                    continue
                self._tell(part, value)
        finally:
            self._member.notes.on_note = lambda sender, note: None
            self._open.clear()  # so that no timer ends a comparison

    def _tell(self, part: bytes, value: bytes) -> None:
        """Tell all members this one's value."""
        own, members = self._member.node_id, self._member.configuration.ids
        note = msgspec.msgpack.encode(_Statement(part, value))
        self._member.notes.send(note, [member for member in members if member != own])
        self._state(part, own, value)

    def _on_note(self, sender: NodeId, note: bytes) -> None:
        if len(note) > _NOTE_BYTES_MAX:
            return
        try:
            said = msgspec.msgpack.decode(note, type=_Statement)
        except DECODE_ERRORS:
            return  # a note of a later version
        if sender in self._member.configuration.ids:
            self.ask(said.part)
            self._state(said.part, sender, said.value)

    def _state(self, part: bytes, member: NodeId, value: bytes) -> None:
        """Add a member's value, and end the comparison if it was the last one."""
        values = self._open.get(part)
        if values is not None:
            values[member] = value
            if {*self._member.configuration.voters, self._member.node_id} <= values.keys():
                self._end(part)

    def _end(self, part: bytes) -> None:
        values = self._open.pop(part, None)
        if values is not None:
            self._over.append(part)
            if self._member.node_id in values:
                self._found(part, values)
