"""Nothing may precede the entry with a new database's schema, or each member would keep its own rows."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.versions.features import Features
from oarlock.machine.levels import Since
from tests.harness.members import Members

pytestmark = pytest.mark.slow


class Salted(oarlock.SqliteMachine):
    schema = "create table salts (salt); insert into salts values (random())"

    @oarlock.query
    def count(self) -> int:
        return self.db.execute("select count(*) from salts").fetchone()[0]


class SaltedTwice(Salted, version=2):
    @oarlock.upgrade(to=2)
    def add_salt(self) -> None:
        self.db.execute("insert into salts values (random())")


async def test_a_member_that_is_recovered_before_its_first_entry_logs_its_schema(
    cluster: Members, tmp_path: Path
) -> None:
    lonely = await cluster.launch_one(Salted, "a", "abc", unsafe_skip_bootstrap_check=True)
    await lonely.close()
    await asyncio.to_thread(oarlock.recover, tmp_path / "a", force=True)
    replica = await cluster.launch_one(Salted, "a", "abc")
    assert (await replica.query(Salted.count), replica.status().machine.level) == (1, Since.STATEMENTS)


@pytest.mark.parametrize(("cls", "version"), [(Salted, 1), (SaltedTwice, 2)])
async def test_an_upgrade_right_after_the_first_start_waits_for_the_schema(
    cluster: Members, cls: Any, version: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    announced, log_level = asyncio.Event(), Features._log_level

    async def log_level_later(features: Features) -> None:
        await announced.wait()
        await log_level(features)

    monkeypatch.setattr(Features, "_log_level", log_level_later)
    replica = await cluster.launch_one(cls)
    upgrading = asyncio.ensure_future(replica.upgrade())
    await asyncio.wait([upgrading], timeout=0.3)
    announced.set()
    assert await upgrading == await replica.query(Salted.count) == version
