"""Which context variables a query takes from its caller."""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

import pytest
from flask import Flask, current_app, g
from sqlalchemy import Engine, bindparam, create_engine, event, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker
from werkzeug.local import LocalProxy

import oarlock
from oarlock.flask import FlaskMachine
from oarlock.library.context.caller import CallerVariables
from oarlock.library.context.reads import variables_of
from oarlock.machine.declare import queries_of
from oarlock.sqlalchemy import engine
from oarlock.sqlalchemy.engines import URL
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


@contextmanager
def maybe_as(who: str) -> Iterator[None]:
    if not who:
        yield
        return
    with TENANT.set(who):
        yield


def enter(who: str) -> None:
    if not who:
        return
    TENANT.set(who)


def enter_or_raise(who: str) -> None:
    if who:
        TENANT.set(who)
    else:
        raise ValueError(who)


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
    def inherits_beside_an_else(self, who: str) -> Any:
        if not who:
            limit = 1
        else:
            limit = 2
            TENANT.set(who)
        return read(), limit

    @oarlock.query
    def inherits_after_an_early_return(self, who: str) -> Any:
        enter(who)
        return read()

    @oarlock.query
    def inherits_after_an_early_yield(self, who: str) -> Any:
        with maybe_as(who):
            return read()

    @oarlock.query
    def inherits_beside_a_conditional_expression(self, who: str) -> Any:
        with nullcontext() if not who else TENANT.set(who):
            return sorted(read() for _ in self.orders)

    @oarlock.query
    def inherits_after_an_empty_loop(self, names: list[str]) -> Any:
        for who in names:
            TENANT.set(who)
        return read()

    @oarlock.query
    def inherits_after_an_exception(self, names: list[str]) -> Any:
        with suppress(IndexError):
            TENANT.set(names[0])
        return read()

    @oarlock.query
    def inherits_by_a_computed_name(self, how: str) -> Any:
        return getattr(self, f"_{how}")()

    @oarlock.query
    def sets_after_other_branches(self, who: str) -> Any:
        if not self.orders:
            return None
        limit = 1 if who else 2
        with TENANT.set(who):
            return read(), limit

    @oarlock.query
    def sets_or_raises(self, who: str) -> Any:
        enter_or_raise(who)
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


@pytest.mark.slow
@pytest.mark.parametrize("query", queries_of(Shop), ids=lambda query: query.__name__)
def test_a_query_inherits_what_it_reads_without_having_set_it(query: Any) -> None:
    expected = {"sets": ((TENANT,), ()), "ignores": ((), ())}
    word = query.__name__.partition("_")[0]
    assert variables_of(Shop(), query)[:2] == expected.get(word, ((TENANT,), (TENANT,)))


def test_a_special_method_of_the_state_counts() -> None:
    class Rows:
        def __iter__(self) -> Iterator[Any]:
            yield TENANT.get()

    class Table(oarlock.StateMachine):
        def __init__(self) -> None:
            self.rows = Rows()

        @oarlock.query
        def listed(self) -> Any:
            return sorted(self.rows)

        @oarlock.query
        def maybe_of(self, who: str) -> Any:
            with maybe_as(who):
                return sorted(self.rows)

        @oarlock.query
        def of(self, who: str) -> Any:
            with acting_as(who):
                return sorted(self.rows)

    found = [variables_of(Table(), each).inherited for each in (Table.listed, Table.maybe_of, Table.of)]
    assert found == [(TENANT,), (TENANT,), ()]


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


class TenantSession(Session):
    def scalars(self, statement: Any, *arguments: Any, **options: Any) -> Any:
        return super().scalars(statement.where(Note.text == TENANT.get()), *arguments, **options)


OWN_NOTES = select(Note).where(Note.text == bindparam("text", callable_=read))
tenant_sessions = scoped_session(sessionmaker(class_=TenantSession))
other_engine = create_engine("sqlite://")
other_sessions = sessionmaker(other_engine)
own_engine = create_engine(URL)


class Indirect(oarlock.SqliteMachine):
    schema = Notes.schema

    @oarlock.query
    def by_statement(self) -> int:
        return len(Session(engine(self)).scalars(OWN_NOTES).all())

    @oarlock.query
    def by_session_class(self) -> int:
        return len(tenant_sessions(bind=engine(self)).scalars(select(Note)).all())

    @oarlock.query
    def rebound(self) -> int:
        return other_sessions(bind=engine(self)).query(Note).count()


@pytest.mark.parametrize("query", [Indirect.by_statement, Indirect.by_session_class])
def test_the_code_inside_an_object_of_sqlalchemy_counts(query: Any) -> None:
    assert TENANT in variables_of(Indirect(), query).inherited


def test_the_session_factory_of_another_database_counts_for_a_query_that_uses_it() -> None:
    event.listen(other_sessions, "after_begin", listener := lambda *_: read())
    try:
        assert TENANT in variables_of(Indirect(), Indirect.rebound).inherited
    finally:
        event.remove(other_sessions, "after_begin", listener)


class CallableListener:
    def __call__(self, *_: object) -> None:
        read()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "name", "listener", "is_of_reads"),
    [
        (Session, "do_orm_execute", lambda state: read(), True),
        (Session, "do_orm_execute", CallableListener(), True),
        (Note, "load", lambda note, context: read(), True),
        (Engine, "before_cursor_execute", lambda *_: read(), True),
        (own_engine, "engine_connect", lambda connection: read(), True),
        (other_engine, "before_cursor_execute", lambda *_: read(), False),
        (other_sessions, "after_begin", lambda *_: read(), False),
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
