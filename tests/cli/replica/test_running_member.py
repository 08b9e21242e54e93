"""`oarlock replica status` and `remove` reach a `Replica` through its data directory."""

import asyncio
import json

import pytest

from oarlock.client import Client, RpcError
from oarlock.library.member import admin_requests
from tests.cli.conftest import Oarlock
from tests.harness.members import Members
from tests.library import test_replica
from tests.polling import PATIENCE, comes_true, until

pytestmark = pytest.mark.slow
_skip_disk_syncs, team = test_replica._skip_disk_syncs, test_replica.team


async def test_a_dead_host_is_found_and_removed(
    team: Members, oarlock: Oarlock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admin_requests, "_SCAN_SECONDS", 0.02)
    monitor = team.ports.take()
    team.running["c"] = team.make("c", monitor=monitor)
    await team.running["c"].start()
    await team.start("ab")
    directory = str(team.directory / "a")

    async def run(*words: str) -> tuple[int, str]:
        code, out, err = await asyncio.to_thread(oarlock, *words)
        return code, out + err

    async with Client(f"127.0.0.1:{monitor}", timeout=PATIENCE) as client:
        with pytest.raises(
            RpcError, match=r"^FAILED_PRECONDITION: .* `oarlock replica status DATA_DIR` lists"
        ):
            await client.members()

    async def misses_nobody() -> None:
        _, text = await run("replica", "status", directory)
        assert [line.split()[0] for line in text.splitlines()[:3]] in (["a", "b", "c"], ["a", "c", "b"])
        assert "not queried" not in text
        assert "quorum" not in text

    await comes_true(misses_nobody)  # After a pause of this process, the leader has not heard from a quorum.

    await team.running.pop("c").close()
    await team.leader()
    await until(lambda: not all(each.connection.connected for each in team.running["a"].status().peers))
    code, text = await run("replica", "status", directory, "-w", "json")
    assert code == 1
    assert any("has no connection to c" in each["text"] for each in json.loads(text))

    code, text = await run("replica", "remove", directory, "d")
    assert (code, "there is no member 'd'" in text) == (2, True)
    code, text = await run("replica", "remove", directory, "c")
    assert (code, "tolerates no failure" in text) == (0, True)
    await until(lambda: sorted(each.name for each in team.running["b"].members) == ["a", "b"])

    code, text = await run("replica", "status", str(team.directory / "c"))
    assert (code, "the member is not running" in text) == (2, True)
