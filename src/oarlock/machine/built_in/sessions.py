"""Client sessions: exactly-once execution of retried commands (dissertation 6.3).

A client that gets no response cannot know whether its command was executed. Within a session, a client can
safely retry. Each command carries the session ID and a serial number, and every member caches the outcomes
that the client may still need. A retry returns the cached outcome instead of executing again. When a session
expires, its cached outcomes are discarded. A retry then fails with `SessionExpired`, whether or not the
command was executed.

`oarlock.library.session` uses the four functions below. Each of them encodes a command for
`Runtime.submit(command, request=True)`.

1. ``encode_open(timeout_ms)`` opens a session, and the result is the session ID. Retrying this command may
   open a second session, in which case the unused session expires.
2. ``encode_in_session(encode_call(Machine.method, args, kwargs), id, serial=n, lowest=m)`` calls a method and
   returns the method's result. Serial numbers start at 1, and several commands may be in flight. `lowest` is
   the lowest serial number that still awaits a response; members discard the cached outcomes of lower serial
   numbers. A retry has the same serial number as the first attempt, but may have a higher `lowest` if
   responses have arrived in the meantime.
3. ``encode_keep_alive(id)`` renews the session. An idle client sends a keepalive about three times per
   session timeout.
4. ``encode_close(id)`` closes the session.

**Time** is measured on the cluster clock. The leader timestamps each entry, so all members expire a session
at the same command. Applying a command with the timestamp t expires every session that has been idle for
longer than its timeout at time t. The cluster clock stops while there is no leader, so no session expires
during such an outage.

**Limits** depend only on the log, never on a member's memory use, to keep execution deterministic. At most
`SESSIONS_MAX` sessions can be open at a time. If a session has `OUTSTANDING_MAX` cached outcomes, or the
cached outcomes take too much space, new commands are rejected with `Busy`. The `Busy` error is cached as the
command's outcome, so the client must use a new serial number to try again. If a client keeps sending commands
after `Busy`, its session is closed.

For the size limits, every cached exception counts as the same number of bytes, because exception messages may
differ between Python or library versions.
"""

import heapq
from collections.abc import Iterable
from functools import lru_cache
from zlib import adler32, crc32

import msgspec

from oarlock.errors import Busy, OarlockError, SessionExpired, UsageError, invariant
from oarlock.machine.encoding.unordered_checksum import unordered
from oarlock.machine.error_texts import command_failure
from oarlock.machine.levels import Since
from oarlock.machine.values.calls import Call, decode_call, encode_decoded

SESSIONS_MAX = 10_000
"""Maximum number of open sessions."""
OUTSTANDING_MAX = 1_000
"""Maximum number of cached outcomes per session, which also limits the session's commands in flight."""
OUTCOME_BYTES_MAX = 1 << 20
"""When one session's cached outcomes reach this size in bytes, the session's next command is rejected."""
ALL_OUTCOMES_BYTES_MAX = 256 << 20
"""When the cached outcomes of all sessions reach this size in bytes, new commands are rejected.

If the total size reaches twice this limit, any session that sends another command is closed."""
OUTCOME_BYTES = 100
"""Approximate memory overhead of an outcome, excluding its result."""
ERROR_CHARACTERS_MAX = 500
"""Maximum length of a cached exception message.

Every cached exception counts as this many bytes toward the size limits.
"""
TIMEOUT_MAX_MS = 24 * 60 * 60 * 1000

OPEN = "session/open"
KEEP_ALIVE = "session/keep-alive"
CLOSE = "session/close"
MANAGEMENT = frozenset({OPEN, KEEP_ALIVE, CLOSE})
"""The session management commands. These command names cannot clash with method names."""

