"""Which context variables a query takes from its caller."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

import pytest
from flask import Flask, current_app, g
from sqlalchemy import event, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from werkzeug.local import LocalProxy

import oarlock
from oarlock.flask import FlaskMachine
from oarlock.library.context.caller import CallerVariables
from oarlock.library.context.reads import variables_of
from oarlock.machine.declare import queries_of
from oarlock.sqlalchemy import engine
from tests.library.context import tenancy

TENANT: ContextVar[Any] = ContextVar("tenant", default=None)
REQUEST: ContextVar[str] = ContextVar("request", default="")
current_tenant, tenant_proxy = TENANT.get, LocalProxy(TENANT)


class RequestFilter(logging.Filter):
    def filter(self, record: logging.LogRecord) -> bool:
        record.request = REQUEST.get()
        return True


log = logging.getLogger(__name__)
log.addFilter(RequestFilter())


class Locals:
    def __init__(self) -> None:
        self.tenant, self.request = TENANT, REQUEST


LOCALS = Locals()


@dataclass
class Line:
    owner: str

    @property
    def is_visible(self) -> bool:
        return bool(self.owner == TENANT.get())


@dataclass
class Order:
    lines: list[Line]
    request: str = field(default_factory=REQUEST.get)


class Rules:
    def allows(self) -> bool:
        return bool(TENANT.get())


def read() -> Any:
    return TENANT.get()


@contextmanager
def acting_as(who: str | None) -> Iterator[None]:
    token = TENANT.set(who)
    try:
        yield
    finally:
        TENANT.reset(token)


class Scope:
    def __init__(self, who: str) -> None:
        self.who = who

    def __enter__(self) -> None:
        self.token = TENANT.set(self.who)

    def __exit__(self, *_: object) -> None:
        TENANT.reset(self.token)

    @staticmethod
    def current() -> Any:
        return TENANT.get()


def scoped(method: Callable[..., Any]) -> Any:
    @wraps(method)
    def call(self: Any, who: str) -> Any:
        with TENANT.set(who):
            return method(self, who)

    return call


class Shop(oarlock.StateMachine):
    """The first word of a query's name says what it does with the variable."""

    orders: dict[str, Order]

    def __init__(self) -> None:
        self.orders, self.rules = {}, Rules()

    def _own(self) -> Any:
        return read()

    def _of(self, who: str) -> Any:
        with TENANT.set(who):
            return read()

    @oarlock.command
    def add(self, who: str) -> None:
        self.orders[TENANT.get()] = Order([Line(who)])

    @oarlock.query
    def get(self) -> Any:
        return read()

    @oarlock.query
    def inherits_directly(self) -> Any:
        return TENANT.get()

    @oarlock.query
    def inherits_in_a_method(self) -> Any:
        return self._own()

    @oarlock.query
    def inherits_in_another_query(self) -> Any:
        return self.get()

    @oarlock.query
    def inherits_in_the_state(self) -> Any:
        return [line.is_visible for each in self.orders.values() for line in each.lines]

    @oarlock.query
    def inherits_in_a_helper(self) -> Any:
        return self.rules.allows()

    @oarlock.query
    def inherits_by_a_bound_method(self) -> Any:
        return current_tenant()

    @oarlock.query
    def inherits_by_a_proxy(self) -> Any:
        return str(tenant_proxy)

    @oarlock.query
    def inherits_by_an_attribute(self) -> Any:
        return LOCALS.tenant.get()

    @oarlock.query
    def inherits_from_a_class_that_can_set(self) -> Any:
        return Scope.current()

    @oarlock.query
    def inherits_before_a_block(self) -> Any:
        own = read()
        with acting_as(None):
            return own, read()

    @oarlock.query
    def inherits_after_a_block(self) -> Any:
        with TENANT.set(None):
            total = read()
        return total, read()

    @oarlock.query
    def inherits_after_a_reset(self, who: str) -> Any:
        token = TENANT.set(who)
        other = read()
        TENANT.reset(token)
        return other, read()

    @oarlock.query
    def inherits_beside_a_method_that_sets(self, who: str) -> Any:
        return self._of(who), self._own()

    @oarlock.query
    def inherits_without_an_argument(self, who: str = "") -> Any:
        if who:
            TENANT.set(who)
        return read()

    @oarlock.query
    def inherits_as_a_fallback(self, who: str = "") -> Any:
        TENANT.set(who or TENANT.get())
        return read()

    @oarlock.query
    def sets_plainly(self, who: str) -> Any:
        if not who:
            raise ValueError(who)
        TENANT.set(who.lower())
        return [read() for _ in self.orders]

    @oarlock.query
    def sets_a_constant(self) -> Any:
        with TENANT.set(None):
            if self.orders:
                return None
            found = self._own()
        return str(found)

    @oarlock.query
    def sets_and_resets(self, who: str) -> Any:
        token = TENANT.set(who)
        try:
            return read()
        finally:
            TENANT.reset(token)

    @oarlock.query
    def sets_in_a_loop(self, names: list[str]) -> Any:
        found = []
        for who in names:
            with acting_as(who):
                found.append(read())
        return found

    @oarlock.query
    def sets_with_a_class(self, who: str) -> Any:
        with Scope(who):
            return Scope.current()

    @oarlock.query
    def sets_in_a_method(self, who: str) -> Any:
        return self._of(who)

    @oarlock.query
    def sets_by_an_attribute(self, tenant: str) -> Any:
        LOCALS.tenant.set(tenant)
        return LOCALS.tenant.get()

    @oarlock.query
    @scoped
    def sets_in_a_decorator(self, who: str) -> Any:
        return read()

    @oarlock.query
    def ignores_what_a_log_reads(self) -> None:
        log.debug("asked")

    @oarlock.query
    def ignores_methods_with_the_same_names(self) -> Any:
        found = set()
        found.add(self.orders.get("a") is None)
        return found


