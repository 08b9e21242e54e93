"""Client sessions: each command is executed exactly once, even if it is sent repeatedly (dissertation 6.3).

A client that gets no answer cannot know whether its command was executed. In a session, it can safely send
the command again. Each command has the session's ID and a serial number, and every member keeps the outcomes
that the client may still need. If a command is repeated, it is not executed again: the client gets the stored
outcome. If the session has expired, its outcomes are lost. Then a repeated command fails with
`SessionExpired`, whether or not it was executed before.

`oarlock.library.session` uses sessions as follows. Each of these functions encodes a command, which is then
passed to `Runtime.submit(command, request=True)`.

1. ``encode_open(timeout_ms)`` opens a session. The result is the session's ID. If this command is sent twice,
   it may open two sessions. The client uses one of them, and the other expires.
2. ``encode_in_session(encode_call(Machine.method, args, kwargs), id, serial=n, lowest=m)`` calls a method.
   The result is that of the method. Serial numbers begin with 1, and several commands can be sent
   concurrently. `lowest` is the lowest serial number whose answer the client does not have yet. The members
   forget the outcomes below it. A repeated command has the same serial number as before, and possibly a
   higher `lowest`.
3. ``encode_keep_alive(id)`` keeps the session alive. It is sent about three times per timeout, if no other
   command is.
4. ``encode_close(id)`` closes the session.

**Time** is measured by the cluster's clock. The leader stamps each entry with it, so all members expire a
session at the same command. A command with time t ends the sessions that were last used before t - timeout.
The clock only runs while there is a leader: without one, no session expires.

**Limits** depend only on the log, never on the memory of a member, because each command must lead to the same
state on every member. If there are too many sessions, no further one can be opened. If a session has
`OUTSTANDING_MAX` outcomes, or outcomes take too much space, new commands are refused with `Busy`. A refusal
is final, because a command has only one outcome: if the command is repeated, it is refused again. To try
again later, send it with a new serial number. If a client continues to send many commands nevertheless, its
session is closed.

Every exception counts as the same size, because its text may differ between versions of Python or of a
library.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable

import msgspec

from oarlock.errors import Busy, CommandFailed, OarlockError, SessionExpired, UsageError, invariant
from oarlock.machine.calls import Call, encode_decoded

SESSIONS_MAX = 10_000
"""Maximum number of open sessions."""
OUTSTANDING_MAX = 1_000
"""Maximum number of outcomes in one session, and so of commands without an answer."""
OUTCOME_BYTES_MAX = 1 << 20
"""Size of one session's outcomes at which the next command is refused."""
ALL_OUTCOMES_BYTES_MAX = 256 << 20
"""Size of all sessions' outcomes at which commands are refused. At twice this size, a session that sends
another command is closed."""
OUTCOME_BYTES = 100
"""Size of an outcome without its result: about the memory that it needs."""
ERROR_CHARACTERS_MAX = 500
"""Longer texts of exceptions are cut off. Every exception counts as this size."""
TIMEOUT_MAX_MS = 24 * 60 * 60 * 1000

OPEN = "session/open"
KEEP_ALIVE = "session/keep-alive"
CLOSE = "session/close"
MANAGEMENT = frozenset({OPEN, KEEP_ALIVE, CLOSE})
"""Commands that manage sessions. Their names cannot be names of methods."""

_OBSOLETE_MAX = 100
"""Entries of closed sessions in `Sessions._due` that are always tolerated."""
_REFUSAL = "too many results wait to be acknowledged by clients: the command was not executed"
_encode = msgspec.msgpack.Encoder().encode

# Kinds of outcomes. These values are stored, so they never change.
VALUE = 0
FAILED = 1
WRONG_RESULT = 2
REFUSED = 3


def encode_open(timeout_ms: int) -> bytes:
    """Encode a command that opens a session. Its result is the session's ID.

    Args:
        timeout_ms: Milliseconds without use after which the session expires, at most `TIMEOUT_MAX_MS`.

    Raises:
        UsageError: The timeout is invalid.
    """
    check_timeout(timeout_ms)
    return encode_decoded(Call(OPEN, [msgspec.Raw(_encode(timeout_ms))]))


def encode_keep_alive(session: int) -> bytes:
    """Encode a command that keeps a session alive. Its result is None or `SessionExpired`."""
    return encode_decoded(Call(KEEP_ALIVE, session=session))