_STALE_MAX = 100
"""How many stale entries `Sessions._due` tolerates before the heap is rebuilt."""
_CONTAINERS = frozenset((*range(0x80, 0xA0), *range(0xDC, 0xE0)))
"""The first bytes of MessagePack's arrays and maps."""
_DECODED_BYTES_MAX = 128
"""Larger containers get a weaker checksum, which needs no decoding."""
_content_checksum = lru_cache(maxsize=256)(unordered)
"""Most small containers recur, such as a consumer's list of queues, or an empty one."""
_REFUSAL = "too many results wait to be acknowledged by clients: the command was not executed"
_encode = msgspec.msgpack.Encoder().encode

ACKNOWLEDGMENT = _encode(("oarlock/locks.release", ("oarlock/acknowledgment", "")))
"""A command that does nothing, for a client that only wants to raise `lowest`, which a keepalive cannot.

It releases a lock that nobody has, so every class and every release knows it.
"""
_ACKNOWLEDGING = decode_call(ACKNOWLEDGMENT)

# Kinds of outcomes. These values are stored, so they never change.
VALUE = 0
FAILED = 1
WRONG_RESULT = 2
REFUSED = 3


def encode_open(timeout_ms: int) -> bytes:
    """Encode a command that opens a session. The command's result is the session's ID.

    Args:
        timeout_ms: The idle time in milliseconds after which the session expires, at most `TIMEOUT_MAX_MS`.

    Raises:
        UsageError: The timeout is invalid.
    """
    check_timeout(timeout_ms)
    return encode_decoded(Call(OPEN, [msgspec.Raw(_encode(timeout_ms))]))


def encode_keep_alive(session: int) -> bytes:
    """Encode a command that keeps a session alive. The result is None or `SessionExpired`."""
    return encode_decoded(Call(KEEP_ALIVE, session=session))


def encode_close(session: int) -> bytes:
    """Encode a command that closes a session. The result is None, even if the session does not exist."""
    return encode_decoded(Call(CLOSE, session=session))


def is_upkeep(call: Call) -> bool:
    """Whether a call only renews a session, closes it, or acknowledges its results."""
    if call.name == _ACKNOWLEDGING.name:
        return call.arguments == _ACKNOWLEDGING.arguments
    return call.name in (KEEP_ALIVE, CLOSE)


def checksum_of(call: Call) -> int:
    """Return the checksum by which a member tells a retry from another command with the same serial number.

    It ignores the order in containers: a process that resumes a session may encode a set in another order.
    """
    total = crc32(call.name.encode())
    for data in map(bytes, call.arguments):
        if data[0] not in _CONTAINERS:
            total = crc32(data, total)
        else:  # the low half of Adler-32 is the sum of the bytes
            content = _content_checksum(data) if len(data) <= _DECODED_BYTES_MAX else adler32(data) & 0xFFFF
            total = crc32(b"%d %d" % (len(data), content), total)
    return total or 1


def check_timeout(timeout_ms: int) -> None:
    """Raise `UsageError` for an invalid timeout."""
    if type(timeout_ms) is not int or not 0 < timeout_ms <= TIMEOUT_MAX_MS:
        hours = TIMEOUT_MAX_MS // 3_600_000
        raise UsageError(f"a session's timeout must be from 1 ms to {hours} hours, not {timeout_ms!r} ms")


class Refused(Busy):
    """A cached rejection: the command was not executed and never will be, even if retried."""

    _code = "refused"


