"""Oarlock's exception hierarchy, and `invariant` for detecting internal bugs.

::

    OarlockError
    ├── InvariantViolated          a bug in Oarlock: please report it
    │   └── LogForked              the leader lacks committed entries, because a majority had stale data
    ├── UsageError                 an argument, flag, file or address is wrong
    │   ├── NotAvailable           a resource named in the settings does not exist yet
    │   └── HistoryError           a history that cannot be checked (in oarlock.linearizability)
    ├── ResultTooLarge             the command was applied, but its result cannot be sent
    ├── StorageError
    │   ├── CorruptLog             the log is damaged, and not just by an interrupted write
    │   ├── CorruptSnapshot
    │   ├── IncompatibleCode       the state machine's code does not fit the log or the snapshot
    │   ├── DataDirError           this member cannot use the data directory
    │   │   └── DataLost           the data is lost or stale, so this member rejoins as a new member
    │   └── DiskFailure            a write or sync failed: the process must exit
    │       └── DiskFull
    ├── WireError                  a peer broke the protocol
    ├── SnapshotUnavailable        the peer does not have the requested snapshot
    ├── RequestError               a command or query failed
    │   ├── NotLeader
    │   ├── Busy                   a limit was reached: try again later
    │   │   └── OutOfSpace         this member's disk is full
    │   ├── RequestTimeout
    │   │   ├── LockHeld           no outage: others hold the lock
    │   │   └── QueueEmpty         no outage: there is no item
    │   ├── OutcomeUnknown         the command may or may not be applied
    │   ├── CommandFailed          the command raised an exception
    │   ├── SessionExpired
    │   ├── WrongVersion           the cluster's state machine version does not allow the request
    │   ├── ChangeRefused          a membership change or leadership transfer is not allowed
    │   └── Stopped                this member is stopping or has stopped
    ├── Lost                       another process may have taken over
    │   ├── LeadershipLost         this member may no longer be the leader: see `Replica.leadership`
    │   ├── LockLost               the lease of a lock, a semaphore or a task may have expired
    │   └── LeaseLost              a lease has ended, along with its lock or leadership (in oarlock.client)
    ├── ConditionFailed            a condition of a transaction does not hold
    ├── MessagesMissed             a consumer's subscription has a gap
    ├── Retry, Reject              raised by a job's handler: retry after a delay, or never
    ├── RpcError                   a gRPC call failed (in oarlock.rpc.grpc)
    ├── Full                       a replicated collection is full (in oarlock.batteries)
    ├── CaptureFailed              the state could not be captured for a snapshot (in oarlock.machine)
    ├── StormFailed                a state machine has failed its test (in oarlock.sim)
    └── Compacted                  a watch needs compacted revisions (in oarlock.client)
        └── ClusterRestored        a watch cannot resume, because the cluster was restored or replaced

Exceptions expose their details as attributes, so that no program has to parse error messages. Each has a
`code`, and `outcome_unknown` of a `RequestError` says whether the command may still be applied.
"""

import enum
import math
from pathlib import Path
from typing import Any, Protocol, cast

import msgspec

DECODE_ERRORS = (msgspec.MsgspecError, ValueError, RecursionError, OverflowError)
"""All exceptions that msgspec raises for invalid data. Text that is not UTF-8 causes a `ValueError`."""


class _DefaultCode:
    """Provides `OarlockError.code`, and yields to a `code` that a program's own subclass has.

    A plain class attribute would become the default of a dataclass's field, and would hide that of a mixin.
    """

    def __get__(self, error: OarlockError | None, owner: type) -> str:
        if error is None:
            raise AttributeError("an error has a code, but its class has none")
        return getattr(super(OarlockError, error), "code", error._code)


class OarlockError(Exception):
    """Base class of all exceptions that Oarlock raises on purpose.

    Attributes:
        code: What has happened, as a word that stays the same in later releases, unlike the message. Each
            public class has its own code, and some errors have a more specific one: see the reference.
    """

    code = cast(str, _DefaultCode())
    _code = "oarlock_error"


def with_code[Error: OarlockError](error: Error, code: str) -> Error:
    """Give an error a more specific code than that of its class, and return the error."""
    error.code = code
    return error