@pytest.mark.parametrize("query", queries_of(Shop), ids=lambda query: query.__name__)
def test_a_query_inherits_what_it_reads_without_having_set_it(query: Any) -> None:
    expected = {"sets": ((TENANT,), ()), "ignores": ((), ())}
    word = query.__name__.partition("_")[0]
    assert variables_of(Shop(), query)[:2] == expected.get(word, ((TENANT,), (TENANT,)))


def test_a_variable_is_found_in_a_module_in_a_part_and_in_an_override() -> None:
    class Branch(oarlock.StateMachine):
        @oarlock.query
        def region(self) -> str:
            return tenancy.REGION.get()

    class Firm(oarlock.StateMachine):
        def __init__(self) -> None:
            self.branch = Branch()

        @oarlock.query
        def of_part(self) -> str:
            return self.branch.region()

        @oarlock.query
        def imported(self) -> str:
            return ""

    class Importing(Firm):
        @oarlock.query
        def imported(self) -> str:
            from .tenancy import REGION

            return REGION.get()

    variables = CallerVariables()
    assert variables.of(Firm(), Firm.imported).inherited == ()
    for query in (Firm.of_part, Firm.imported):
        assert variables.of(Importing(), query).inherited == (tenancy.REGION,)


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    text: Mapped[str] = mapped_column(primary_key=True)


class Notes(oarlock.SqliteMachine):
    schema = "create table notes (text varchar not null primary key)"

    @oarlock.query
    def with_orm(self) -> int:
        with Session(engine(self)) as session:
            return len(session.scalars(select(Note)).all())

    @oarlock.query
    def of(self, who: str) -> int:
        statement = select(Note)
        with Session(engine(self)) as session, TENANT.set(who):
            return len(session.scalars(statement).all())

    @oarlock.query
    def share(self) -> float:
        with Session(engine(self)) as session:
            with TENANT.set(None):
                total = session.query(Note).count()
            return session.query(Note).count() / total

    @oarlock.query
    def plain(self) -> int:
        return len(self.db.execute("select * from notes").fetchall())


class CallableListener:
    def __call__(self, *_: object) -> None:
        read()


@pytest.mark.parametrize(
    ("target", "name", "listener", "is_of_reads"),
    [
        (Session, "do_orm_execute", lambda state: read(), True),
        (Session, "do_orm_execute", CallableListener(), True),
        (Note, "load", lambda note, context: read(), True),
        (Session, "before_flush", lambda session, context, instances: read(), False),
    ],
)
def test_a_listener_counts_once_it_is_registered_and_only_for_the_orm(
    target: Any, name: str, listener: Any, is_of_reads: bool
) -> None:
    variables, notes = CallerVariables(), Notes()

    def inheriting() -> list[str]:
        return [each.__name__ for each in queries_of(Notes) if TENANT in variables.of(notes, each).inherited]

    assert inheriting() == []
    event.listen(target, name, listener)
    try:
        assert inheriting() == (["share", "with_orm"] if is_of_reads else [])
    finally:
        event.remove(target, name, listener)
    assert inheriting() == []


def test_the_listeners_of_each_new_session_cause_no_new_analysis() -> None:
    variables, notes, sessions, found = CallerVariables(), Notes(), [Session() for _ in range(4)], []
    for session in sessions:
        event.listen(session, "do_orm_execute", lambda state: None)
        found.append(variables.of(notes, Notes.with_orm))
    assert found[-1] is found[-2]


class Site(FlaskMachine):
    def create_app(self) -> Flask:
        raise AssertionError("the analysis runs nothing")

    @oarlock.query
    def title(self) -> Any:
        return current_app.config["TITLE"], g.get("user"), TENANT.get()


def test_the_variables_behind_the_proxies_of_flask_do_not_count() -> None:
    assert variables_of(Site(), Site.title).used == (TENANT,)
