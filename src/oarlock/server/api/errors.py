"""Maps Oarlock's errors to gRPC codes and to the error texts that etcd's clients expect.

Clients use these messages to decide whether to retry: "no leader" and "too many requests" mean that the
request had no effect. The error "timed out" means that the outcome of the request is unknown.
"""

import logging
from typing import Any

from oarlock import errors
from oarlock.errors import ChangeReason
from oarlock.rpc.grpc import RpcError, StatusCode
from oarlock.server.kv import errors as kv
from oarlock.server.kv.apply.txn_validation import DEPTH_MAX
from oarlock.server.kv.auth.errors import AuthReason, AuthRefused
from oarlock.server.kv.reads import RESPONSE_BYTES_MAX
from oarlock.server.kv.scan import TooManyKeys

_log = logging.getLogger("oarlock.etcd")

Status = tuple[StatusCode, str]

_PRECONDITION = StatusCode.FAILED_PRECONDITION
_INVALID = StatusCode.INVALID_ARGUMENT
_EXHAUSTED = StatusCode.RESOURCE_EXHAUSTED

MALFORMED = (StatusCode.INTERNAL, "grpc: error unmarshalling request")
REQUEST_TOO_LARGE = (_INVALID, "etcdserver: request is too large")
TOO_DEEP = (_INVALID, f"exceeded max depth: transactions can be nested at most {DEPTH_MAX} levels deep")
NO_SPACE = (_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
NO_LEADER = (StatusCode.UNAVAILABLE, "etcdserver: no leader")
TOO_MANY_REQUESTS = (_EXHAUSTED, "etcdserver: too many requests")
TIMED_OUT = (StatusCode.UNAVAILABLE, "etcdserver: request timed out")
LOST_WITH_LEADER = (
    StatusCode.UNAVAILABLE,
    "etcdserver: request timed out, possibly due to previous leader failure",
)
RESPONSE_TOO_LARGE = (
    _EXHAUSTED,
    "etcdserver: the answer is too large: ask for less at a time. The limit is 2 GiB, or "
    f"{RESPONSE_BYTES_MAX >> 20} MiB if the member has to hold the whole answer in memory, and half of that "
    "for a sorted range with a limit",
)
"""etcd has no error for an oversized response: it sends responses of up to 2 GiB, or runs out of memory."""
CORRUPT = (StatusCode.DATA_LOSS, "etcdserver: corrupt cluster")
LEASE_TTL_TOO_LARGE = (StatusCode.OUT_OF_RANGE, "etcdserver: too large lease TTL")
MEMBER_NOT_FOUND = (StatusCode.NOT_FOUND, "etcdserver: member not found")
PEER_URL_EXISTS = (_PRECONDITION, "etcdserver: Peer URLs already exists")
BAD_MEMBER_URLS = (_INVALID, "etcdserver: given member URLs are invalid")
NOT_A_LEARNER = (_PRECONDITION, "etcdserver: can only promote a learner member")
LEARNER_NOT_READY = (
    _PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
)
TOO_MANY_LEARNERS = (_PRECONDITION, "etcdserver: too many learner members in cluster")
UNHEALTHY = (StatusCode.UNAVAILABLE, "etcdserver: unhealthy cluster")
NOT_ENOUGH_MEMBERS = (
    StatusCode.UNKNOWN,  # etcd's source says FAILED_PRECONDITION, but this is what it sends
    "etcdserver: re-configuration failed due to not enough started members",
)
NOT_LEADER = (_PRECONDITION, "etcdserver: not leader")
BAD_TRANSFEREE = (_PRECONDITION, "etcdserver: bad leader transferee")
TRANSFER_TIMED_OUT = (StatusCode.UNKNOWN, "etcdserver: request timed out, leader transfer took too long")
CHANGE_IN_PROGRESS = (StatusCode.UNAVAILABLE, "etcdserver: another change of the membership is in progress")
"""This error is specific to Oarlock: in etcd, a concurrent membership change waits and times out."""

_CHANGE_REFUSED: dict[ChangeReason, Status] = {
    ChangeReason.IN_PROGRESS: CHANGE_IN_PROGRESS,
    ChangeReason.NOT_FOUND: MEMBER_NOT_FOUND,
    ChangeReason.ALREADY_THERE: PEER_URL_EXISTS,
    ChangeReason.WAS_REMOVED: MEMBER_NOT_FOUND,
    ChangeReason.NOT_A_LEARNER: NOT_A_LEARNER,
    ChangeReason.NOT_CAUGHT_UP: LEARNER_NOT_READY,
    ChangeReason.NO_QUORUM: UNHEALTHY,
    ChangeReason.LAST_VOTER: NOT_ENOUGH_MEMBERS,
    ChangeReason.NO_TARGET: BAD_TRANSFEREE,
    ChangeReason.ABORTED: TRANSFER_TIMED_OUT,
}
"""Maps the reason for rejecting a membership change or leadership transfer to etcd's error.

Reasons that only Oarlock's API extensions can cause are not listed, and keep their own error messages.
"""

_AUTH_REFUSED: dict[AuthReason, Status] = {
    AuthReason.NO_ROOT_USER: (_PRECONDITION, "etcdserver: root user does not exist"),
    AuthReason.NO_ROOT_ROLE: (_PRECONDITION, "etcdserver: root user does not have root role"),
    AuthReason.NOT_ENABLED: (_PRECONDITION, "etcdserver: authentication is not enabled"),
    AuthReason.USER_EXISTS: (_PRECONDITION, "etcdserver: user name already exists"),
    AuthReason.USER_EMPTY: (_INVALID, "etcdserver: user name is empty"),
    AuthReason.USER_NOT_FOUND: (_PRECONDITION, "etcdserver: user name not found"),
    AuthReason.ROLE_EXISTS: (_PRECONDITION, "etcdserver: role name already exists"),
    AuthReason.ROLE_EMPTY: (_INVALID, "etcdserver: role name is empty"),
    AuthReason.ROLE_NOT_FOUND: (_PRECONDITION, "etcdserver: role name not found"),
    AuthReason.ROLE_NOT_GRANTED: (_PRECONDITION, "etcdserver: role is not granted to the user"),
    AuthReason.PERMISSION_MISSING: (_INVALID, "etcdserver: permission not given"),
    AuthReason.PERMISSION_NOT_GRANTED: (_PRECONDITION, "etcdserver: permission is not granted to the role"),
    AuthReason.WRONG_PASSWORD: (_INVALID, "etcdserver: authentication failed, invalid user ID or password"),
    AuthReason.NO_PASSWORD: (
        StatusCode.UNKNOWN,
        "auth: authentication failed, password was given for no password user",
    ),
    AuthReason.DENIED: (StatusCode.PERMISSION_DENIED, "etcdserver: permission denied"),
    AuthReason.OLD_REVISION: (_INVALID, "etcdserver: revision of auth store is old"),
    AuthReason.INVALID_TOKEN: (StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token"),
    AuthReason.PROTECTED: (_INVALID, "etcdserver: invalid auth management"),
}
"""etcd's clients reauthenticate on "invalid auth token" and "revision of auth store is old"."""

_TABLE: dict[type[BaseException], Status] = {
    kv.KeyNotProvided: (_INVALID, "etcdserver: key is not provided"),
    kv.KeyNotFound: (_INVALID, "etcdserver: key not found"),
    kv.ValueProvided: (_INVALID, "etcdserver: value is provided"),
    kv.LeaseProvided: (_INVALID, "etcdserver: lease is provided"),
    kv.TooManyOperations: (_INVALID, "etcdserver: too many operations in txn request"),
    kv.DuplicateKey: (_INVALID, "etcdserver: duplicate key given in txn request"),
    kv.InvalidSortOption: (_INVALID, "etcdserver: invalid sort option"),
    kv.LeaseExists: (_PRECONDITION, "etcdserver: lease already exists"),
    kv.LeaseNotFound: (StatusCode.NOT_FOUND, "etcdserver: requested lease not found"),
    kv.FutureRevision: (StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
    kv.NoSpace: NO_SPACE,
    TooManyKeys: RESPONSE_TOO_LARGE,
    kv.Corrupt: CORRUPT,
    kv.Compacted: (StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"),
    errors.NotLeader: NO_LEADER,
    errors.Busy: TOO_MANY_REQUESTS,
    errors.OutOfSpace: NO_SPACE,
    errors.RequestTimeout: TIMED_OUT,
    errors.OutcomeUnknown: LOST_WITH_LEADER,
    errors.Stopped: (StatusCode.UNAVAILABLE, "etcdserver: server stopped"),
    errors.DiskFull: NO_SPACE,
}


def status_of(error: BaseException) -> Status:
    """The gRPC code and message for `error`, looked up by class; UNKNOWN if there is no match."""
    if isinstance(error, RpcError):
        return error.code, error.message
    if isinstance(error, errors.ChangeRefused):
        own = (_PRECONDITION, f"etcdserver: {error}")
        return _CHANGE_REFUSED.get(error.reason, own)
    if isinstance(error, AuthRefused):
        return _AUTH_REFUSED[error.reason]
    for kind in type(error).__mro__:
        if kind in _TABLE:
            return _TABLE[kind]
    return StatusCode.UNKNOWN, f"etcdserver: {error}"


def not_encoded(error: Exception, method: str) -> Status:
    """Log why a response cannot be encoded, and return the status that the client gets instead."""
    _log.error("%s: cannot encode the response", method, exc_info=error)
    text = "etcdserver: the request was executed, but its response cannot be encoded"
    if isinstance(error, MemoryError):
        text += ", because the member lacks the memory: ask for less at a time"
    return StatusCode.INTERNAL, text


def failure(result: Any, error: BaseException | None) -> BaseException:
    """Return a command's error: `error` if it is set, and otherwise the exception that the store returned."""
    if error is not None:
        return error
    return result if isinstance(result, BaseException) else TypeError(f"unexpected result {result!r}")
