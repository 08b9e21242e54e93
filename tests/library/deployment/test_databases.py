"""The automatic build of a class on SQLite, which is its version."""

import asyncio
from typing import Any

import pytest

import oarlock
from oarlock.machine.values.calls import encode_call
from oarlock.sim import storm
from tests.library.deployment import test_deployment
from tests.library.deployment.test_deployment import Shops
from tests.library.deployment.test_long_logs import crash
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow
shops = test_deployment.shops


class Till(oarlock.SqliteMachine):
    schema = "create table payments (amount integer)"
    EURO = 1

    @oarlock.command
    def pay(self, euros: int) -> None:
        self.db.execute("insert into payments values (?)", (self.EURO * euros,))

    @oarlock.query
    def euros(self) -> float:
        return self.db.execute("select total(amount) from payments").fetchone()[0] / self.EURO


class EditedTill(Till):
    @oarlock.command
    def clear(self) -> None:
        self.db.execute("delete from payments")

    @oarlock.query
    def count(self) -> int:
        return self.db.execute("select count(*) from payments").fetchone()[0]


class CentsTill(EditedTill, version=2):
    EURO = 100

    @oarlock.upgrade(to=2)
    def to_cents(self) -> None:
        self.db.execute("update payments set amount = 100 * amount")


class LaterTill(CentsTill, version=3):
    pass


class TakesCents(CentsTill, version=2):
    @oarlock.command
    def pay(self, cents: int) -> None:
        self.db.execute("insert into payments values (?)", (cents,))


def in_force(shops: Shops) -> set[str]:
    return {each.status().machine.build.in_force for each in shops.running.values()}


async def pay_everywhere(shops: Shops, paid: int) -> int:
    for each in shops.running.values():
        await each.submit(Till.pay, 1)
        paid += 1
        assert await each.query(Till.euros) == paid
    return paid


async def test_a_new_version_only_meets_its_own_tables(shops: Shops) -> None:
    await shops.start("abc", Till, build=None)
    await shops.deploy("a", CentsTill, build=None)
    paid = await pay_everywhere(shops, 0)
    with pytest.raises(oarlock.WrongVersion, match="the build of version 1 is in force"):
        await shops["a"].query(CentsTill.count)
    with pytest.raises(oarlock.Busy, match="until its upgrades have run"):
        shops["a"].peek(Till.euros)
    await shops.deploy("b", CentsTill, build=None)
    assert shops["b"].status().machine.version == 2
    await pay_everywhere(shops, paid)
    await shops["a"].submit(CentsTill.clear)  # The member with the old class has no say.
    assert await shops["c"].query(Till.euros) == 0


async def test_an_argument_with_a_new_meaning_does_not_reach_the_other_version(shops: Shops) -> None:
    await shops.start("abc", Till, build=None)
    await shops.deploy("a", TakesCents, build=None)
    with pytest.raises(oarlock.WrongVersion, match="would take the argument 'cents' as 'euros'"):
        await shops["a"].submit(TakesCents.pay, 100)
    await shops.deploy("b", TakesCents, build=None)
    with pytest.raises(oarlock.WrongVersion, match="would take the argument 'euros' as 'cents'"):
        await shops["c"].submit(Till.pay, 1)
    assert await shops["c"].query(Till.euros) == 0


class Tank(oarlock.SqliteMachine):
    schema = "create table refills (amount integer)"

    @oarlock.command
    def refill(self, litres: int) -> None:
        self.db.execute("insert into refills values (?)", (litres,))

    @oarlock.query
    def above(self, litres: int = 0) -> int:
        return self.db.execute("select count(*) from refills where amount > ?", (litres,)).fetchone()[0]


class MetricTank(Tank, version=2):
    @oarlock.upgrade(to=2)
    def to_ml(self) -> None:
        self.db.execute("update refills set amount = 1000 * amount")

    @oarlock.command
    def refill(self, ml: int) -> None:
        self.db.execute("insert into refills values (?)", (ml,))

    @oarlock.query
    def above(self, ml: int = 0) -> int:
        return self.db.execute("select count(*) from refills where amount > ?", (ml,)).fetchone()[0]


@pytest.mark.parametrize("options", [{"build": None}, {}], ids=["default", "named"])
async def test_the_same_code_in_another_version_does_not_take_a_renamed_argument(
    shops: Shops, options: dict[str, Any]
) -> None:
    await shops.start("abc", Tank, **options)
    await shops.deploy("a", MetricTank, **options)
    canary = shops["a"]
    await until(lambda: canary.health().refuses == ("above", "refill"))
    async with oarlock.connect(MetricTank, shops.urls["b"], request_timeout=PATIENCE) as client:
        for caller in (canary, client):
            with pytest.raises(oarlock.WrongVersion, match="'ml' as 'litres'"):
                await caller.submit(MetricTank.refill, ml=2000)
            with pytest.raises(oarlock.WrongVersion, match="'ml' as 'litres'"):
                await caller.query(MetricTank.above, ml=2000)
            assert await caller.query(MetricTank.above) == 0


async def test_a_forwarded_command_can_pass_the_others_of_its_caller(shops: Shops) -> None:
    await shops.start("abc", Till, build=None)
    await shops.deploy("a", CentsTill, build=None)
    for name in "bc":  # A renewal leaves its caller's line, like a retry that already has an outcome.
        admission = admission_of(shops[name])
        admission._renewals = {*admission._renewals, "pay"}
    await shops["a"].submit(Till.pay, 1)
    assert await shops["a"].query(Till.euros) == 1


