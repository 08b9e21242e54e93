"""A member keeps the data that it suspects, and examines it again."""

import asyncio
import errno
import shutil
from contextlib import asynccontextmanager

import pytest

from oarlock.errors import DataDirError, DataLost, Stopped
from oarlock.host.files import FileHeld, is_held
from oarlock.node.force_new_cluster import recover
from oarlock.node.high_water_marks import HighWaterMark
from oarlock.node.history import write_history
from oarlock.node.rules import LossCause, State
from oarlock.node.suspect_data import (
    PEERS,
    SuspectData,
    SuspectDataError,
    store_suspicion,
    stored_peers,
    stored_suspicion,
)
from oarlock.raft.types import Snapshot
from oarlock.storage import DataDir, RealFiles, datadir
from oarlock.storage.datadir import PeersFileContent, write_file
from oarlock.wire.handshake import History
from tests.node.parts import NOWHERE, node_in
from tests.node.test_force_new_cluster import THREE, cluster_in, make, suspect
from tests.polling import PATIENCE, comes_true


@asynccontextmanager
async def suspecting(path):
    """Start a member, wait until it asks for a new ID, and stop it at the end of the block."""
    node, entered = node_in(path), asyncio.Event()
    node._application.on_state = lambda state: entered.set()
    starting = asyncio.create_task(node.start())
    await asyncio.wait_for(entered.wait(), PATIENCE)
    assert node.state is State.SUSPECT
    yield node
    node.stop()
    with pytest.raises(Stopped):
        await asyncio.wait_for(starting, PATIENCE)


async def test_nobody_can_use_the_data_while_its_member_asks_for_a_new_id(tmp_path):
    await make(tmp_path)
    suspect(tmp_path)
    async with suspecting(tmp_path) as node:
        assert node.status().waiting.startswith("stale")
        with pytest.raises(DataDirError, match="in use by process"):
            recover(tmp_path, force=True)
    assert recover(tmp_path, force=True).given_up == "stale"


async def test_a_suspicion_stands_while_the_data_lacks_what_a_peer_has_seen(tmp_path):
    await make(tmp_path)
    store_suspicion(
        RealFiles(), tmp_path, SuspectData("stale", cause=LossCause.STALE, mark=HighWaterMark(2, 6, 2))
    )
    async with suspecting(tmp_path):
        assert stored_suspicion(tmp_path) is not None


@pytest.mark.parametrize(
    "suspicion",
    [
        SuspectData("stale", cause=LossCause.STALE, mark=HighWaterMark(2, 5, 2)),
        SuspectData("the log is missing"),
    ],
)
async def test_a_suspicion_ends_when_the_right_volume_is_mounted(tmp_path, suspicion):
    await make(tmp_path)
    store_suspicion(RealFiles(), tmp_path, suspicion)
    node = node_in(tmp_path)
    try:
        assert (await asyncio.wait_for(node.start(), PATIENCE)).node_id == 3
    finally:
        await node.close()
    assert stored_suspicion(tmp_path) is None


async def test_a_log_of_another_history_is_left_to_an_operator(tmp_path):
    await make(tmp_path)
    write_history(RealFiles(), tmp_path, 3, History(7, 98))
    other = (tmp_path / "wal" / "HISTORY").read_bytes()
    write_history(RealFiles(), tmp_path, 3, History(7, 99))
    (tmp_path / "wal" / "HISTORY").write_bytes(other)
    async with suspecting(tmp_path) as node:
        assert "the log belongs to history 62, but the other files to 63. Mount" in node.status().waiting


async def test_a_doubted_store_is_kept_if_it_cannot_be_rebuilt(tmp_path):
    await make(tmp_path, snapshot=Snapshot(5, 2, THREE))
    (tmp_path / "kv" / "data.mdb").write_text("the last copy")
    (tmp_path / "LAST_USE").unlink()
    (snapshot,) = (tmp_path / "snapshots").glob("*.snap")
    snapshot.write_bytes(snapshot.read_bytes().replace(b"state", b"wrong"))
    async with suspecting(tmp_path):
        assert (tmp_path / "kv" / "data.mdb").exists()