def encode_close(session: int) -> bytes:
    """Encode a command that closes a session. Its result is None, even if the session does not exist."""
    return encode_decoded(Call(CLOSE, session=session))


def check_timeout(timeout_ms: int) -> None:
    """Raise `UsageError` for an invalid timeout."""
    if type(timeout_ms) is not int or not 0 < timeout_ms <= TIMEOUT_MAX_MS:
        hours = TIMEOUT_MAX_MS // 3_600_000
        raise UsageError(f"a session's timeout must be from 1 ms to {hours} hours, not {timeout_ms!r} ms")


class Refused(Busy):
    """A stored refusal. The command was not executed, and never will be, even if it is repeated."""


class Outcome(msgspec.Struct, frozen=True, gc=False):
    """The outcome of a command in a client session: its result or an exception."""

    kind: int
    data: bytes
    """For `VALUE`, the encoded result; for `REFUSED`, nothing; otherwise the text of the exception."""
    exact: bytes = b""
    """The encoded result with its time zones, if `data` has lost them. Older versions do not have this field,
    so it does not count for the size, and snapshots do not contain it."""

    @classmethod
    def of_error(cls, kind: int, error: Exception) -> Outcome:
        return cls(kind, str(error)[:ERROR_CHARACTERS_MAX].encode("utf-8", "replace"))

    @property
    def size(self) -> int:
        """The size for the limits. It is the same on all members, even if the text of an exception is not."""
        if self.kind == VALUE:
            return OUTCOME_BYTES + len(self.data)
        return OUTCOME_BYTES if self.kind == REFUSED else OUTCOME_BYTES + ERROR_CHARACTERS_MAX

    def error(self) -> OarlockError | None:
        """Return the exception, without its cause, or None for a result."""
        text = self.data.decode("utf-8", "replace")
        if self.kind == FAILED:
            return CommandFailed(text)
        if self.kind == WRONG_RESULT:
            return UsageError(text)
        return Refused(_REFUSAL) if self.kind == REFUSED else None


class SessionRecord(msgspec.Struct, array_like=True, frozen=True):
    """A client session as a snapshot stores it."""

    id: int
    timeout: int
    used: int
    lowest: int
    outcomes: list[tuple[int, tuple[int, bytes]]]
    """Serial number → kind and data."""


class _Session:
    """One client session: its time limit, and the outcomes that its client may still ask for.

    Attributes:
        used: When the session was last used, in milliseconds of the cluster's clock.
        lowest: The lowest serial number of a command whose answer the client may not have yet.
        outcomes: The outcomes of commands by serial number, from `lowest` on.
        size: The total size of these outcomes, in bytes.
    """

    __slots__ = ("id", "lowest", "outcomes", "size", "timeout", "used")

    def __init__(self, id_: int, timeout: int, used: int) -> None:
        self.id = id_
        self.timeout = timeout
        self.used = used
        self.lowest = 1
        self.outcomes: dict[int, Outcome] = {}
        self.size = 0

    @property
    def last(self) -> int:
        """The last millisecond before it expires, if it is not used again."""
        return self.used + self.timeout

    def forget_below(self, lowest: int) -> None:
        if lowest > self.lowest:
            self.lowest = lowest
            for serial in [serial for serial in self.outcomes if serial < lowest]:
                self.size -= self.outcomes.pop(serial).size

    def remember(self, serial: int, outcome: Outcome) -> None:
        self.outcomes[serial] = outcome
        self.size += outcome.size


