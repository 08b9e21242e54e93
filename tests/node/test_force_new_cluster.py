"""A member begins a new cluster with its data."""

import os
import shutil
import socket
from collections.abc import Callable
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from oarlock.errors import DataDirError, UsageError
from oarlock.node.force_new_cluster import complete_recovery, recover
from oarlock.node.history import write_history
from oarlock.node.rules import LossCause
from oarlock.node.source import read_source
from oarlock.node.suspect_data import SuspectData, store_suspicion, stored_suspicion
from oarlock.raft import Configuration, Member, bootstrap
from oarlock.raft.membership import decode_configuration, encode_configuration
from oarlock.raft.types import CompactedPrefix, Entry, EntryKind, HardState, Recovered, Snapshot
from oarlock.storage import DataDir, DiskSnapshots, DiskStorage
from oarlock.storage.files import RealFile, RealFiles
from oarlock.testing.storage_suite import store
from oarlock.wire.handshake import History
from tests.platforms import needs_users

MEMBERS = tuple(Member(number, f"m{number}") for number in (1, 2, 3))
THREE = Configuration(voters=(1, 2, 3), members=MEMBERS)
ALONE = Configuration(voters=(3,), members=MEMBERS[2:], removed=(1, 2))
WRITES = tuple(Entry(index, 2, data=b"put", time=100 * index) for index in range(2, 6))


async def make(path: Path, configuration: Configuration = THREE, snapshot: Snapshot | None = None) -> None:
    """Write the data of member 3, which knows only two of its five entries to be committed."""
    directory = DataDir.open(path, cluster_id=7, member_id=3, token="t")
    state, founding = bootstrap(configuration)
    log = DiskStorage(directory.wal_dir, segment_bytes=1 << 20)
    log.load()
    await store(log, state, founding)
    await store(log, HardState(2, 1, 2), WRITES)
    await log.close()
    if snapshot is not None:
        DiskSnapshots(directory.snapshots_dir).write(snapshot, [b"state"])
    directory.close(clean=True)


def suspect(path: Path) -> None:
    store_suspicion(RealFiles(), path, SuspectData("stale", cause=LossCause.REPLACED))


def log_in(path: Path) -> Recovered:
    return DiskStorage(path / "wal").load()


def cluster_in(path: Path) -> int:
    identity = DataDir.identity(path)
    assert identity is not None
    assert (identity.ids[1], identity.token) == (3, "t")
    assert not identity.recovering
    return identity.ids[0]


def check_new(path: Path) -> None:
    """Check that all entries are there and committed, and that the last one makes the member the only one."""
    assert cluster_in(path) != 7
    log = log_in(path)
    *before, last = log.entries
    assert tuple(before[1:]) == WRITES
    assert (last.index, last.term, last.kind, last.time) == (6, 3, EntryKind.CONFIGURATION, 500)
    assert decode_configuration(last.data) == replace(ALONE, history=cluster_in(path))
    assert log.hard_state == HardState(3, 3, 6)


async def test_entries_that_may_have_been_acknowledged_are_kept(tmp_path: Path) -> None:
    await make(tmp_path)
    survivor = recover(tmp_path)
    assert (survivor.member, survivor.others) == (MEMBERS[2], MEMBERS[:2])
    assert (survivor.term, survivor.index) == (2, 5)
    assert survivor.cluster_id == cluster_in(tmp_path)
    check_new(tmp_path)


async def test_a_dry_run_changes_nothing(tmp_path: Path) -> None:
    def content() -> dict[Path, bytes]:
        files = [path for path in tmp_path.rglob("*") if path.is_file() and path.name != "LOCK"]
        return {path: path.read_bytes() for path in files}

    await make(tmp_path)
    (tmp_path / "snapshots" / f"{9:016x}.tmp").write_bytes(b"unfinished")
    before = content()
    shown = recover(tmp_path, dry_run=True)
    assert (shown.cluster_id, shown.term, shown.index) == (7, 2, 5)
    assert content() == before


async def test_a_repeated_recovery_takes_the_new_address_and_remembers_the_original(tmp_path: Path) -> None:
    await make(tmp_path)
    write_history(RealFiles(), tmp_path, 3, History(7, 99))
    first = recover(tmp_path)
    recover(tmp_path, peer_urls="http://127.0.0.1:9")
    second = recover(tmp_path, dry_run=True)
    assert second.cluster_id not in (7, first.cluster_id)
    assert (second.member.peer_urls, second.history.parent) == (("http://127.0.0.1:9",), "7")
    assert read_source(RealFiles(), tmp_path, second.cluster_id) == 99


