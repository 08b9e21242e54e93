"""A replica continues alone after a majority was lost, as the guide shows it."""

import asyncio
import contextlib
import shutil
from pathlib import Path

import pytest

from oarlock import Replica, recover
from oarlock.batteries import Dict
from oarlock.server.processes import PortReservation
from tests.polling import PATIENCE, comes_true
from tests.test_docs import ROOT, blocks
from tests.unused import unused_url


@pytest.mark.slow
async def test_a_replica_continues_alone_and_gets_new_members(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
) -> None:
    def replica(name: str) -> Replica[Dict[str, int]]:
        directory = "data" if name == "c" else name
        return Replica(Dict[str, int](), name=name, data_dir=directory, initial_cluster=peers)

    monkeypatch.chdir(tmp_path)
    with contextlib.closing(PortReservation()) as ports:
        peers = {name: f"http://127.0.0.1:{ports.take()}" for name in "abc"}
        async with replica("a"), replica("c") as last:
            async with replica("b") as first:
                await first.within(PATIENCE).submit(Dict.set, "oar", 5)
            # b yields only if c has all its entries, including those of an election during the shutdown.
            await last.within(PATIENCE).submit(Dict.set, "rope", 1)
        shutil.rmtree("a")
        [program] = blocks(ROOT / "docs/guide/recover.md", "python")
        exec(program, {})
        assert capsys.readouterr().out.startswith("recovered up to ")
        async with contextlib.AsyncExitStack() as running:
            last = await running.enter_async_context(replica("c"))
            assert await last.within(PATIENCE).query(Dict.get, "oar") == 5

            async def refused() -> None:
                assert "add it first" in caplog.text

            early = asyncio.create_task(running.enter_async_context(replica("b")))
            await comes_true(refused)
            await last.add_member("b", peers["b"])
            await last.add_member("a", peers["a"])
            for other in (await early, await running.enter_async_context(replica("a"))):
                assert await other.within(PATIENCE).query(Dict.get, "oar") == 5

            async def all_vote() -> None:
                assert [member.voter for member in last.members] == [True] * 3

            await comes_true(all_vote)


@pytest.mark.slow
async def test_tokens_do_not_repeat_after_the_recovery_of_an_older_copy_of_a_sole_member(
    tmp_path: Path,
) -> None:
    peers = {"a": unused_url()}

    async def token(directory: str) -> int:
        replica = Replica(
            Dict[str, int](),
            name="a",
            data_dir=tmp_path / directory,
            initial_cluster=peers,
            request_timeout=PATIENCE,
        )
        async with replica, replica.lock("door") as held:
            return held.token

    await token("data")
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    issued = [await token("data") for _ in range(3)]
    recover(tmp_path / "copy")
    assert await token("copy") > max(issued)
