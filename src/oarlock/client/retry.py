"""Decides whether a failed call is safe to retry.

A read can always be retried. A write can be retried only if it certainly had no effect. Either the transport
(`RpcError.not_processed`) or the server's error tells the client that a write had no effect.

Retrying a write whose outcome is unknown could overwrite another client's later change. The client therefore
raises `OutcomeUnknown` for such a write, and the caller decides what to do.
"""

import enum

from oarlock.rpc.grpc import RpcError, StatusCode

_RETRYABLE = frozenset(
    {
        "etcdserver: no leader",
        "etcdserver: too many requests",
        "etcdserver: not capable",
        "etcdserver: another change of the membership is in progress",
    }
)
"""Errors for requests that were rejected without effect, where a retry may succeed."""
_FINAL = frozenset(
    {
        "etcdserver: unhealthy cluster",
        "etcdserver: re-configuration failed due to not enough started members",
        "etcdserver: request timed out, leader transfer took too long",
    }
)
"""Errors whose status codes look transient, but for which a retry would fail too.

A request that fails with one of these errors had no effect.
"""
_NEEDS_LOGIN = frozenset(
    {
        "etcdserver: invalid auth token",
        "etcdserver: user name is empty",
        "etcdserver: revision of auth store is old",
    }
)
"""Errors that require the client to log in again."""
_AMBIGUOUS = frozenset(
    {
        StatusCode.UNAVAILABLE,
        StatusCode.DEADLINE_EXCEEDED,
        StatusCode.CANCELLED,
        StatusCode.INTERNAL,
        StatusCode.UNKNOWN,
    }
)
"""Status codes that leave the outcome of a write unknown. The code UNKNOWN comes from a handler that failed
partway, or from a proxy's HTTP error."""
_TRANSIENT = frozenset({StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED})
"""Codes for transient conditions, where another endpoint or a later attempt may succeed."""


class RetryDecision(enum.Enum):
    """The client's next step after a failed attempt."""

    RETRY = enum.auto()
    UNKNOWN = enum.auto()
    """Do not retry: the call may have been applied."""
    LOG_IN = enum.auto()
    """Log in again, then retry."""
    FINAL = enum.auto()
    """Do not retry: the server rejected the call."""


def classify(error: RpcError, *, write: bool) -> RetryDecision:
    """Decide what to do after an attempt that failed with `error`."""
    if error.message in _RETRYABLE or (error.not_processed and error.code in _TRANSIENT):
        return RetryDecision.RETRY
    if error.message in _NEEDS_LOGIN:
        return RetryDecision.LOG_IN
    if error.message in _FINAL:
        return RetryDecision.FINAL
    if write:
        ambiguous = error.code in _AMBIGUOUS and not error.not_processed
        return RetryDecision.UNKNOWN if ambiguous else RetryDecision.FINAL
    return RetryDecision.RETRY if error.code in _TRANSIENT else RetryDecision.FINAL