class InvariantViolated(OarlockError):
    """A bug in Oarlock has violated a safety invariant. The process must not continue."""

    _code = "invariant_violated"


class LogForked(InvariantViolated):
    """The leader lacks committed entries.

    The cause is either a bug, or a majority of members that was started with stale data.

    Attributes:
        same_term: Whether the conflicting entries have the same term, which thus had two leaders.
    """

    _code = "log_forked"

    def __init__(self, *args: object, same_term: bool = False) -> None:
        super().__init__(*args)
        self.same_term = same_term


def invariant(condition: object, message: str) -> None:
    """Raise `InvariantViolated` if the condition is false. ``python -O`` does not disable the check."""
    if not condition:
        raise InvariantViolated(message)


class UsageError(OarlockError):
    """The caller made a mistake. The message is one line that says what to do."""

    _code = "usage_error"


class NotAvailable(UsageError):
    """A resource named in the settings, such as a DNS record, does not exist yet. A retry may succeed."""

    _code = "not_available"


class ResultTooLarge(OarlockError):
    """The command was applied, but its result is too large to send to this process. Do not repeat it.

    This is neither a `UsageError` nor a `RequestError`, whose handlers may assume that nothing has happened.
    """

    _code = "result_too_large"


class StorageError(OarlockError):
    """Base class of problems with stored data, such as damage, a locked directory or a full disk."""

    _code = "storage_error"


_AFTER_DAMAGE = (
    "This member gets the data from the other members once a majority of the cluster is running without it. "
    "If that is impossible, run `oarlock member recover` on an intact member, or restore a backup"
)


class CorruptLog(StorageError):
    """The log is damaged, and an interrupted write cannot be the cause. Nothing was changed.

    Attributes:
        path: The damaged file.
        offset: The position in bytes at which the damage begins.
        reason: What is wrong at this position.
    """

    _code = "corrupt_log"

    def __init__(self, path: Path | str, offset: int, reason: str) -> None:
        self.path = Path(path)
        self.offset = offset
        self.reason = reason
        super().__init__(
            f"{path}: corrupt at offset {offset}: {reason}; this is not a torn write, so nothing was "
            f"removed. {_AFTER_DAMAGE}"
        )


class CorruptSnapshot(StorageError):
    """A stored snapshot is damaged, or the state machine cannot read it. Nothing was changed.

    Attributes:
        path: The damaged file.
        reason: What is wrong with the file.
    """

    _code = "corrupt_snapshot"

    def __init__(self, path: Path | str, reason: str) -> None:
        self.path = Path(path)
        self.reason = reason
        super().__init__(f"{path}: the snapshot is damaged: {reason}. {_AFTER_DAMAGE}")


class DataDirError(StorageError):
    """The data directory is in use, is not writable, or belongs to another member, cluster or version."""

    _code = "data_dir_error"


class DataLost(DataDirError):
    """This member's data is lost or stale. The member can rejoin with a new ID.

    Attributes:
        peer_urls: Peer URLs of members that are known to be running, in addition to those in the settings.
    """

    _code = "data_lost"

    def __init__(self, message: str, peer_urls: tuple[str, ...] = ()) -> None:
        self.peer_urls = peer_urls
        super().__init__(message)


LOST_DATA = (DataLost, CorruptLog, CorruptSnapshot)
"""Errors after which a member's data is unusable, but the member can rejoin with a new ID."""


class DiskFailure(StorageError):
    """A write or sync failed. The process must exit.

    Failed writes are never retried, because the contents of the disk are unknown afterwards.
    """

    _code = "disk_failure"


class DiskFull(DiskFailure):
    """The disk is full. The writes that failed for lack of disk space were never acknowledged."""

    _code = "disk_full"


class IncompatibleCode(StorageError):
    """The state machine's code is incompatible with the log or the snapshot. The data is intact.

    The message names the command, field or version. The member resumes once it is restarted with a compatible
    version of the state machine.
    """

    _code = "incompatible_code"


class WireError(OarlockError):
    """A peer sent bytes that break the protocol. Only the connection to that peer is closed."""

    _code = "wire_error"


