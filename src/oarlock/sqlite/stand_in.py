"""A class that stands in for any `SqliteMachine` where only logged statements are applied."""

from collections.abc import Iterator

from oarlock.errors import DECODE_ERRORS, IncompatibleCode
from oarlock.machine.versions import VERSION_MAX
from oarlock.sqlite.backend import split_snapshot
from oarlock.sqlite.machine import SqliteMachine


def stand_in(stored: str) -> type[SqliteMachine]:
    """Return a class without commands that has a schema, and accepts every version."""

    class Database(SqliteMachine, version=VERSION_MAX):
        schema = stored

    return Database


def schema_in(chunks: Iterator[bytes]) -> str:
    """Return the schema of the class that has written a snapshot. Raises `IncompatibleCode`."""
    try:
        return split_snapshot(chunks)[0].schema
    except DECODE_ERRORS as error:
        raise IncompatibleCode(f"cannot read the snapshot: {error}") from None
