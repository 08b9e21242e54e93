"""The messages lead an operator out if all members have halted in the replay, and the old code is lost."""

import asyncio
import shutil

import pytest

import oarlock
from oarlock.library.member.admin_requests import send_request
from oarlock.monitoring.doctor import diagnose
from tests.library.deployment import test_automatic
from tests.library.deployment.test_automatic import bank, deposit
from tests.library.deployment.test_deployment import Shops
from tests.library.deployment.test_long_logs import crash
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow
shops, no_snapshots_in_pauses = test_automatic.shops, test_automatic.no_snapshots_in_pauses


async def test_the_advice_leads_out_after_a_crash_of_all_members_and_an_edit(shops: Shops) -> None:
    async def accept() -> None:
        await asyncio.to_thread(send_request, shops.directory / "a", "accept", PATIENCE)

    async def remove_checksums(name: str) -> None:
        await shops.stop(name)
        shutil.rmtree(shops.directory / name / "checksums")
        await shops.start(name, bank(fee=1), build=None, waits=False)

    await shops.start("abc", bank(), build=None)
    assert [await deposit(shops[name]) for name in "abc"] == [100, 200, 300]
    await until(lambda: all(each.machine.balance == 300 for each in shops.running.values()))
    await crash(shops, "abc")
    await shops.start("abc", bank(fee=1), build=None, waits=False)
    await until(lambda: all("checksums" in each.health().reason for each in shops.running.values()))
    assert "every other member that says so" in shops["a"].health().reason
    findings = diagnose({name: each.status() for name, each in shops.running.items()})
    assert ["if there is one" in each.advice for each in findings if "applies nothing" in each.text] == [
        True
    ] * 3
    with pytest.raises(oarlock.OarlockError, match=r"this member has halted.* remove .*checksums"):
        await accept()

    await remove_checksums("a")
    await until(
        lambda: "accept-build" in shops["a"].health().reason and "silent" not in shops["a"].health().reason
    )
    with pytest.raises(oarlock.OarlockError, match="A member that has halted does not count"):
        await accept()

    for name in "bc":
        await remove_checksums(name)
    await until(lambda: all(each.health() for each in shops.running.values()))
    assert await deposit(shops["a"]) == 396
