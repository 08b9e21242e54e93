"""The outcomes of calls, as metrics and traces name them. There are few, so that they can be labels."""

from oarlock.errors import CommandFailed, RequestError, RequestTimeout, UsageError
from oarlock.machine.values.results import UnreadableResult


def outcome_of(error: BaseException | None) -> str:
    """Return the outcome of a call that has raised an exception, or has succeeded if that is None."""
    if error is None:
        return "ok"
    if not isinstance(error, Exception):
        return "cancelled"
    if isinstance(error, RequestTimeout):
        return "timeout"
    if isinstance(error, CommandFailed | UnreadableResult):
        return "failed"
    if isinstance(error, RequestError):
        return "unknown" if error.outcome_unknown else "refused"
    return "refused" if isinstance(error, UsageError) else "failed"
