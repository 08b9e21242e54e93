"""The shorter examples in the guides to Raft in your own program work as shown."""

import ast
import asyncio
import contextlib
import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import product
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pydantic
import pytest

import oarlock
import oarlock.sync
from oarlock.batteries import Dict
from oarlock.machine import at_version
from oarlock.server.processes import HOST, PortReservation
from oarlock.sim import StormFailed, storm
from tests.deployments import banks
from tests.library.fleet import fleet_in
from tests.polling import PATIENCE, insist, until
from tests.setups.marks import executes, local_state, plain_only
from tests.setups.setup import Setup
from tests.test_docs import ROOT, blocks

SECRET = "the secret of the guides' examples"
SQLITE_INVENTORY = """
import oarlock

class Inventory(oarlock.SqliteMachine):
    schema = "create table stock (item text primary key, count integer check (count >= 0))"

    @oarlock.command
    def take(self, item: str, count: int) -> int:
        return self.add(item, -count)

    @oarlock.command
    def add(self, item: str, count: int) -> int:
        self.db.execute("replace into stock values (?, ?)", (item, self.left(item) + count))
        return self.left(item)

    @oarlock.query
    def left(self, item: str) -> int:
        return sum(count for [count] in self.db.execute("select count from stock where item = ?", (item,)))
"""


def examples(page: str) -> list[str]:
    return blocks(ROOT / f"docs/{page}.md", "python")


async def run(example: str, names: dict[str, Any]) -> None:
    code = compile(example, "example", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True)
    if (coroutine := eval(code, names)) is not None:
        await coroutine


class Reader:
    """Runs examples one after another in one module, with a free port for each address."""

    def __init__(self, ports: PortReservation) -> None:
        self.addresses: dict[str, str] = defaultdict(lambda: f"{HOST}:{ports.take()}")
        self.module = ModuleType("inventory")
        self.names = vars(self.module)
        self.names.update(secret=SECRET, peers={"a": self.with_free_ports("http://10.0.0.1:7001")})

    def with_free_ports(self, text: str) -> str:
        return re.sub(r"[\d.]+:7[01]01", lambda address: self.addresses[address[0]], text)

    def define(self, example: str) -> None:
        """Run an example with classes, and save it for the process of a shared member."""
        with Path("inventory.py").open("a") as file:
            file.write(example)
        exec(compile(example, "inventory", "exec", dont_inherit=True), self.names)

    async def run(self, example: str, **names: Any) -> None:
        self.names.update(names)
        await run(self.with_free_ports(example), self.names)

    @contextlib.asynccontextmanager
    async def member(self, machine: Any, **options: Any) -> AsyncIterator[oarlock.Replica[Any]]:
        """Run a cluster of one, which the examples know as `replica`."""
        peers = self.names["peers"]
        async with oarlock.Replica(
            machine, name="a", data_dir="a", initial_cluster=peers, secret=SECRET, **options
        ) as replica:
            self.names["replica"] = replica
            await replica.wait_for_leader(PATIENCE)
            yield replica


@pytest.fixture
def reader(setup: Setup, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Reader]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    # A busy machine must cause neither a timeout nor an election. Companions may have to repeat their first.
    election_timeout = None if setup.standby else 30
    patient = partial(oarlock.Replica, request_timeout=PATIENCE, election_timeout=election_timeout)
    with contextlib.closing(PortReservation()) as ports, monkeypatch.context() as patch:
        patch.setattr(oarlock, "Replica", patient)
        reader = Reader(ports)
        monkeypatch.setitem(sys.modules, "inventory", reader.module)
        reader.define(SQLITE_INVENTORY if setup.sqlite else examples("guide/library/embed")[0])
        yield reader


pytestmark = [pytest.mark.slow, pytest.mark.setups]
on_both_kinds = pytest.mark.setups(sqlite=True)


