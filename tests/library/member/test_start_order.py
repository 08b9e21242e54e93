"""A member attaches its safeguards before its runtime applies an entry."""

import pytest

import oarlock
from oarlock.library.member.components import Components
from oarlock.storage import DataDir
from tests.library.counters import Counter, SqliteCounter
from tests.unused import unused_url


@pytest.mark.parametrize("has_monitor", [False, True])
@pytest.mark.parametrize("counter", [Counter, SqliteCounter])
async def test_the_runtime_does_nothing_before_the_safeguards_exist(
    tmp_path, monkeypatch: pytest.MonkeyPatch, counter: type, has_monitor: bool
) -> None:
    start, applied = Components.start, []

    async def noting(self, runtime, *args, **kwargs):
        applied.append(runtime.raft.log.next_to_apply - 1)
        await start(self, runtime, *args, **kwargs)

    monkeypatch.setattr(Components, "start", noting)
    async with oarlock.Replica(
        counter(),
        name="a",
        data_dir=tmp_path,
        initial_cluster={"a": unused_url()},
        monitor=unused_url() if has_monitor else None,
    ):
        assert applied == [0]


async def test_a_member_without_a_log_applies_nothing_while_it_looks_for_its_peers(
    tmp_path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start, applied, url, peers = Components.start, [], unused_url(), {"a": unused_url()}

    async def noting(self, runtime, *args, **kwargs):
        applied.append(self.machine.applied_index)
        await start(self, runtime, *args, **kwargs)

    async with oarlock.Replica(Counter(), name="a", data_dir=tmp_path / "a", initial_cluster=peers) as a:
        await a.submit(Counter.add, 7)
        member_id, (cluster_id, _) = await a.add_member("b", url), DataDir.identity(tmp_path / "a").ids
        DataDir.open(tmp_path / "b", cluster_id=cluster_id, member_id=member_id).close(clean=True)
        monkeypatch.setattr(Components, "start", noting)
        b = oarlock.Replica(Counter(), name="b", data_dir=tmp_path / "b", peer_url=url, join=unused_url())
        async with b:
            assert await b.query(Counter.read) == 7
    assert applied == [0]
