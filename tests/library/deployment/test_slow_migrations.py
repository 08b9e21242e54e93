"""A migration that outlasts the timeout of its proposal is not proposed again meanwhile."""

import threading
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

import oarlock
from oarlock.library.deployment import switch
from tests.harness.members import Members
from tests.polling import PATIENCE, until
from tests.sqlite.test_leaders import runtime_of

pytestmark = pytest.mark.slow

MAY_END = threading.Event()


class Shop(oarlock.SqliteMachine):
    schema = "create table orders (note text)"

    @oarlock.command
    def order(self, note: str) -> None:
        self.db.execute("insert into orders values (?)", (note,))


class MigratedShop(Shop, version=2):
    @oarlock.upgrade(to=2)
    def migrate(self) -> None:
        if threading.current_thread().name == "oarlock-commands":  # The rehearsal need not be slow.
            MAY_END.wait(PATIENCE)


async def test_the_switch_is_proposed_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with Members.at(tmp_path) as cluster, AsyncExitStack() as stack:
        old = await cluster.launch_one(Shop, build="old")
        await old.submit(Shop.order, "before")
        await old.close()
        monkeypatch.setattr(switch, "_PROPOSAL_SECONDS", 0.2)
        new = await cluster.launch_one(MigratedShop, build="new")
        stack.callback(MAY_END.set)
        sequencer = runtime_of(new).sequencer
        await until(lambda: sequencer.is_migrating)
        held = len(sequencer._held)
        await until(lambda: sequencer._watch and sequencer._watch.seconds > 1.0)
        assert len(sequencer._held) == held
        MAY_END.set()
        await until(lambda: new.status().machine.version == 2)