@on_both_kinds
async def test_the_inventory_runs_and_refuses_to_take_too_much(reader: Reader, capsys: Any) -> None:
    _, run_it, handle_errors, exactly_once = examples("guide/library/embed")
    await reader.run(run_it.partition("\n")[2])  # with one member instead of the three in its first line
    assert capsys.readouterr().out == "10\n"
    inventory = reader.names["Inventory"]
    async with reader.member(inventory()) as replica:
        await reader.run(handle_errors)
        assert "left" not in reader.names
        await replica.submit(inventory.add, "oar", 2)
        await reader.run(exactly_once)
        assert await replica.query(inventory.left, "oar") == 1


@on_both_kinds
async def test_reads_watches_and_changes_show_the_stock(reader: Reader, setup: Setup, capsys: Any) -> None:
    program, _, react, follow, _ = examples("guide/library/read-and-watch")
    await reader.run(program.replace("asyncio.run(main())", "await main()"))
    assert capsys.readouterr().out == "2\n2\nleft: 2\nleft: 1\nleft: 0\n"
    inventory, shown = reader.names["Inventory"], []
    async with reader.member(inventory()) as replica:
        reacting = asyncio.create_task(reader.run(react, show=shown.append))
        await replica.submit(inventory.add, "oar", 5)
        await replica.submit(inventory.take, "oar", 1)
        await until(lambda: shown[-1:] == [4])
        reacting.cancel()
        reloaded: list[int] = []
        following = asyncio.create_task(reader.run(follow, show=reloaded.append, last_index=0))
        await until(lambda: reloaded[:1] == [4])  # Nobody had listened, so there is a gap.
        await replica.submit(inventory.take, "oar", 1)
        has_gaps = setup.standby and not setup.sqlite
        await until(lambda: reloaded[-1] == 3 if has_gaps else "oar 3\n" in capsys.readouterr().out)
        following.cancel()


@pytest.mark.not_with("build", "shared")  # Those setups expect the example to be a class of objects.
async def test_a_watch_with_a_topic_follows_its_tenant(reader: Reader) -> None:
    reader.define(examples("guide/library/read-and-watch")[1])
    meter = reader.names["Meter"]
    async with reader.member(meter()) as replica:
        watch = replica.watch(meter.used, "ann")
        assert await anext(watch) == 0
        changed = asyncio.create_task(anext(watch))
        for tenant in ("bob", "ann"):
            await replica.submit(meter.record, tenant)
        assert await changed == 1


async def test_the_loop_over_changes_shows_the_stock_throughout_a_deployment(tmp_path: Path) -> None:
    module = {"__name__": __name__}
    await run(examples("guide/library/embed")[0], module)
    inventory, react = module["Inventory"], examples("guide/library/read-and-watch")[2]
    loops, screens = dict[str, asyncio.Task[None]](), dict[str, int]()

    async def start(names: str, build: str) -> None:
        await fleet.start(names, build=build)
        await fleet.until_healthy()
        for name in names:
            own = {"replica": fleet[name], "show": partial(screens.__setitem__, name)}
            loops[name] = tasks.create_task(run(react, module | own))

    async def take_on_each_member() -> None:
        for member in fleet.running.values():
            async with await member.session() as session:
                left = await session.submit(inventory.take, "oar", 1)
            await until(lambda left=left: screens == dict.fromkeys("abc", left))

    async with fleet_in(tmp_path) as fleet, asyncio.TaskGroup() as tasks:
        fleet.machine, fleet.initial = inventory, "abc"
        await start("abc", "old")
        await fleet["a"].submit(inventory.add, "oar", 100)
        for name in "abc":
            loops[name].cancel()
            await fleet.stop(name)
            await start(name, "new")
            await take_on_each_member()
        for loop in loops.values():
            loop.cancel()


async def test_the_exporter_misses_nothing_across_a_failure_and_a_restart(reader: Reader) -> None:
    saved, outages = dict[int, str](), [ConnectionError()]

    async def save_sale(number: int, item: str) -> None:
        if outages:
            raise outages.pop()
        saved[number] = item

    reader.define(examples("guide/library/read-and-watch")[-1])
    reader.names["save_sale"] = save_sale
    till, sales = reader.names["Till"], {number: f"oar {number}" for number in range(1, 21)}
    async with reader.member(till()) as replica:
        for item in sales.values():
            await replica.submit(till.sell, item)
    async with reader.member(till()) as replica:
        exporting = asyncio.create_task(reader.names["export"](replica))
        await until(lambda: saved == sales)
        exporting.cancel()
        await asyncio.wait([exporting])


