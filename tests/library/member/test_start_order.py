"""A member attaches its safeguards before its runtime applies an entry."""

from __future__ import annotations

import pytest

import oarlock
from oarlock.library.member.components import Components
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