class Outcome(msgspec.Struct, frozen=True, gc=False):
    """The outcome of a command in a client session: its result or an exception."""

    kind: int
    data: bytes
    """The encoded result for `VALUE`, empty for `REFUSED`, otherwise the exception's message."""
    exact: bytes = b""
    """The result with its time zones, tags and details; set only if `data` lacks some.

    It does not count for `size`, which all releases have to agree on.
    """
    call: int = 0
    """The `checksum_of` the command; 0 if the outcome is from a snapshot in the format of 0.2."""

    @classmethod
    def of_error(cls, kind: int, error: Exception, call: int = 0) -> Outcome:
        return cls(kind, str(error)[:ERROR_CHARACTERS_MAX].encode("utf-8", "replace"), b"", call)

    @property
    def size(self) -> int:
        """The size that counts toward the limits.

        The size is the same on all members, even if error messages differ.
        """
        if self.kind == VALUE:
            return OUTCOME_BYTES + len(self.data)
        return OUTCOME_BYTES if self.kind == REFUSED else OUTCOME_BYTES + ERROR_CHARACTERS_MAX

    def error(self) -> OarlockError:
        """Return the cached exception of a command that has not succeeded, without its `__cause__`."""
        text = self.data.decode("utf-8", "replace")
        if self.kind == FAILED:
            return command_failure(text)
        if self.kind == WRONG_RESULT:
            return UsageError(text)
        return Refused(_REFUSAL)


class SessionRecord(msgspec.Struct, array_like=True, frozen=True):
    """A client session, as stored in a snapshot."""

    id: int
    timeout: int
    used: int
    lowest: int
    outcomes: list[tuple[int, tuple[int, bytes]]]
    """The kind and data of each cached outcome, by serial number."""
    calls: list[int] = []
    """`Outcome.call` of each outcome. Stored from feature level 2 on."""
    exact: list[bytes] = []
    """`Outcome.exact` of each outcome. Stored from feature level 3 on."""


