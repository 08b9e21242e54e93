"""Invalid entries are refused before they reach the log, where they would break every restart."""

import pytest

from oarlock.errors import WireError
from oarlock.raft.messages import AppendEntries
from oarlock.raft.types import Entry, EntryKind
from tests.raft.stage import Stage


def test_an_undecodable_configuration_does_not_get_into_the_log() -> None:
    stage = Stage()
    entries = (Entry(2, 2), Entry(3, 2, EntryKind.CONFIGURATION, b"\xc1 nonsense"))
    with pytest.raises(WireError, match="undecodable configuration"):
        stage.step(AppendEntries(2, 2, 1, 1, 1, 1, entries))
    assert stage[1].log.last_index == 1
    stage.deliver()
    stage.crash(1)
    stage.restart(1)
