"""A caller learns what its member lacks."""

import errno

import pytest

import oarlock
from oarlock.library.serving import connection
from oarlock.storage.writer import LogWriter
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.test_replica import Counter
from tests.polling import PATIENCE, until
from tests.unused import unused_url

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team

pytestmark = pytest.mark.slow


async def test_a_timeout_names_a_full_disk(team: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*arguments: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    team.peers = {"a": team.peers["a"]}
    a = await team.start("a")
    await a.submit(Counter.add, 1)
    with monkeypatch.context() as patch:
        patch.setattr(LogWriter, "append", refuse)
        for _ in range(3):
            with pytest.raises(oarlock.RequestTimeout, match="disk is full: free some space"):
                await a.within(3).submit(Counter.add, 0)
    await until(lambda: not a.status().disk.blocked)
    await a.submit(Counter.add, 1)


async def test_a_query_fails_if_its_response_does_not_fit_into_the_memory(
    team: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object) -> None:
        raise MemoryError

    team.peers = {"a": team.peers["a"]}
    await team.start("a", serve=(url := unused_url()))
    async with oarlock.connect(Counter(), url, request_timeout=PATIENCE) as client:
        await client.query(Counter.read)
        monkeypatch.setattr(connection, "_frame_of", refuse)
        with pytest.raises(MemoryError):
            await client.query(Counter.read)
