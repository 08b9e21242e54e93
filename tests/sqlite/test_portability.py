"""While versions of SQLite differ, only the writes that compute the same values everywhere go on."""

import asyncio

import pytest

import oarlock
from oarlock.machine.ports import TakesLong, run_steps
from oarlock.sqlite.portability import Portability
from tests.sqlite.members import Follower, Leader, Script


class Shop(Script):
    schema = """
        create table log (total real, at default current_timestamp);
        create index by_total on log (total);
        create table users (id integer primary key);
        create table orders (user references users on delete cascade, net, gross as (round(net * 1.2, 2)));
        create table defaults (a, b default (round(2.675, 2)));
        create table checked (a check ("round"(a, 2) = a));
        create table indexed_ (a);
        create index by_rounded on indexed_ (round(a));
        create view revenue as select sum(total) as cents from log;
        create table events (a);
        create table terms (modifier);
        create trigger summed after insert on events begin insert into log (total) select * from revenue; end;
    """


@pytest.fixture
def leader() -> Leader:
    (leader := Leader(Shop())).adapter.backend.statement_log.mixture = "the members differ"
    return leader


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "function"),
    [
        ("insert into log (total) values (ROUND /* cents */ (2.675, 2))", "round"),
        ("update log set total = (select avg(id) from users)", "avg"),
        ("insert into log (total) select cents from revenue", "sum"),
        ("insert into events values (1)", "sum"),
        ("insert into orders (net) values (1)", "round"),
        ("insert into defaults (a) values (1)", "round"),
        ("insert into main.'checked' values (1)", "round"),
        ("insert into indexed_ values (1)", "round"),
        ("delete from users", "round"),
        ("insert into log (at) values (unixepoch('now', 'SUBSEC'))", "unixepoch"),
        ("insert into log (at) values (strftime('%F', 'now'))", "strftime"),
        ("insert into log (at) values (date('2027-01-10', 'end of month'))", "date"),
        ("insert into log (at) values (date('2027-01-10', 'end of ' || 'month'))", "date"),
        (
            "insert into log (at) select time('12:00', column1) from (values ('+1 hour'), ('next noon'))",
            "time",
        ),
        ("insert into log (at) values (strftime('%Y' || '%F', 'now'))", "strftime"),
        ("insert into log (at) values (unixepoch('subsec'))", "unixepoch"),
        ("create view due as select date(at, '+0001-02-03') from log", "date"),
        ("create view later as select 1 from log order by of_next_year(total)", "of_next_year"),
        ("create view short as select iif(total, max(1, 2)) from log", "iif"),
        ("create view parsed as select jsonb_extract(at, '$') from log", "jsonb_extract"),
        ("create view mean as select total(id) from users", "total"),
    ],
)
def test_a_write_with_a_differing_function_undoes_its_command(
    leader: Leader, sql: str, function: str
) -> None:
    with pytest.raises(oarlock.WrongVersion, match=rf"writes with {function}\(\).*the members differ"):
        leader.run("insert into users values (1)", sql, catches=True)
    assert leader.rows() == {}
    log = leader.adapter.backend.statement_log
    log.mixture = ""
    leader.run(sql)
    assert log.may_differ(leader.log[-1].data)


def test_bound_values_and_reads_go_on(leader: Leader) -> None:
    writes = ["insert into users values (1)", "insert into log (total) values (0.5)"]
    writes.append("update log set at = strftime('%Y-%m-%d %H:%M:%f', 'now', '+1 day')")
    assert leader.run(*writes, "update log set at = 'sum('", "select round(cents) from revenue") == [[1.0]]
    assert not leader.adapter.backend.statement_log.may_differ(leader.log[-1].data)


@pytest.mark.parametrize(
    "sql",
    [
        'create table t (a varchar(20), offset numeric(10, 2), "not" char(1), unique (a), check (a in (1)))',
        "create table t (a int, b decimal(3) default (1), foreign key (a) references users (id))",
        "alter table log add column match varchar(3)",
        "create unique index i on log (lower(at)) where not (total > 1)",
        "with a (x) as (values (1)), b (y) as not materialized (select 2) delete from terms where (1)",
        "insert into users as u (id) values (cast(? as char(9))) on conflict (id) do update set (id) = 2",
        "delete from log where exists (select 1 from posts('word')) and at not like (?) or (total) is (1)",
        "select count(*) filter (where 1) over (order by (1)) from json_each(?) join log using (at)",
        "update log set at = iif(json_valid(at), json_extract(at, '$.a'), coalesce(nullif(at, ''), 'floor'))",
        "update log set at = datetime(at, 'START OF MONTH', '-1.5 days', '+02:30', 'weekday 0', 'utc')",
    ],
)
def test_types_tables_and_keywords_are_no_unknown_functions(sql: str) -> None:
    assert Portability([("posts", "create virtual table posts using fts5(body)")]).function_in(sql) == ""


class Bills(Shop):
    @oarlock.command
    def bill(self, sql: str, modifier: str | None) -> None:
        self.db.execute(sql, (modifier,))


@pytest.mark.parametrize(
    "sql",
    [
        "insert into log (at) values (date('2027-01-10', ?))",
        "insert into terms values (?)",  # A trigger reads it from the column.
    ],
)
def test_a_bound_or_stored_modifier_is_judged_by_its_value(sql: str) -> None:
    log = (leader := Leader(Bills())).adapter.backend.statement_log
    leader.run(
        "create trigger due after insert on terms begin "
        "insert into log (at) values (date('2027-01-10', new.modifier)); end"
    )
    log.mixture = "the members differ"
    for known in ("+30 days", "start of month", None):
        leader.submit(Bills.bill, sql, known)
        assert not log.may_differ(leader.log[-1].data)
    with pytest.raises(oarlock.WrongVersion, match=r"writes with date\(\)"):
        leader.submit(Bills.bill, sql, "end of month")
    leader.run("select date('now', 'end of month')", "insert into users values (1)")  # A read does not count.

    log.mixture = ""
    leader.submit(Bills.bill, sql, "end of month")
    assert log.may_differ(leader.log[-1].data)
    assert Follower(Bills()).follow(leader).rows() == leader.rows()


@pytest.mark.parametrize("applied", [0, 1, 2])
@pytest.mark.parametrize(("value", "differs"), [("0.5", False), ("round(0.5)", True)])
def test_a_large_transaction_is_judged_by_its_statements(value: str, differs: bool, applied: int) -> None:
    leader = Leader(Shop())
    leader.run("insert into users values (1)")
    follower, before = Follower(Shop()).follow(leader), len(leader.log)
    filler = f"update log set at = '{'x' * 200_000}"
    leader.run(filler + "1'", filler + "2'", f"insert into log (total) values ({value})", filler + "3'")
    log = follower.follow(leader, applied).adapter.backend.statement_log
    with pytest.raises(TakesLong) as long:
        run_steps(log.examine(leader.log[before + applied :]))
    assert bool(asyncio.run(long.value.beside(asyncio.to_thread))) == differs