class Lost(OarlockError):
    """Base class of `LockLost`, `LeaseLost` and `LeadershipLost`: another process may have taken over."""

    _code = "lost"


class LeadershipLost(Lost):
    """This member has stepped down, or can no longer confirm that it is the leader."""

    _code = "leadership_lost"


class LockLost(Lost):
    """The lease on a lock, a semaphore or a task may have expired, so another process may be the holder."""

    _code = "lock_lost"


class SnapshotUnavailable(OarlockError):
    """The peer does not have the requested snapshot."""

    _code = "snapshot_unavailable"


_NOTHING_DONE = "; nothing was done"
_IT_IS_UNKNOWN = "; it may still be applied"
_COMMAND_IS_UNKNOWN = "; the command may still be applied"


def without_outcome(message: str) -> str:
    """Return the message of a `RequestError` without its command's outcome, to explain other requests."""
    return message.replace(_NOTHING_DONE, "").replace(_IT_IS_UNKNOWN, "").replace(_COMMAND_IS_UNKNOWN, "")


class RequestError(OarlockError):
    """A command or query did not succeed.

    Attributes:
        outcome_unknown: Whether the command may still be applied.
    """

    _code = "request_error"
    outcome_unknown = False


class NotLeader(RequestError):
    """This member cannot serve the request, because it is not the leader. Nothing was done.

    Attributes:
        leader_id: The ID of the leader, or 0 if it is unknown.
    """

    _code = "not_leader"

    def __init__(self, leader_id: int = 0) -> None:
        self.leader_id = leader_id
        super().__init__(f"not the leader (leader: {leader_id:x})" if leader_id else "no leader is known")


class Busy(RequestError):
    """A limit was reached, for example the number of waiting requests.

    The request had no effect: try again later.
    """

    _code = "busy"
    _lasting = False
    """Whether a retry may never succeed, as at the limits on waiting callers and on disk space."""
    _is_final = False
    """Whether a session must not repeat the command, which would then run after its caller's later ones."""
    _losses = 0
    """How often the command was lost with a leader during this attempt."""


class OutOfSpace(Busy):
    """This member's disk is full, or the members' disks have no room for more data. Nothing was done."""

    _code = "out_of_space"


class RequestTimeout(RequestError):
    """The request timed out. `outcome_unknown` says whether the command may still be applied."""

    _code = "request_timeout"
    _what = "no answer"
    _why = ""

    def __init__(self, seconds: float, outcome_unknown: bool, why: str = "") -> None:
        self.seconds = seconds
        self.outcome_unknown = outcome_unknown
        outcome = _IT_IS_UNKNOWN if outcome_unknown else _NOTHING_DONE
        # The reason may be the text of another request's timeout, whose outcome is not this one's.
        self._why = why = without_outcome(why)
        super().__init__(f"{self._what} within {seconds:g} s{outcome}" + (f": {why}" if why else ""))


class LockHeld(RequestTimeout):
    """Others held the lock, or all permits, until the timeout. The cluster itself was reachable."""

    _code = "lock_held"
    _what = "not acquired"


class QueueEmpty(RequestTimeout):
    """No item became available in the queue before the timeout. The cluster itself was reachable."""

    _code = "queue_empty"
    _what = "no item"


class OutcomeUnknown(RequestError):
    """The command was sent, but its outcome is unknown.

    The command may have been applied already, or may be applied later.
    """

    _code = "outcome_unknown"
    outcome_unknown = True
    _losses = 1
    """As for `Busy`. It is 0 if the member has announced its stop, and was not running the command."""


class CommandFailed(RequestError):
    """The state machine raised an exception while it applied the command. Every member sees this failure.

    The exception is the `__cause__`, unless a retry has come too late for it. `code` is the same either way:
    "full" if the exception is `Full`.
    """

    _code = "command_failed"


class SessionExpired(RequestError):
    """The client session has expired or never existed. This call did not execute the command.

    If the call was a retry, the cluster no longer knows whether an earlier attempt executed the command (Raft
    dissertation, 6.3).
    """

    _code = "session_expired"