class _Session:
    """One client session: its timeout, and the outcomes that its client may still need.

    Attributes:
        used: When the session was last used, in milliseconds on the cluster clock.
        lowest: The lowest serial number whose response the client may not have received.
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
        """The last millisecond before the session expires, unless it is used again."""
        return self.used + self.timeout

    def forget_below(self, lowest: int) -> int:
        """Forget the outcomes below a higher `lowest`, and return their size."""
        outcomes, freed = self.outcomes, 0
        is_near = lowest - self.lowest <= len(outcomes)
        for serial in range(self.lowest, lowest) if is_near else [each for each in outcomes if each < lowest]:
            if (outcome := outcomes.pop(serial, None)) is not None:
                freed += outcome.size
        self.lowest = lowest
        self.size -= freed
        return freed


class Sessions:
    """All client sessions of a state machine.

    Sessions change only through logged commands, so they are the same on every member.
    """

    def __init__(self) -> None:
        self._sessions: dict[int, _Session] = {}
        self.now = 0
        """The time of the last command, in milliseconds on the cluster clock. Never decreases."""
        self.size = 0
        """The size of all outcomes in all sessions."""
        self._due: list[tuple[int, int]] = []
        """A heap with one (time, session ID) entry per session, for finding expired sessions.

        The time in a heap entry is never later than the session's actual expiry time. The heap may include
        closed sessions.
        """

    def __len__(self) -> int:
        return len(self._sessions)

    def __contains__(self, id_: int) -> bool:
        return id_ in self._sessions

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
        """Open a session. The session ID is the log index of the opening command, plus the epoch.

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

    def is_aging(self, id_: int) -> bool:
        """Whether a session is open, and has been unused for a quarter of its timeout."""
        session = self._sessions.get(id_)
        return session is not None and self.now - session.used >= session.timeout // 4

    def close(self, id_: int) -> None:
        """Close a session, if it exists."""
        self._end(id_)
        if len(self._due) > 2 * len(self._sessions) + _STALE_MAX:
            self._due = [(session.last, session.id) for session in self._sessions.values()]
            heapq.heapify(self._due)

    def close_all(self) -> None:
        for id_ in list(self._sessions):
            self.close(id_)

    def enter(self, id_: int, serial: int, lowest: int) -> Outcome | None:
        """Check whether a command is a retry, and if so, return the cached outcome of the first attempt.

        If this method returns None, the caller executes the command and passes the outcome to `leave`.

        Raises:
            SessionExpired: The session does not exist, or has expired.
            UsageError: The serial numbers are invalid, or the client has already acknowledged this response.
        """
        session = self._find(id_)
        session.used = self.now
        if not 0 < lowest <= serial:
            raise UsageError(
                f"session {id_}: command {serial} reports {lowest} as the lowest pending serial number"
            )
        if lowest > session.lowest:
            self.size -= session.forget_below(lowest)
        known = session.outcomes.get(serial)
        if known is not None:
            return known
        if serial < session.lowest:
            raise UsageError(
                f"session {id_}: command {serial} is late: the client has acknowledged all responses below "
                f"{session.lowest}"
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
                f"session {id_} was closed because it kept sending commands that were rejected"
            )
        refusal = Outcome(REFUSED, b"")
        self._remember(session, serial, refusal)
        return refusal

    def leave(self, id_: int, serial: int, outcome: Outcome) -> None:
        """Store the outcome of a command for which `enter` returned None."""
        session = self._sessions[id_]
        invariant(serial not in session.outcomes, "a command was executed twice")
        self._remember(session, serial, outcome)

    def settle(self, call: Call, outcome: Outcome) -> None:
        """Store the outcome of a call that the leader has run, unless its session has ended meanwhile."""
        if (session := self._sessions.get(call.session)) is not None:
            session.used = self.now
            if call.lowest > session.lowest:
                self.size -= session.forget_below(call.lowest)
            if call.serial not in session.outcomes:
                self._remember(session, call.serial, outcome)

    def disposable(self, now: int) -> Sessions:
        """Return the sessions as of a later time, for `enter`, `leave` and `close`. These stay unchanged."""
        return _Disposable(self, now)

    def _remember(self, session: _Session, serial: int, outcome: Outcome) -> None:
        session.outcomes[serial], size = outcome, outcome.size
        session.size += size
        self.size += size

    def outcome(self, id_: int, serial: int) -> Outcome | None:
        """Return the cached outcome of a command, if there is one. This changes nothing."""
        session = self._sessions.get(id_)
        return None if session is None else session.outcomes.get(serial)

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
                [outcome.call for _, outcome in sorted(one.outcomes.items())],
                [outcome.exact for _, outcome in sorted(one.outcomes.items())],
            )
            for _, one in sorted(self._sessions.items())
        ]

    def stored(self, level: int) -> list[tuple[object, ...]]:
        """Return `records` with the fields that the snapshots of a feature level have."""
        missing = None
        if level < Since.CALL_CHECKSUMS:  # compat-data: 0.2
            missing = -2
        elif level < Since.EXACT_OUTCOMES:  # compat-data: 0.3
            missing = -1
        return [msgspec.structs.astuple(each)[:missing] for each in self.records()]

    @classmethod
    def from_records(cls, now: int, records: Iterable[SessionRecord]) -> Sessions:
        """Restore the sessions from a snapshot."""
        sessions = cls()
        sessions.now = now
        for record in records:
            session = _Session(record.id, record.timeout, record.used)
            session.lowest = record.lowest
            calls, exact = iter(record.calls), iter(record.exact)
            for serial, outcome in record.outcomes:
                sessions._remember(session, serial, Outcome(*outcome, next(exact, b""), next(calls, 0)))
            sessions._add(session)
        return sessions


class _Disposable(Sessions):
    """Copies each session when it is first needed."""

    def __init__(self, source: Sessions, now: int) -> None:
        super().__init__()
        self.now, self.size = now, source.size
        self._source = source._sessions
        self._copied: set[int] = set()

    def _copy(self, id_: int) -> None:
        if id_ not in self._copied and (original := self._source.get(id_)) is not None:
            self._copied.add(id_)
            session = _Session(id_, original.timeout, original.used)
            session.lowest, session.size = original.lowest, original.size
            session.outcomes = original.outcomes.copy()
            self._add(session)
            self.advance(self.now)

    def _find(self, id_: int) -> _Session:
        self._copy(id_)
        return super()._find(id_)

    def close(self, id_: int) -> None:
        self._copy(id_)
        super().close(id_)
