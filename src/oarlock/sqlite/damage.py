"""Tells the errors that hint at a damaged database from those of a disk that is merely full."""

import errno
import sqlite3

from oarlock.sqlite.connection import code_of


def hints_at_damage(error: BaseException) -> bool:
    if isinstance(error, OSError):
        return error.errno == errno.EIO
    # `sqlite3` raises a plain `DatabaseError` only for a corrupt file, as Oarlock's own checks do.
    return type(error) is sqlite3.DatabaseError or code_of(error) == sqlite3.SQLITE_IOERR