class WrongVersion(RequestError):
    """The cluster's version of the state machine does not allow this request. Nothing was done.

    Attributes:
        needed: The later version of the state machine that would allow the request, or 0.
        is_outdated: Whether the caller has to change, so that it would wait in vain for a deployment.
    """

    _code = "wrong_version"
    is_outdated: bool = False

    def __init__(self, message: str, needed: int = 0, *, is_outdated: bool = False) -> None:
        self.needed, self.is_outdated = needed, is_outdated
        super().__init__(message)


class ChangeReason(enum.IntEnum):
    """The reason for which a membership change or leadership transfer was rejected.

    Members of different versions send these numbers to each other, so a reason must keep its number.
    """

    IN_PROGRESS = 1
    """Another change is not committed yet, or the leader has not committed an entry yet: try again."""
    NOT_FOUND = 2
    """There is no such member."""
    ALREADY_THERE = 3
    """An existing member already has the same ID, name or peer URL."""
    WAS_REMOVED = 4
    """The member was removed, and its ID cannot be reused."""
    NOT_A_LEARNER = 5
    """Only learners can be promoted."""
    NOT_CAUGHT_UP = 6
    """The learner's log is still behind the leader's (dissertation 4.2.1)."""
    NO_QUORUM = 7
    """Too few of the remaining voters are connected to the leader."""
    LAST_VOTER = 8
    """The last voter cannot leave."""
    OUTDATED = 9
    """The membership has changed since the caller last read it."""
    INVALID = 10
    """The change contradicts itself."""
    NO_TARGET = 11
    """There is no transfer target: the chosen member is a non-voter, is disconnected, or does not exist."""
    ABORTED = 12
    """The leadership transfer timed out, and the old leader remains the leader."""


class ChangeRefused(RequestError):
    """A membership change or leadership transfer was rejected. Nothing was changed.

    Attributes:
        reason: The reason as a `ChangeReason`, so that a program need not parse the message.
    """

    _code = "change_refused"

    def __init__(self, reason: ChangeReason, message: str) -> None:
        self.reason = reason
        super().__init__(message)


class Stopped(RequestError):
    """This member is stopping or has stopped.

    Attributes:
        outcome_unknown: Whether the command may still be applied.
    """

    _code = "stopped"

    def __init__(self, message: str = "the replica has stopped", outcome_unknown: bool = False) -> None:
        self.outcome_unknown = outcome_unknown
        super().__init__(message + _COMMAND_IS_UNKNOWN if outcome_unknown else message)


class ConditionFailed(OarlockError):
    """A condition of a transaction does not hold, so none of its steps was applied.

    Attributes:
        condition: The first such condition, as `require`, `require_absent` or `acknowledge` has returned it.
    """

    _code = "condition_failed"

    def __init__(self, message: str, condition: Any = None) -> None:
        self.condition = condition
        super().__init__(message)


class MessagesMissed(OarlockError):
    """A consumer has missed messages, or may have. It is still subscribed, and continues after the gap.

    Attributes:
        channels: The names of the channels.
    """

    _code = "messages_missed"

    def __init__(self, channels: list[str]) -> None:
        self.channels = channels
        super().__init__(channels)

    def __str__(self) -> str:
        return (
            f"this consumer may have missed messages of {self.channels}: it has fallen too far behind, has "
            "lost its lease, or cannot read them"
        )


class _Timedelta(Protocol):
    def total_seconds(self) -> float: ...


class Retry(OarlockError):
    """Raised by a job's handler to fail the attempt, and to choose the delay before the next one.

    Attributes:
        delay: The delay in seconds. None: the worker's `retry_delay` applies, as after any failure.
    """

    _code = "retry"

    def __init__(self, reason: str = "", *, delay: float | _Timedelta | None = None) -> None:
        self.delay: float | None = None
        if delay is not None:
            self.delay = float(delay) if isinstance(delay, int | float) else delay.total_seconds()
        if self.delay is not None and not 0 <= self.delay < math.inf:
            raise UsageError(f"a delay must be a finite number of seconds from 0, not {delay}")
        super().__init__(reason)


class Reject(OarlockError):
    """Raised by a job's handler to make the job a dead letter, without further attempts."""

    _code = "reject"