class Sessions:
    """All client sessions of a state machine.

    Only commands in the log change them, so they are the same on every member.
    """

    def __init__(self) -> None:
        self._sessions: dict[int, _Session] = {}
        self.now = 0
        """The time of the last command, in milliseconds of the cluster's clock. It never decreases."""
        self.size = 0
        """The size of all outcomes in all sessions."""
        self._due: list[tuple[int, int]] = []
        """A heap with (time, ID) for each session, where the time is not later than its `last`. It may
        contain closed sessions."""

    def __len__(self) -> int:
        return len(self._sessions)

    def advance(self, now: int) -> None:
        """Set the clock to the time of the next command, and remove the expired sessions."""
        self.now = max(self.now, now)
        while self._due and self._due[0][0] < self.now:
            _, id_ = heapq.heappop(self._due)
            session = self._sessions.get(id_)
            if session is not None and session.last < self.now:
                self._end(id_)
            elif session is not None:
                heapq.heappush(self._due, (session.last, id_))

    def open(self, index: int, timeout: int) -> int:
        """Open a session. Its ID is the index of the command that opens it.

        Raises:
            UsageError: The timeout is invalid.
            Busy: There are too many sessions.
        """
        check_timeout(timeout)
        if len(self._sessions) >= SESSIONS_MAX:
            raise Busy(f"there are {SESSIONS_MAX} sessions: close some, or wait until some expire")
        invariant(index not in self._sessions, "two sessions have the same index")
        self._add(_Session(index, timeout, self.now))
        return index

    def _add(self, session: _Session) -> None:
        self._sessions[session.id] = session
        heapq.heappush(self._due, (session.last, session.id))

    def _end(self, id_: int) -> None:
        session = self._sessions.pop(id_, None)
        if session is not None:
            self.size -= session.size

    def use(self, id_: int) -> None:
        """Keep a session alive. Raises `SessionExpired`."""
        self._find(id_).used = self.now

    def close(self, id_: int) -> None:
        """Close a session, if it exists."""
        self._end(id_)
        if len(self._due) > 2 * len(self._sessions) + _OBSOLETE_MAX:
            self._due = [(session.last, session.id) for session in self._sessions.values()]
            heapq.heapify(self._due)

    def enter(self, id_: int, serial: int, lowest: int) -> Outcome | None:
        """Begin a command. Return its outcome if it has one.

        Otherwise, return None. Then execute the command, and pass its outcome to `leave`.

        Raises:
            SessionExpired: The session does not exist, or has expired.
            UsageError: The serial numbers are invalid, or the client has already received this answer.
        """
        session = self._find(id_)
        session.used = self.now
        if not 0 < lowest <= serial:
            raise UsageError(
                f"session {id_}: command {serial} reports {lowest} as the lowest one without an answer"
            )
        self.size -= session.size
        session.forget_below(lowest)
        self.size += session.size
        known = session.outcomes.get(serial)
        if known is not None:
            return known
        if serial < session.lowest:
            raise UsageError(
                f"session {id_}: command {serial} is late: the client has all answers below {session.lowest}"
            )
        if (
            len(session.outcomes) < OUTSTANDING_MAX
            and session.size < OUTCOME_BYTES_MAX
            and self.size < ALL_OUTCOMES_BYTES_MAX
        ):
            return None
        if len(session.outcomes) >= 2 * OUTSTANDING_MAX or self.size >= 2 * ALL_OUTCOMES_BYTES_MAX:
            self.close(id_)
            raise SessionExpired(
                f"session {id_} was closed, because it continued although its commands were refused"
            )
        refusal = Outcome(REFUSED, b"")
        self._remember(session, serial, refusal)
        return refusal

    def leave(self, id_: int, serial: int, outcome: Outcome) -> None:
        """Store the outcome of a command for which `enter` returned None."""
        session = self._sessions[id_]
        invariant(serial not in session.outcomes, "a command was executed twice")
        self._remember(session, serial, outcome)

    def _remember(self, session: _Session, serial: int, outcome: Outcome) -> None:
        session.remember(serial, outcome)
        self.size += outcome.size

    def _find(self, id_: int) -> _Session:
        session = self._sessions.get(id_)
        if session is None:
            raise SessionExpired(
                f"session {id_} has expired or was closed: this call did nothing, but an earlier attempt may "
                "have succeeded"
            )
        return session

    # ---- Snapshots

    def records(self) -> list[SessionRecord]:
        """Return all sessions for a snapshot, in an order that is the same on every member."""
        return [
            SessionRecord(
                *(one.id, one.timeout, one.used, one.lowest),
                [(serial, (outcome.kind, outcome.data)) for serial, outcome in sorted(one.outcomes.items())],
            )
            for _, one in sorted(self._sessions.items())
        ]

    @classmethod
    def from_records(cls, now: int, records: Iterable[SessionRecord]) -> Sessions:
        """Restore the sessions from a snapshot."""
        sessions = cls()
        sessions.now = now
        for record in records:
            session = _Session(record.id, record.timeout, record.used)
            session.lowest = record.lowest
            for serial, outcome in record.outcomes:
                sessions._remember(session, serial, Outcome(*outcome))
            sessions._add(session)
        return sessions
