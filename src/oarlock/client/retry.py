"""Decides whether a failed call may be repeated.

A read may always be repeated. A write may be repeated only if it was certainly not carried out. There are two
signs of that: the connection reports that the server did not process the write (`RpcError.not_processed`), or
the server's error message means that nothing was done.

If the outcome of a write is unknown, repeating it could undo a later change by another client. The caller
then gets `OutcomeUnknown`, and has to decide what to do.
"""

from __future__ import annotations

import enum

from oarlock.rpc.grpc import RpcError, StatusCode

_REFUSED = frozenset(
    {
        "etcdserver: no leader",
        "etcdserver: too many requests",
        "etcdserver: not capable",
        "etcdserver: another change of the membership is in progress",
    }
)
"""Messages with which the server refuses a request before it does anything; a retry may succeed."""
_NO = frozenset(
    {
        "etcdserver: unhealthy cluster",
        "etcdserver: re-configuration failed due to not enough started members",
        "etcdserver: request timed out, leader transfer took too long",
    }
)
"""Messages for requests that were not carried out and would be refused again; their codes do not say so."""
_WHO = frozenset(
    {
        "etcdserver: invalid auth token",
        "etcdserver: user name is empty",
        "etcdserver: revision of auth store is old",
    }
)
"""Messages with which the server refuses a request because the client has to log in again."""
_OPEN = frozenset(
    {
        StatusCode.UNAVAILABLE,
        StatusCode.DEADLINE_EXCEEDED,
        StatusCode.CANCELLED,
        StatusCode.INTERNAL,
        StatusCode.UNKNOWN,
    }
)
"""Codes that do not show whether the request was carried out. UNKNOWN comes from a server whose handler
failed half-way, and from HTTP errors of a proxy."""
_PASSING = frozenset({StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED})
"""Codes of temporary conditions, where another endpoint or a later attempt may succeed."""


class RetryDecision(enum.Enum):
    """The client's next step after an attempt to make a call has failed."""

    RETRY = enum.auto()
    UNKNOWN = enum.auto()
    """Do not repeat the call, because it may have been carried out."""
    LOG_IN = enum.auto()
    """Log in again, and repeat the call."""
    FINAL = enum.auto()
    """Do not repeat the call: the server refuses it."""


def judge(error: RpcError, *, write: bool) -> RetryDecision:
    """Decide what to do after an attempt that ended in `error`."""
    if error.message in _REFUSED or (error.not_processed and error.code in _PASSING):
        return RetryDecision.RETRY
    if error.message in _WHO:
        return RetryDecision.LOG_IN
    if error.message in _NO:
        return RetryDecision.FINAL
    if write:
        return (
            RetryDecision.UNKNOWN if error.code in _OPEN and not error.not_processed else RetryDecision.FINAL
        )
    return RetryDecision.RETRY if error.code in _PASSING else RetryDecision.FINAL
