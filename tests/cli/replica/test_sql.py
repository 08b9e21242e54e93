"""`oarlock replica sql` reads and corrects the tables of a running member, through its data directory."""

import asyncio
import csv
import io
import json
import sqlite3
import stat
import sys
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from oarlock import Gap, StateMachine, UsageError, command, connect, query, replay
from oarlock.library.member import admin_requests, sql_requests
from oarlock.library.member.sql_file import SqlRequest, offered
from oarlock.machine.execution.on_leader.operator_sql import OPERATOR_SQL, sql_call
from oarlock.machine.values.calls import encode_decoded
from tests.cli.conftest import Oarlock
from tests.harness.members import Members
from tests.older_release import RELEASE_0_11, environment_of
from tests.platforms import not_on_windows
from tests.polling import PATIENCE, comes_true, until, until_started
from tests.sqlite import conftest, test_other_sqlite
from tests.sqlite.members import Bank, Script
from tests.sqlite.test_other_sqlite import NEW, Shops, wait_until

cluster, shops = conftest.cluster, test_other_sqlite.shops
ENDLESS = "with recursive n (i) as (select 1 union all select i + 1 from n)"
CORRECTION = "update accounts set cents = 7 where name = 'ann'"


class Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


class EditedBank(Bank):
    @query
    def count(self) -> int:
        return len(self.balances())


