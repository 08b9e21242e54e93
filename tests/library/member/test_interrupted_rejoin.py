"""A wiped member that stops between getting its new ID and its first data continues at its next start."""

import shutil

import pytest

import oarlock
from oarlock.runtime.runtime import Runtime
from tests.library.fleet import Counter, fleet_in


@pytest.mark.slow
async def test_an_interrupted_rejoin_of_a_restored_cluster_continues(tmp_path, monkeypatch):
    async with fleet_in(tmp_path) as fleet:
        fleet.initial = "d"
        await fleet.start("d")
        await fleet["d"].submit(Counter.add, 7)
        await fleet["d"].backup(tmp_path / "backup")
        await fleet.stop("d")
        fleet.initial = "abc"
        peers = {name: fleet.url(name) for name in "abc"}
        for name in peers:
            oarlock.restore(tmp_path / "backup", tmp_path / name, name=name, initial_cluster=peers)
        await fleet.start("abc")
        await fleet.until_healthy()
        await fleet.stop("c")
        shutil.rmtree(tmp_path / "c")

        async def crash_with_a_new_id(runtime):
            raise RuntimeError("crashed")

        with monkeypatch.context() as patch:
            patch.setattr(Runtime, "start", crash_with_a_new_id)
            with pytest.raises(RuntimeError, match="crashed"):
                # With `join`, the start waits for the new ID, however slowly the others reply.
                await fleet.start("c", initial_cluster=None, join=peers["a"], peer_url=peers["c"])
        await fleet.stop("abc")  # No leader sends it data while it starts.
        fleet.running["c"] = fleet.make("c")
        await fleet["c"].start()
        await fleet.start("ab")
        assert await fleet["c"].query(Counter.read) == 7