@local_state
async def test_the_leader_runs_its_function_and_is_announced(reader: Reader, capsys: Any) -> None:
    async def send_next_reminder(fencing_token: int) -> None:
        raise LookupError(f"no reminder for token {fencing_token}")

    schedule, report, listen = examples("guide/library/leader")
    with pytest.raises(LookupError, match=r"token [1-9]"):
        await reader.run(schedule, send_next_reminder=send_next_reminder)
    async with reader.member(None):
        months = []
        await reader.run(report, build_report=lambda month, fencing_token: months.append(month))
        assert months == list(range(1, 13))
        listening = asyncio.create_task(reader.run(listen))
        await until(lambda: "the leader is a\n" in capsys.readouterr().out)
        listening.cancel()


@on_both_kinds
@executes
async def test_a_member_is_added_and_removed(reader: Reader) -> None:
    _, add, join, remove, *_ = examples("guide/library/membership")
    async with reader.member(reader.names["Inventory"]()) as first:
        # As a voter, the new member would take the majority with it when its example ends.
        await reader.run(add.replace('7001")', '7001", learner=True)'))
        await reader.run(join)
        assert {member.name for member in first.members} == {"a", "d"}
        await reader.run(remove, replica=first)
        assert {member.name for member in first.members} == {"a"}


@on_both_kinds
@executes
async def test_a_member_adds_itself_and_leaves(reader: Reader) -> None:
    add_self, *_, leave, _ = examples("guide/library/membership")
    inventory = reader.names["Inventory"]
    async with reader.member(inventory()) as first:
        learner = add_self.replace("shop.internal", "10.0.0.1").replace(
            "expect=3", 'expect=3, max_voters=0, peer_url="http://10.0.0.2:7001"'
        )
        await reader.run(f"import socket\n{learner}    {leave}")
        assert await first.query(inventory.left, "oar") == 10
        assert {member.name for member in first.members} == {"a"}


@on_both_kinds
async def test_a_member_runs_with_a_secret_from_a_file_or_without_a_disk(
    reader: Reader, tmp_path: Path
) -> None:
    await asyncio.to_thread((tmp_path / "secret.txt").write_text, f"{SECRET}\n")
    for example in (examples("guide/library/membership")[-1], examples("guide/library/secure")[0]):
        await reader.run(example, name="a", Path=Path)
        async with reader.names["replica"] as replica:
            assert await replica.submit(reader.names["Inventory"].add, "oar", 1) == 1


@pytest.mark.processes
@on_both_kinds
async def test_members_and_clients_accept_certificates_and_a_token(reader: Reader) -> None:
    create = blocks(ROOT / "docs/guide/server/tls.md", "sh")[0].replace("member.", "a.")
    create += "openssl rand -hex 32 | tee tokens > token"
    await asyncio.to_thread(subprocess.run, ["sh", "-ec", create], check=True, capture_output=True)
    peers = {"a": reader.names["peers"]["a"].replace("http:", "https:")}
    await reader.run(examples("guide/library/secure")[-1], peers=peers)
    async with reader.names["replica"] as replica:
        assert await replica.submit(reader.names["Inventory"].add, "oar", 1) == 1

    shop, _, serve = examples("guide/library/remote")
    serve = serve.replace("0.0.0.0", "10.0.0.1").replace('"data"', '"shop"')
    reader.define(shop)
    await reader.run(serve.replace("tls=trust", f"tls=trust, request_timeout={PATIENCE}"))
    async with reader.names["replica"], reader.names["client"] as client:
        assert await client.query(client.machine.sold_out, "oar")


