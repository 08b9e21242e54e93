"""Distinguishes transient errors from those that need an operator.

A supervisor restarts a member after exit code 1, but not after exit code 2. Exit code 2 is therefore for
permanent errors.
"""

import errno
import socket

from oarlock.errors import NotAvailable

_TRANSIENT = frozenset(
    {
        *(errno.EADDRINUSE, errno.EAGAIN, errno.EBUSY),  # another process has the port or the lock
        *(errno.EADDRNOTAVAIL, errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH),
        *(errno.EIO, errno.ENODEV, errno.ENXIO, errno.ENOTCONN, errno.ESTALE),  # disks
        *(errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.ENOSPC, errno.EDQUOT),
    }
)


def is_transient(error: BaseException | None) -> bool:
    """Return whether the error, or one of its causes, may clear up by the next start."""
    while error is not None:
        if isinstance(error, NotAvailable | ConnectionError | TimeoutError | socket.gaierror):
            return True
        if isinstance(error, OSError) and error.errno in _TRANSIENT:
            return True
        error = error.__cause__ or error.__context__  # `raise … from None` keeps the context
    return False
