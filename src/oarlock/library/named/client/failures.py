"""Describes a worker, and the failure of its attempt, for a job's history."""

import traceback

from oarlock.library.access import Access
from oarlock.library.named.state.job_messages import ERROR_BYTES_MAX, WORKER_BYTES_MAX, cut


def this_worker(access: Access) -> str:
    """Return the host and the process ID, as the owner of a lock has them."""
    return cut(access.new_owner().rpartition("/")[0], WORKER_BYTES_MAX)


def error_text(error: BaseException | str) -> str:
    """Return a text, or an exception with its frames, of which the innermost is first."""
    if isinstance(error, str):
        return cut(error, ERROR_BYTES_MAX)
    summary = cut("".join(traceback.format_exception_only(error)).rstrip(), ERROR_BYTES_MAX // 2)
    frames = [
        f"  at {frame.f_globals.get('__name__')}:{line} in {frame.f_code.co_qualname}"
        for frame, line in traceback.walk_tb(error.__traceback__)
    ]
    return cut("\n".join([summary, *reversed(frames)]), ERROR_BYTES_MAX)
