"""One member rehearses a migration for all, and the callers that wait hear of it."""

import asyncio
import threading

import pytest

import oarlock
from oarlock.library.builds.rules import Condition
from tests.library.deployment import test_deployment
from tests.polling import PATIENCE, eventually, until

pytestmark = pytest.mark.slow
shops = test_deployment.shops

STABLE = {"election_timeout": 10.0}
"""A busy machine must not cause an election, during which callers hear that there is no leader."""

runs: list[str] = []
may_end = threading.Semaphore(0)


class Notes(oarlock.SqliteMachine):
    schema = "create table notes (text)"

    @oarlock.command
    def add(self) -> None:
        self.db.execute("insert into notes (text) values ('oar')")


class TaggedNotes(Notes, version=2):
    @oarlock.upgrade(to=2)
    def add_tags(self) -> None:
        runs.append("run" if threading.current_thread().name == "oarlock-commands" else "rehearsal")
        assert may_end.acquire(timeout=PATIENCE)
        self.db.execute("alter table notes add column tag")


@pytest.fixture(autouse=True)
def _no_upgrade_has_run() -> None:
    runs.clear()
    while may_end.acquire(blocking=False):
        pass


def roster_of(replica):
    return replica._access._components.builds._roster


async def test_a_migration_is_rehearsed_once_whoever_goes_on(shops, monkeypatch) -> None:
    await shops.start("abc", Notes, **STABLE)
    await shops.deploy("a", TaggedNotes, **STABLE)
    await shops.deploy("b", TaggedNotes, waits=False, **STABLE)
    async with oarlock.connect(Notes, shops.urls["c"]) as client:

        async def callers_hear_of_it() -> None:
            calls = (each.within(1.5).submit(Notes.add) for each in (*shops.running.values(), client))
            for error in await asyncio.gather(*calls, return_exceptions=True):
                assert "a migration is running" in str(error)

        await until(lambda: runs)
        await callers_hear_of_it()
        # The member that has rehearsed seems to be behind, as it does while the leader changes.
        [first] = (each for each in shops.running.values() if roster_of(each).tracker.is_rehearsing)
        monkeypatch.setattr(roster_of(first), "_condition", lambda: Condition.BEHIND)
        await callers_hear_of_it()
        may_end.release()
        await until(lambda: len(runs) > 1)
        await callers_hear_of_it()
        monkeypatch.undo()
        may_end.release(9)
        await client.within(PATIENCE).submit(Notes.add)
    assert runs.count("rehearsal") == 1
    assert runs[:2] == ["rehearsal", "run"]


async def test_a_new_client_of_a_sole_member_hears_of_its_migration(shops) -> None:
    await shops.start("a", Notes)
    await shops.deploy("a", TaggedNotes, waits=False)
    await until(lambda: runs)

    async def has_heard() -> bool:
        with pytest.raises(oarlock.RequestTimeout) as raised:
            async with oarlock.connect(TaggedNotes, shops.urls["a"], request_timeout=1) as client:
                await client.submit(Notes.add)
        return "a migration is running" in str(raised.value)

    try:
        await eventually(has_heard)
    finally:
        may_end.release(2)
    await shops["a"].submit(Notes.add)