async def test_damaged_landmarks_are_no_reason_for_a_suspicion(tmp_path):
    await make(tmp_path)
    (tmp_path / "LANDMARKS").write_bytes(b"")
    node = node_in(tmp_path)
    try:
        assert (await asyncio.wait_for(node.start(), PATIENCE)).node_id == 3
    finally:
        await node.close()


async def test_a_member_with_a_wrong_state_stays_out_of_service(tmp_path, monkeypatch):
    monkeypatch.setattr("oarlock.node.node.ROUND_SECONDS", 0.0)
    await make(tmp_path)
    node, states = node_in(tmp_path), []
    await node.start()
    node._application.on_state = states.append
    recovering = asyncio.create_task(
        node.recover(SuspectDataError(SuspectData("it differs", cause=LossCause.DIVERGED)))
    )

    async def has_asked() -> None:
        assert "keeps retrying" in node.status().waiting or recovering.done()

    await comes_true(has_asked)
    node.stop()
    await asyncio.gather(recovering, return_exceptions=True)
    await node.close()
    assert states == [State.STARTING, State.SUSPECT]


@pytest.mark.parametrize("writer", ["", "3"])
async def test_a_member_that_knows_the_others_has_had_a_log(tmp_path, writer):
    """The log may be on a volume of its own, which is replaced by an empty one."""
    await make(tmp_path)
    write_file(RealFiles(), tmp_path, PEERS, PeersFileContent(NOWHERE, writer))
    shutil.rmtree(tmp_path / "wal")
    (tmp_path / "wal" / "lost+found").mkdir(parents=True)
    with pytest.raises(DataLost, match="the log is missing"):
        DataDir.open(tmp_path, cluster_id=7, member_id=3)


def test_a_replacement_that_could_not_create_its_log_keeps_its_id(tmp_path):
    """Otherwise a member with a full disk would use up a member ID at every start."""
    write_file(RealFiles(), tmp_path, PEERS, PeersFileContent(NOWHERE, "3"))
    for created in (True, False):
        directory = DataDir.open(tmp_path, cluster_id=7, member_id=4)
        assert directory.created is created
        directory.close(clean=False)


async def test_a_quarantine_that_was_interrupted_after_its_last_file_is_completed(tmp_path):
    write_file(RealFiles(), tmp_path, PEERS, PeersFileContent(NOWHERE, "3"))
    store_suspicion(RealFiles(), tmp_path, SuspectData("stale", cause=LossCause.STALE, quarantine="moved"))
    async with suspecting(tmp_path):
        assert stored_suspicion(tmp_path, RealFiles()) is None


def hold_once(monkeypatch, name):
    """Make the next read of a file fail, as on Windows while another program has it open exclusively."""
    read = datadir._read

    def held(files, path):
        if path.name != name:
            return read(files, path)
        monkeypatch.setattr(datadir, "_read", read)
        raise FileHeld(errno.EACCES, "it is held", str(path))

    monkeypatch.setattr(datadir, "_read", held)


def test_a_held_list_of_peers_is_an_error_of_the_data_directory(tmp_path, monkeypatch):
    hold_once(monkeypatch, PEERS)
    with pytest.raises(DataDirError, match="it is held") as raised:
        stored_peers(tmp_path, RealFiles())
    assert is_held(raised.value)


async def test_a_start_completes_an_interrupted_recovery_although_its_identity_is_held(tmp_path, monkeypatch):
    await make(tmp_path)
    interrupted = DataDir.identity(tmp_path).changed(cluster_id="8", recovering=True)
    write_file(RealFiles(), tmp_path, "IDENTITY", interrupted)
    hold_once(monkeypatch, "IDENTITY")
    node = node_in(tmp_path)
    try:
        runtime = await node.start()
        assert runtime.configuration.voters == (3,)
    finally:
        await node.close()
    assert cluster_in(tmp_path) == 8