@plain_only
async def test_the_shop_puts_its_build_in_force(reader: Reader, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("GIT_SHA", "4f2a9c1")
    with closing(PortReservation()) as ports:
        place = {"name": "a", "data_dir": tmp_path / "a", "peers": f"a=http://127.0.0.1:{ports.take()}"}
        await reader.run(examples("guide/library/deploy-objects")[2], os=os, Shop=banks.Bank, **place)
        async with reader.names["replica"] as replica:
            await until(replica.health)
            assert replica.status().machine.build.in_force == "4f2a9c1"


@plain_only
async def test_the_till_moves_to_cents_before_its_first_command(reader: Reader) -> None:
    class Till(oarlock.StateMachine):
        total: int = 0

        @oarlock.command
        def pay(self, euros: int) -> None:
            self.total += euros

    async with reader.member(Till()) as replica:
        await replica.submit(Till.pay, 1)
    await reader.run(examples("guide/library/deploy-objects")[0], oarlock=oarlock)
    async with reader.member(till := reader.names["Till"]()) as replica:
        await replica.submit(type(till).pay, 2)
        assert till.total == 300


@plain_only
async def test_the_bank_keeps_its_old_behavior_until_the_switch(reader: Reader) -> None:
    await reader.run(examples("reference/without-a-build")[0])
    bank = reader.names["Bank"]()
    with at_version(1):
        bank.pay_in("ann", 70)
    with at_version(2), pytest.raises(ValueError, match="too much"):
        bank.pay_in("ann", 70)


@local_state
async def test_the_shop_with_a_renamed_and_a_removed_field_reads_its_orders(reader: Reader) -> None:
    class Order(pydantic.BaseModel):
        customer: str
        note: str

    class Shop(oarlock.StateMachine):
        __annotations__ = {"orders": dict[int, Order]}

        @oarlock.command
        def place(self) -> None:
            self.orders = {1: Order(customer="ann", note="ring twice")}

    async with reader.member(Shop()) as replica:
        await replica.submit(Shop.place)
    await reader.run(examples("guide/library/deploy-objects")[1], oarlock=oarlock, pydantic=pydantic)
    async with reader.member(shop := reader.names["Shop"]()):
        assert shop.orders[1].model_dump() == {"buyer": "ann"}


@local_state
async def test_the_shop_for_a_large_state_restarts_from_its_snapshot(reader: Reader) -> None:
    reader.define(*examples("guide/library/large-states"))
    shop, oar = reader.names["Shop"], reader.names["Article"]("oar", 2)
    async with reader.member(shop()) as replica:
        await replica.submit(shop.stock, 1, oar)
        await replica.snapshot()
    async with reader.member(restarted := shop()):
        assert restarted.articles == {1: oar}


@local_state
async def test_the_bank_skips_the_entry_that_has_stopped_it(
    reader: Reader, caplog: pytest.LogCaptureFixture
) -> None:
    class Growing(banks.Bank):
        @oarlock.command
        def grow(self) -> None:
            self.grow()

    async with reader.member(Growing()) as replica:
        await replica.submit(Growing.deposit, "ann", 100)
        with pytest.raises(oarlock.Stopped):
            await replica.submit(Growing.grow)
    marker = re.findall(r'skip=\["(.*?)"\]', caplog.text)[0]
    *_, skip = examples("guide/library/deploy-objects")
    # The example omits the body of the class, so it inherits one.
    skip = skip.replace("1234:0a1b2c3d", marker).replace("oarlock.StateMachine", "Growing")
    await reader.run(skip, Growing=Growing)
    async with reader.member(reader.names["Bank"]()) as replica:
        assert await replica.submit(Growing.deposit, "ann", 1) == 101


def short_storm(machine: Any, seeds: Iterable[int] = (1,), **options: Any) -> None:
    storm(machine, seeds=seeds, members=3, seconds=1.0, fresh_processes=False, **options)


@plain_only
async def test_a_storm_calls_the_bank_with_the_chosen_arguments(reader: Reader) -> None:
    class Bank(oarlock.StateMachine):
        @oarlock.command
        def open(self, who: str) -> None:
            calls.add(("open",))

        @oarlock.command
        def transfer(self, giver: str, taker: str, amount: int) -> None:
            calls.add((giver, taker, amount))

    calls: set[tuple[Any, ...]] = set()
    storms: list[Callable[[], None]] = []
    await reader.run(
        examples("guide/library/test-your-state-machine")[1],
        Bank=Bank,
        storm=lambda machine, **options: storms.append(partial(short_storm, machine, **options)),
    )
    with_commands, with_operations = storms
    await asyncio.to_thread(with_commands)
    assert {("open",)} < calls <= {("open",), *product("abc", "abc", [5])}
    calls.clear()
    await asyncio.to_thread(with_operations)
    assert set() < calls <= set(product("a", "bc", range(1, 10)))


def test_a_storm_passes_an_edit_and_fails_a_class_that_cannot_load_the_state() -> None:
    class Doubling(banks.Accounts):
        @oarlock.command
        def deposit(self, who: str, amount: int) -> int:
            return self._add(who, 2 * amount)

    class Picky(Doubling):
        def restore(self, money: dict[str, int]) -> None:
            if money:
                raise ValueError("an account has no owner")

    deployment = examples("guide/library/test-your-state-machine")[2]
    names = {"storm": short_storm, "BankV1": banks.Bank}
    exec(deployment, {**names, "BankV2": Doubling})
    with pytest.raises(StormFailed, match="an account has no owner"):
        # Not every short run has a deposit before the switch. The storm ends at the first that does.
        exec(deployment, {**names, "BankV2": Picky, "storm": partial(short_storm, seeds=range(40))})


@local_state
async def test_a_replay_names_the_command_whose_result_has_changed(reader: Reader) -> None:
    page = ROOT / "docs/guide/library/test-your-state-machine.md"
    replay, shown = blocks(page, "python")[3], blocks(page, "text")[1]
    async with reader.member(banks.Bank()) as replica:
        await replica.submit(banks.Bank.deposit, "ann", 70)
    await asyncio.to_thread(shutil.copytree, "a", "copy-of-data")
    await reader.run(replay, BankV2=banks.Limited2)
    with pytest.raises(oarlock.IncompatibleCode) as raised:
        await reader.run(replay, BankV2=banks.Limited)
    assert re.sub(r"index \d+", "index 4", f"IncompatibleCode: {raised.value}\n") == shown


@executes
async def test_a_member_for_users_of_pysyncobj_adds_itself_and_hears_of_the_leader(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    def on_state_changed(is_leader: bool, leader: str | None) -> None:
        if leader is not None:
            votes = reader.names["votes"]
            insist(has_been_promoted)
            heard.append((is_leader, leader, votes.submit(reader.names["Votes"].add, "ann", 1)))
            raise EOFError  # The example would otherwise run for ever.

    def has_been_promoted() -> None:
        assert {member.name for member in reader.names["votes"].members if member.voter} == {"a", "d"}

    heard: list[tuple[bool, str, int]] = []
    _, program, *_, fourth, _ = examples("guide/library/from-pysyncobj")
    reader.define(program.partition("name, secret =")[0])
    patient = partial(oarlock.sync.Replica, request_timeout=PATIENCE, election_timeout=30)
    reader.names.update(Replica=patient, on_state_changed=on_state_changed)
    monkeypatch.setenv("SECRET", SECRET)
    async with reader.member(reader.names["Votes"]()) as first:
        await first.submit(reader.names["Votes"].add, "ann", 2)
        with pytest.raises(EOFError):
            await asyncio.to_thread(exec, reader.with_free_ports(fourth), reader.names)
    assert heard == [(False, "a", 3)]


def test_the_prices_are_copied_from_pysyncobj(reader: Reader) -> None:
    # PySyncObj is no dependency of the tests. Its `rawData` returns a plain dictionary.
    old_prices, prices = SimpleNamespace(rawData=lambda: {"oar": 5, "sail": 70}), Dict[str, int]()
    with oarlock.sync.Replica(
        prices, name="a", data_dir="a", initial_cluster=reader.names["peers"], request_timeout=PATIENCE
    ) as replica:
        names = {"replica": replica, "prices": prices, "old_prices": old_prices}
        exec(examples("guide/library/from-pysyncobj")[-1], names)
        assert [replica.query(prices.get, item) for item in ("oar", "sail")] == [5, 70]
