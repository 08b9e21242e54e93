"""A program with a global session. Its commands follow a script, so that they can do anything wrong."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

import oarlock
from oarlock.machine.versions import encode_switch
from oarlock.sqlalchemy import engine
from tests.sqlite.members import Leader


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    name: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]


class Refusal(Exception):
    pass


held: list[Account | None] = []
"""Keeps objects in their sessions, as a traceback or a cycle of references would."""


def follow(steps: list[Any], session: Session, call: Callable[[list[Any]], Any]) -> list[int]:
    """Run a script, and return the balances that it has seen."""
    seen = []
    for verb, *rest in steps:
        match verb, rest:
            case "open", [name, cents]:
                session.add(Account(name=name, cents=cents))
            case "add" | "look" | "delete", [name, *cents]:
                held.append(account := session.get(Account, name))
                if account is None:
                    raise Refusal(name)
                seen.append(account.cents)
                if verb == "add":
                    account.cents += cents[0]
                elif verb == "delete":
                    session.delete(account)
            case "interest", []:
                session.execute(sa.update(Account).values(cents=Account.cents + 1))
            case "call", [inner]:
                seen += call(inner)
            case "try", [inner]:
                with suppress(Refusal):
                    seen += call(inner)
            case "raise", []:
                raise Refusal("not enough money")
            case _:
                getattr(session, verb)()
    return seen


def bank_with(**options: Any) -> Any:
    class Bank(oarlock.SqliteMachine, version=2):
        SESSION: Any = scoped_session(sessionmaker(**options))

        @oarlock.upgrade(to=2)
        def create(self) -> None:
            Base.metadata.create_all(engine(self))
            self.run([["open", "ann", 100], ["open", "bob", 100], ["commit"]])

        @oarlock.command
        def run(self, steps: list[Any]) -> list[int]:
            self.SESSION.bind = engine(self)
            return follow(steps, self.SESSION, self.run)

        @oarlock.query
        def read(self, steps: list[Any]) -> list[int]:
            self.SESSION.bind = engine(self)
            return follow(steps, self.SESSION, self.read)

        @oarlock.query
        def balances(self) -> dict[str, int]:
            return dict(self.db.execute("select name, cents from accounts"))

    return Bank


class Teller(Leader):
    def __init__(self, cls: Any = None, **options: Any) -> None:
        held.clear()
        self.cls = cls or bank_with(**options)
        super().__init__(self.cls())
        assert self.apply(encode_switch(2)) == [2]

    def run(self, *steps: Any) -> Any:
        return self.submit(self.cls.run, list(steps))

    def read(self, *steps: Any) -> Any:
        return self.adapter.backend.read(lambda: self.machine.read(list(steps)))

    def abandon(self, *steps: Any) -> None:
        """Run a command in a batch that is never logged, as on a leader that is deposed."""
        self.adapter.executor.execute([self.encode(self.cls.run, list(steps))], self.adapter.applied_index)

    def balances(self) -> dict[str, int]:
        return self.machine.balances()
