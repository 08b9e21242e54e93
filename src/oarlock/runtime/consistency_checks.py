"""Compares the members' data piece by piece while they are running, without writing to the log.

To start a check, a member picks a portion of the data, called a *part*. The member broadcasts the ID of that
portion, together with a locally computed value such as a checksum. Every other member then broadcasts its own
value, such as a checksum, for the same portion of the data. Each member thus collects the values of all
members, and can determine whether it has diverged (`oarlock.runtime.divergence`). Members that are down
do not respond.

The state machine decides how its data is divided for comparison, and how the value for each portion is
computed. Members with identical data must compute identical values.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.raft import Configuration, NodeId
from oarlock.runtime.out_of_band import OutOfBandChannel

TIMEOUT = 5.0
"""Seconds that a consistency check waits for all voters to report their values."""
_RETRY_SECONDS = 0.1
"""Retry interval for reading the data to compare, while this member has not applied enough of the log."""
_PAYLOAD_BYTES_MAX = 1 << 20
_CHECKS_MAX = 256
"""Maximum number of concurrent checks. A member starts a few checks per second."""


class CheckParticipant(Protocol):
    """The subset of `Runtime` that consistency checks use."""

    out_of_band: OutOfBandChannel

    @property
    def node_id(self) -> NodeId: ...
    @property
    def configuration(self) -> Configuration: ...


class _ValueReport(msgspec.Struct, frozen=True, array_like=True):
    """The message in which a member broadcasts its value, such as a checksum, for one part of the data."""

    part: bytes
    value: bytes


@dataclass(eq=False)
class ConsistencyChecks:
    """Compares parts of one member's data with those of the other members.

    Args:
        read: returns the value of a part of this member's data, or None if it is not available yet, for
            example because this member lags. A read that returns None is retried until the timeout.
        found: called once for each consistency check, with the values of all members that have reported one.
            The values passed to `found` always include this member's own value.
    """

    member: CheckParticipant
    read: Callable[[bytes], Awaitable[bytes | None]]
    found: Callable[[bytes, Mapping[NodeId, bytes]], None]
    timeout: float = TIMEOUT

    def __post_init__(self) -> None:
        self._open: dict[bytes, dict[NodeId, bytes]] = {}
        """The values received so far for each check in progress, keyed by the ID of the compared data."""
        self._finished: deque[bytes] = deque(maxlen=_CHECKS_MAX)
        """The IDs of recently finished checks, so that a late report does not start the same check again."""
        self._unread: asyncio.Queue[bytes] = asyncio.Queue()
        self.member.out_of_band.listeners.append(self._on_payload)

    def __len__(self) -> int:
        """Return the number of checks in progress."""
        return len(self._open)

    def ask(self, part: bytes, value: bytes | None = None) -> bool:
        """Compare a part of the data with all other members. Return whether a check was started.

        If a check with the same ID has already run, no new check is started. To compare the same data again,
        add a nonce to the ID of the data.

        Args:
            value: this member's value, if it is known already.
        """
        if part in self._open or part in self._finished or len(self._open) >= _CHECKS_MAX:
            return False
        self._open[part] = {}
        asyncio.get_running_loop().call_later(self.timeout, self._end, part)
        if value is None:
            self._unread.put_nowait(part)
        else:
            self._broadcast(part, value)
        return True

    async def run(self) -> None:
        """Read this member's data whenever a check needs it. Runs until cancelled."""
        loop = asyncio.get_running_loop()
        try:
            while True:
                part = await self._unread.get()
                if part not in self._open:
                    continue
                value = await self.read(part)
                if value is None:
                    loop.call_later(_RETRY_SECONDS, self._unread.put_nowait, part)
                    continue
                self._broadcast(part, value)
        finally:
            self.member.out_of_band.listeners.remove(self._on_payload)
            self._open.clear()  # turns the pending timers into no-ops

    def _broadcast(self, part: bytes, value: bytes) -> None:
        """Broadcast this member's value."""
        own, members = self.member.node_id, self.member.configuration.ids
        payload = msgspec.msgpack.encode(_ValueReport(part, value))
        self.member.out_of_band.send(payload, [member for member in members if member != own])
        self._record(part, own, value)

    def _on_payload(self, sender: NodeId, payload: bytes) -> None:
        if len(payload) > _PAYLOAD_BYTES_MAX:
            return
        try:
            report = msgspec.msgpack.decode(payload, type=_ValueReport)
        except DECODE_ERRORS:
            return  # a message of another kind, or from a later version
        if sender in self.member.configuration.ids:
            self.ask(report.part)
            self._record(report.part, sender, report.value)

    def _record(self, part: bytes, member: NodeId, value: bytes) -> None:
        """Add a member's value, and finish the check if all voters have reported."""
        values = self._open.get(part)
        if values is not None:
            values[member] = value
            if {*self.member.configuration.voters, self.member.node_id} <= values.keys():
                self._end(part)

    def _end(self, part: bytes) -> None:
        values = self._open.pop(part, None)
        if values is not None:
            self._finished.append(part)
            if self.member.node_id in values:
                self.found(part, values)