async def test_a_timeout_after_a_wait_in_line_names_the_whole_time(shops: Shops) -> None:
    await shops.start("abc", Till, build=False)
    await shops["a"].submit(Till.pay, 1)
    for name in "bc":
        await shops.stop(name)
    admission = admission_of(shops["a"])
    admission.is_open = False
    asyncio.get_running_loop().call_later(0.1, setattr, admission, "is_open", True)
    with pytest.raises(oarlock.RequestTimeout, match=r"no answer within 0\.5 s"):
        await admission.submit(encode_call(Till.pay, (1,), {}, Till()), bytes, 0.5)


def admission_of(replica: Any) -> Any:
    return replica._access.frontend.admission


def test_storm_warns_of_an_argument_with_a_new_meaning(recwarn: pytest.WarningsRecorder) -> None:
    storm(Till, upgrade_to=TakesCents, commands=[TakesCents.clear], seeds=[1], seconds=0.2, members=3)
    assert any("would take the argument" in str(each.message) for each in recwarn)


async def test_the_first_build_can_come_with_a_new_version(shops: Shops) -> None:
    await shops.start("abc", Till, build=False)
    paid = await pay_everywhere(shops, 0)
    for name in "abc":
        await shops.deploy(name, CentsTill, build=None)
        paid = await pay_everywhere(shops, paid)
    assert in_force(shops) == {"(version 2)"}


async def test_an_edit_without_a_version_lets_no_member_stand_by(shops: Shops) -> None:
    await shops.start("abc", Till, build=None)
    await shops.deploy("a", EditedTill, build=None)
    await pay_everywhere(shops, 0)
    assert await shops["a"].query(EditedTill.count) == 3
    assert not any(each.status().machine.build.stands_by for each in shops.running.values())
    await shops.deploy("b", EditedTill, build=None)
    with pytest.raises(oarlock.WrongVersion, match="the code of c cannot apply it"):
        await shops["b"].submit(EditedTill.clear)
    assert in_force(shops) == {"(version 1)"}


@pytest.mark.parametrize("names", ["a", "abc"])
async def test_a_crash_of_all_members_needs_no_old_code(shops: Shops, names: str) -> None:
    await shops.start(names, Till, build=None)
    paid = await pay_everywhere(shops, 0)
    await crash(shops, names)
    await shops.start(names, CentsTill, build=None, waits=False)
    await pay_everywhere(shops, paid)


async def test_three_versions_do_not_let_all_members_execute(shops: Shops, monkeypatch: Any) -> None:
    monkeypatch.setattr("oarlock.library.deployment.roster._SPLIT_SECONDS", 0.0)
    await shops.start("abc", Till, build=None)
    await shops.deploy("a", CentsTill, build=None)
    await shops.deploy("b", LaterTill, build=None)
    await pay_everywhere(shops, 0)
    assert in_force(shops) == {"(version 1)"}


async def test_an_operator_can_postpone_the_migration(shops: Shops) -> None:
    options = {"build": None, "auto_upgrade": False}
    await shops.start("abc", Till, **options)
    await pay_everywhere(shops, 0)
    await shops.deploy("abc", CentsTill, **options)
    assert {each.status().machine.version for each in shops.running.values()} == {1}
    assert await shops["a"].upgrade() == 2
    await pay_everywhere(shops, 3)


async def test_without_a_build_the_migration_waits_for_all_members(shops: Shops) -> None:
    await shops.start("abc", Till, build=None)
    await shops.deploy("abc", Till, build=False)
    await shops.deploy("ab", CentsTill, build=False)
    assert await shops["a"].query(CentsTill.count) == 0
    assert shops["a"].status().machine.version == 1
    await shops.deploy("c", CentsTill, build=False)
    await until(lambda: shops["a"].status().machine.version == 2)


@pytest.mark.processes
async def test_a_shared_member_stands_by_and_migrates(shops: Shops) -> None:
    await shops.start("abc", Till, build=None)
    await shops.deploy("a", CentsTill, build=None, shared=True)
    events = shops["a"].commands()
    paid = await pay_everywhere(shops, 0)
    assert (await asyncio.wait_for(anext(events), PATIENCE)).arguments == {"euros": 1}
    await shops.deploy("b", CentsTill, build=None)
    await pay_everywhere(shops, paid)


async def test_a_feed_goes_on_while_its_member_stands_by(shops: Shops) -> None:
    await shops.start("abc", Till, build=None)
    events = shops["c"].commands()
    await shops.deploy("ab", CentsTill, build=None)
    await pay_everywhere(shops, 0)
    for _ in range(5):
        await shops["a"].submit(CentsTill.clear)
    await until(lambda: shops["c"].status().applied_index >= shops["a"].status().applied_index)
    *payments, gap = [await asyncio.wait_for(anext(events), PATIENCE) for _ in range(4)]
    assert [each.arguments for each in payments] == [{"euros": 1}] * 3
    assert "lacks clear" in gap.reason
    await shops["c"].submit(Till.pay, 7)
    assert (await asyncio.wait_for(anext(events), PATIENCE)).arguments == {"euros": 7}


def test_the_name_of_a_version_is_reserved() -> None:
    with pytest.raises(oarlock.UsageError, match="reserved"):
        oarlock.Replica(
            Till(), name="a", data_dir=None, initial_cluster={"a": "http://127.0.0.1:1"}, build="(version 1)"
        )