@pytest.mark.slow
async def test_a_killed_recovery_leaves_the_old_data_or_is_completed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Killed(BaseException):
        pass

    steps_left = 10**6

    def mortal(method: Callable[..., Any]) -> Callable[..., Any]:
        def step(*arguments: Any) -> Any:
            nonlocal steps_left
            steps_left -= 1
            if steps_left < 0:
                raise Killed
            return method(*arguments)

        return step

    for kind, names in (
        (RealFile, ("pwrite", "write_through", "fdatasync")),
        (RealFiles, ("create", "rename", "remove", "sync_dir")),
    ):
        for name in names:
            monkeypatch.setattr(kind, name, mortal(getattr(kind, name)))
    await make(tmp_path / "old")
    suspect(tmp_path / "old")
    outcomes = []
    for steps in count():
        path = tmp_path / f"killed-{steps}"
        shutil.copytree(tmp_path / "old", path)
        steps_left = steps
        try:
            recover(path)
        except Killed:
            pass
        else:
            break
        finally:
            steps_left = 10**6
        complete_recovery(RealFiles(), path, Random(steps), 0)
        outcomes.append(cluster_in(path) != 7)
        if outcomes[-1]:
            check_new(path)
            assert stored_suspicion(path) is None
        else:
            assert stored_suspicion(path) is not None
            assert log_in(path).entries[-1] == WRITES[-1]
        shutil.rmtree(path, ignore_errors=True)  # On Windows, the killed recovery may still hold a file.
    assert outcomes == sorted(outcomes)
    assert {*outcomes} == {False, True}


async def test_a_snapshot_that_the_log_lacks_replaces_the_log(tmp_path: Path) -> None:
    """A power cut can leave a received snapshot without the log that starts after it."""
    two = Configuration(voters=(2, 3), members=MEMBERS[1:], removed=(1,))
    await make(tmp_path, snapshot=Snapshot(9, 4, two, configuration_index=8, time=900))
    survivor = recover(tmp_path)
    assert (survivor.term, survivor.index, survivor.others) == (4, 9, MEMBERS[1:2])
    log = log_in(tmp_path)
    assert log.base == CompactedPrefix(9, 4)
    alone = encode_configuration(replace(ALONE, history=survivor.cluster_id))
    assert [*log.entries] == [Entry(10, 5, EntryKind.CONFIGURATION, alone, 900)]


async def test_other_members_must_not_answer_unless_the_operator_insists(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        url = f"http://127.0.0.1:{listening.getsockname()[1]}"
        running = Member(2, "m2", (url,))
        await make(tmp_path, Configuration(voters=(2, 3), members=(running, MEMBERS[2])))
        with pytest.raises(UsageError, match=f"m2 at {url} is still reachable"):
            recover(tmp_path)
        assert cluster_in(tmp_path) == 7
        assert recover(tmp_path, force=True).others == (running,)
    assert cluster_in(tmp_path) != 7


async def test_data_that_were_given_up_can_be_used_after_all(tmp_path: Path) -> None:
    await make(tmp_path)
    suspect(tmp_path)
    assert recover(tmp_path).given_up == "stale"
    assert stored_suspicion(tmp_path) is None
    check_new(tmp_path)


async def test_a_directory_that_cannot_be_recovered_is_refused_with_the_reason(tmp_path: Path) -> None:
    with pytest.raises(DataDirError, match="not a member's data directory"):
        recover(tmp_path)
    assert os.listdir(tmp_path) == []
    waiting = DataDir.open(tmp_path / "new", cluster_id=7, member_id=3)
    with pytest.raises(DataDirError, match="in use by process"):
        recover(tmp_path / "new")
    waiting.close(clean=True)
    with pytest.raises(UsageError, match="no data yet"):
        recover(tmp_path / "new")


@needs_users
async def test_only_its_owner_recovers_a_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    await make(tmp_path / "old")
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(UsageError, match="run this as that user"):
        recover(tmp_path / "old")
    assert cluster_in(tmp_path / "old") == 7
