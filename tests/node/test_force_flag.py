"""`--force-new-cluster` has an effect once, and only on a member with data."""

from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from oarlock.node import force_flag
from oarlock.node.force_new_cluster import mark_as_restored, remember_flag
from oarlock.raft import Configuration
from oarlock.storage import DataDir, RealFiles
from oarlock.transport import TcpTransport
from tests.node.parts import ENVIRONMENT
from tests.node.test_force_new_cluster import MEMBERS, make
from tests.transport.test_tcp import closing, member_of


async def start(path: Path, forced: bool = True) -> int:
    """Start and stop member 3 with or without the flag. Return the ID of its cluster."""
    if forced:
        await force_flag.apply_force_flag(path, ENVIRONMENT)
    identity = DataDir.identity(path)
    cluster_id = 7 if identity is None else identity.ids[0]
    directory = DataDir.open(path, cluster_id=cluster_id, member_id=3)
    remember_flag(RealFiles(), directory, forced)
    directory.close(clean=True)
    return cluster_id


async def test_the_flag_has_an_effect_at_the_first_start_with_it(tmp_path: Path) -> None:
    await make(tmp_path)
    assert await start(tmp_path, forced=False) == 7
    new = await start(tmp_path)
    assert new != 7
    assert [await start(tmp_path), await start(tmp_path)] == [new, new]


async def test_a_member_that_was_created_with_the_flag_never_obeys_it(tmp_path: Path) -> None:
    assert await start(tmp_path) == 7
    await make(tmp_path)
    assert await start(tmp_path) == 7
    assert await start(tmp_path, forced=False) == 7
    assert await start(tmp_path) != 7  # the flag was removed, and is given again


async def test_while_other_members_answer_the_member_starts_as_usual(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    other = TcpTransport(7, 2, listen=[("127.0.0.1", 0)], random=Random(2))
    await other.start()
    async with closing(other):
        running = replace(member_of(other), name="m2")
        await make(tmp_path, Configuration(voters=(2, 3), members=(running, MEMBERS[2])))
        assert await start(tmp_path) == 7
    assert "--force-new-cluster has no effect: m2 at http" in caplog.text
    caplog.clear()
    assert await start(tmp_path) == 7, "a restart must not do what the operator no longer expects"
    assert "also set at the previous start" in caplog.text
    assert "use `oarlock member recover`" in caplog.text


async def test_the_flag_has_no_effect_on_restored_data(tmp_path: Path) -> None:
    await make(tmp_path)
    mark_as_restored(RealFiles(), tmp_path, 7, 3, Random(1), 0)
    assert await start(tmp_path) == 7