@pytest.fixture
def sql(oarlock: Oarlock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Run the command on a member, check its exit code, and return all that it has printed."""
    monkeypatch.setattr(admin_requests, "_SCAN_SECONDS", 0.01)
    monkeypatch.setattr(admin_requests, "_POLL_SECONDS", 0.01)

    async def run(*words: str, on: str = "a", code: int = 0) -> str:
        result, out, err = await asyncio.to_thread(oarlock, "replica", "sql", str(tmp_path / on), *words)
        assert result == code, out + err
        assert not [*(tmp_path / on).glob("sql*.*")]
        return out + err * bool(code)

    return run


@pytest.mark.slow
async def test_json_is_exact(cluster: Members, sql) -> None:
    await cluster.launch_one(Bank)
    text = await sql(
        "select 9223372036854775807 as a, 0.1 + 0.2 as a, 5.0, -9e999, x'00ff', null, cast(x'61ff' as text), "
        "'é' || char(0, 27, 155, 8238), '=1'",
        "-w",
        "json",
    )
    result = json.loads(text, parse_constant=pytest.fail)
    assert result["columns"][:2] == ["a", "a"]
    assert repr(result["rows"][0][:3]) == "[9223372036854775807, 0.30000000000000004, 5.0]"
    assert result["rows"][0][3:] == [
        *({"$float": "-inf"}, {"$base64": "AP8="}, None, {"$text_base64": "Yf8="}),
        *("é\0\x1b\x9b\u202e", "=1"),
    ]
    assert text.replace("\n", "").isprintable()
    assert json.loads(await sql("select 1 as a where 0", "-w", "json")) == {"columns": ["a"], "rows": []}
    many = json.loads(await sql(f"{ENDLESS} select i, zeroblob(100) from n limit 3000", "-w", "json"))
    assert [row[0] for row in many["rows"]] == [*range(1, 3001)]


@pytest.mark.slow
async def test_texts_stay_text_in_a_table_and_in_csv(cluster: Members, sql) -> None:
    await cluster.launch_one(Bank)
    rows = """
        select column1 as "=name", column2 as n from (values
            (char(27) || '[2J' || char(13), -1), ('a' || char(10) || '"b"', 2.5), (' =1+1', null),
            ('NULL', x'0a'), ('''\\', 9e999), (cast(x'9b' as text), 0))"""
    assert (await sql(rows)).splitlines() == [
        r"+-----------+-------+",
        r"| =name     | n     |",
        r"+-----------+-------+",
        r"| \x1b[2J\r |    -1 |",
        r'| a\n"b"    |   2.5 |',
        r"| ' =1+1'   | NULL  |",
        r"| 'NULL'    | x'0a' |",
        r"| ''\\'     | 9e999 |",
        r"| \x9b      |     0 |",
        r"+-----------+-------+",
        r"6 rows",
    ]
    assert [*csv.reader(io.StringIO(await sql(rows, "-w", "csv")))] == [
        ["'=name", "n"],
        [r"\x1b[2J\r", "-1"],
        ['a\n"b"', "2.5"],
        ["' =1+1", ""],
        ["NULL", "x'0a'"],
        ["''\\", "9e999"],
        [r"\x9b", "0"],
    ]


@pytest.mark.slow
async def test_standard_input_is_read_as_people_save_it(cluster: Members, sql, monkeypatch) -> None:
    await cluster.launch_one(Bank)
    script = "-- Two questions;\r\nselect ';é' as a;\r\npragma user_version; -- the end\r\n"
    for encoding in ("utf-8-sig", "utf-16"):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(script.encode(encoding))))
        assert await sql("-w", "csv") == '"a"\n";é"\n\n"user_version"\n0\n'
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"-- nothing\n")))
    assert "there is no statement" in await sql(code=1)


@pytest.mark.slow
async def test_a_read_changes_nothing(cluster: Members, sql, tmp_path: Path) -> None:
    replica, other = await cluster.launch_one(Bank), tmp_path / "other.db"
    for statement, why in {
        CORRECTION: "add --write",
        f"select 1; with x as (select 1) {CORRECTION}": "statement 2: this statement writes",
        f"attach '{other}' as other": "a read begins with SELECT",
        f"vacuum into '{other}'": "a read begins with SELECT",
        "pragma query_only = off": "is not allowed",
        "pragma user_version = 3": "belongs in an upgrade",
        "create temp table t (a)": "belongs in an upgrade",
        f"select load_extension('{other}')": "is not allowed",
        "select \"FTS3_tokenizer\"('simple')": "is not allowed",
        "select zeroblob(40000000)": "above 32 MiB",
        "select * from missing": "no such table",
    }.items():
        assert why in await sql(statement, code=1), statement
    assert not other.exists()
    assert (await replica.query(Bank.balances))["ann"] == 1000


@pytest.mark.slow
async def test_a_read_is_bounded_and_blocks_nothing(cluster: Members, sql, tmp_path, monkeypatch) -> None:
    replica = await cluster.launch_one(Bank)
    await until_started([replica])
    data_dir, running = tmp_path / "a", replica._access._machine.backend.store.copy.slow_queries
    assert "raise --timeout" in await sql(f"{ENDLESS} select count(*) from n", "--timeout", "0.05", code=1)
    await until(lambda: not running)

    with offered(data_dir, SqlRequest(f"{ENDLESS} select count(*) from n", 3600.0)) as (key, _):
        [file] = data_dir.glob("sql.*")
        assert sys.platform == "win32" or stat.S_IMODE(file.stat().st_mode) == 0o600
        (data_dir / f"sql-{key}.{key}.order").touch()
        await until(lambda: running)
        assert not file.exists()
        await replica.submit(Bank.transfer, "ann", "bob", 1)
        await asyncio.to_thread(admin_requests.response_to, data_dir, "status", PATIENCE)
    await until(lambda: not running)  # The command has ended, as it does after Ctrl-C.
    await until(lambda: [each.unlink() for each in data_dir.glob("*.done")])

    monkeypatch.setattr(sql_requests, "_DISK_SHARE", 1 << 20)
    assert "as much as the member's disk can spare" in await sql(
        f"{ENDLESS} select zeroblob(999) from n", code=1
    )


@pytest.mark.slow
async def test_a_correction_is_one_command(cluster: Members, sql, oarlock: Oarlock, tmp_path: Path) -> None:
    replicas = dict(zip("abc", await cluster.start_three(Bank), strict=True))
    leader, follower, other = sorted(replicas, key=lambda name: not replicas[name].is_leader)
    watch, events = aiter(replicas[other].watch(Bank.balances)), replicas[other].commands()
    assert (await anext(watch))["ann"] == 1000

    text = await sql("--write", CORRECTION, on=follower, code=1)
    assert text.startswith("1 row would change.\n")
    assert "add --yes" in text
    assert "1000" in await sql("select cents from accounts where name = 'ann'", on=leader)

    script = f"{CORRECTION}; insert into audit (note) values (hex(randomblob(8)) || current_timestamp)"
    assert await sql("--write", "--yes", script, on=follower) == "2 rows changed.\n"
    assert (await anext(watch))["ann"] == 7
    assert isinstance(await anext(events), Gap)
    assert len({await sql("select * from audit", "-w", "json", on=name) for name in replicas}) == 1

    await sql("--write", "--yes", "delete from audit where random() % 2", on=leader)
    await replicas[follower].submit(Bank.transfer, "ann", "bob", 1)
    listed = (await asyncio.to_thread(oarlock, "inspect", str(tmp_path / follower)))[1]
    assert f"{OPERATOR_SQL}(\"{script}\", True, 60.0)  -> '2 rows changed'" in listed
    await asyncio.to_thread(replay, bank := EditedBank(), tmp_path / follower)
    assert bank.balances()["ann"] in (6, 7)  # The last commit index need not be stored yet.
    words = "replica", "backup", str(tmp_path / follower), str(tmp_path / "copy.db"), "--sqlite"
    assert (await asyncio.to_thread(oarlock, *words))[0] == 0
    with closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
        assert copy.execute("select min(cents) from accounts").fetchall() == [(6,)]


@pytest.mark.slow
async def test_a_write_has_the_rules_of_a_command(cluster: Members, sql) -> None:
    replica = await cluster.launch_one(Script)
    family = "insert into parents values (1, 'ann'); insert into children (parent) values (1), (1)"
    await sql("--write", "--yes", family)
    assert "1 row would change, and 3 more" in await sql("--write", "delete from parents", code=1)
    assert "FOREIGN KEY" in await sql("--write", "insert into children (parent) values (9)", code=1)
    for statement, why in {
        "update children set age = -1": "statement 2: CHECK constraint failed",
        "drop table notes": "belongs in an upgrade",
        "pragma user_version = 2": "belongs in an upgrade",
        "commit": "leave COMMIT out",
        "select 1": "read without it",
        "update children set age = total_changes()": "would differ between members",
    }.items():
        text = await sql("--write", "--yes", f"update parents set name = 'bob'; {statement}", code=1)
        assert why in text
        assert "Nothing was changed" in text
    endless = f"{ENDLESS} update parents set name = (select count(*) from n)"
    assert "took too long" in await sql("--write", "--yes", "--timeout", "1", endless, code=1)
    assert await replica.submit(Script.run, ["select name from parents"]) == [["ann"]]


@pytest.mark.slow
async def test_no_client_can_use_it(cluster: Members, oarlock: Oarlock) -> None:
    url = cluster.url("clients")
    replica = await cluster.launch_one(Bank, serve=url)
    call = encode_decoded(sql_call(CORRECTION, commits=True, seconds=PATIENCE))
    async with connect(Bank, url, request_timeout=PATIENCE) as client:
        for access in (client._access, replica._access):
            with pytest.raises(UsageError, match="has no command"):
                await access.send(call, PATIENCE)
    arguments = msgspec.json.encode(CORRECTION).decode(), "true", "60"
    code, _, err = await asyncio.to_thread(
        oarlock, "replica", "call", "--endpoints", url, OPERATOR_SQL, *arguments
    )
    assert (code, "has no command or query" in err) == (2, True)
    assert (await replica.query(Bank.balances))["ann"] == 1000


@pytest.mark.slow
async def test_a_member_that_cannot_answer_says_why(cluster: Members, sql) -> None:
    counter = await cluster.launch_one(Counter, "d", "d")
    assert "Counter is no SqliteMachine" in await sql("select 1", on="d", code=1)
    await counter.close()
    assert "the member is not running" in await sql("select 1", on="d", code=2)

    replicas = [
        await cluster.launch_one(Bank, name, "abc", build="new" if name == "c" else "old") for name in "abc"
    ]
    await replicas[2].submit(Bank.transfer, "ann", "bob", 1)

    async def stands_by() -> None:
        assert "this member stands by" in await sql("--write", CORRECTION, on="c", code=1)

    await comes_true(stands_by)
    assert await sql("--write", "--yes", CORRECTION) == "1 row changed.\n"
    assert (await replicas[2].query(Bank.balances))["ann"] == 7


@pytest.mark.processes
@not_on_windows("shared=True is refused there")
async def test_a_shared_member_answers(cluster: Members, sql) -> None:
    replica = await cluster.launch_one(Bank, shared=True)
    assert await sql("--write", "--yes", CORRECTION) == "1 row changed.\n"
    assert await sql("select min(cents) as c from accounts", "-w", "csv") == '"c"\n7\n'
    assert (await replica.query(Bank.balances))["ann"] == 7


@pytest.mark.lengthy
@pytest.mark.peers
def test_a_member_of_0_11_follows_but_does_not_lead(shops: Shops, oarlock: Oarlock, tmp_path_factory) -> None:
    def write(name: str) -> str:
        statement = "replace into orders values ('rent', 2.5)"
        return "".join(
            oarlock("replica", "sql", str(shops.directory / name), "--write", "--yes", statement)[1:]
        )

    shops.names, old = "ab", environment_of(RELEASE_0_11, tmp_path_factory)
    a, b = shops.launch("a", NEW, old, priority=5), shops.launch("b", NEW)
    assert a.answer() == b.answer() == NEW
    assert "the member's release of Oarlock has no `replica sql`" in write("a")
    wait_until(
        lambda: "leader" in oarlock("replica", "status", str(shops.directory / "a"))[1].splitlines()[0]
    )
    assert "the leader's release of Oarlock has no `replica sql`" in write("b")
    assert a.totals() == {}

    shops.stop("b")
    assert shops.launch("b", NEW, priority=9).answer() == NEW
    wait_until(lambda: write("b") == "1 row changed.\n")
    assert a.totals() == {"rent": 2.5}
