"""`Savepoints`: lets a command undo a part of its changes, and nothing else.

SQLite never sees the application's names. Each savepoint is named after its depth, so no statement can reach
one of Oarlock's own, or one of the command that has called this one.
"""

import re
import sqlite3
from collections.abc import Callable
from dataclasses import dataclass

from oarlock.errors import UsageError
from oarlock.sqlite.schema import find_tokens, name_in

_STATEMENT = re.compile(
    r"""(?: (savepoint) | (release) (?:\0savepoint)? | (rollback) (?:\0transaction)? \0to (?:\0savepoint)? )
        \0 ( [^\W\d]\w* | ["'`[] [^\0]+ )""",
    re.VERBOSE | re.IGNORECASE,
)
"""Matches the tokens of a statement, joined by zero bytes."""


@dataclass(frozen=True, eq=False)
class Savepoint:
    """An open savepoint. One without a name is the transaction of an ORM, beyond which no name reaches."""

    name: str | None
    end_if_empty: Callable[[], bool] | None = None
    """For a transaction: tells whether it has changed nothing, and if so, lets its connection forget it."""


class Savepoints:
    """The open savepoints of one command. A nested command has its own.

    Args:
        run: Runs a statement, and logs it.
    """

    def __init__(self, run: Callable[[str], None]) -> None:
        self._run = run
        self.open: list[Savepoint] = []

    @property
    def has_transaction(self) -> bool:
        return any(each.name is None for each in self.open)

    def execute(self, sql: str) -> bool:
        """Run a SAVEPOINT, RELEASE or ROLLBACK TO. Return False for any other statement."""
        if not (found := _STATEMENT.fullmatch("\0".join(each[0] for each in find_tokens(sql)))):
            return False
        begins, releases, _, token = found.groups()
        if begins:
            self.begin(name_in(token))
        else:
            (self.release if releases else self.roll_back)(self._find(name_in(token)))
        return True

    def _find(self, name: str) -> Savepoint:
        for each in reversed(self.open):
            if each.name == name:
                return each
            if each.name is None:
                break
        raise sqlite3.OperationalError(f"no such savepoint: {name}")

    def begin(self, name: str | None, end_if_empty: Callable[[], bool] | None = None) -> Savepoint:
        savepoint = Savepoint(name, end_if_empty)
        self._run(f"savepoint s{len(self.open)}")
        self.open.append(savepoint)
        return savepoint

    def release(self, savepoint: Savepoint) -> None:
        depth = self.open.index(savepoint)
        self._run(f"release s{depth}")
        del self.open[depth:]

    def roll_back(self, savepoint: Savepoint) -> None:
        depth = self.open.index(savepoint)
        self._run(f"rollback to s{depth}")
        del self.open[depth + 1 :]

    def finish(self) -> None:
        """Keep the changes of the remaining savepoints, as COMMIT would."""
        # A DELETE that finds no row needs no commit.
        if self.open and (last := self.open[-1]).end_if_empty and last.end_if_empty():
            self.release(last)
        if self.has_transaction:
            raise UsageError(
                "a session or connection has written, but was neither committed nor closed: call its "
                "`commit()` before the method returns"
            )
        if self.open:
            self.release(self.open[0])
