"""A mistake can be taken back, with `replay`, `oarlock inspect` and `oarlock replica backup --until`."""

import os
import platform
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.cli import run
from oarlock.library.consistency import checksum_files
from oarlock.library.named.state.structures import Structures
from oarlock.library.past.past import Past
from oarlock.server.processes import HOST, PortReservation
from oarlock.storage import space
from oarlock.sync import Replica, connect
from tests.crash_images import copy_running
from tests.library.stores import (
    Store,
    StoreWithClock,
    StoreWithFee,
    StoreWithMore,
    StoreWithPrices,
    StoreWithSharedList,
)
from tests.polling import PATIENCE, insist

pytestmark = pytest.mark.slow

Make = Callable[..., Replica[Any]]
Cli = Callable[..., str]
CLASS = "--machine=tests.library.stores:Store"


@pytest.fixture
def url() -> Iterator[str]:
    with closing(PortReservation()) as ports:
        yield f"http://{HOST}:{ports.take()}"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def member(data: Path, url: str, monkeypatch: pytest.MonkeyPatch) -> Make:
    """Make members whose files are so small that a few commands fill the archive."""
    monkeypatch.setattr(space, "SEGMENT_BYTES", 4096)
    monkeypatch.setattr(space, "SEGMENT_BYTES_MIN", 4096)
    monkeypatch.setattr(checksum_files, "_FILE_BYTES", 300)

    def make(machine: Any, directory: Path = data, serve: str | None = None, **policy: Any) -> Replica[Any]:
        return Replica(
            machine,
            name="a",
            data_dir=directory,
            initial_cluster={"a": url},
            serve=serve,
            election_timeout=0.1,
            heartbeat_interval=0.02,
            request_timeout=PATIENCE,
            snapshots=oarlock.SnapshotPolicy(trailing_entries=0, **policy),
        )

    return make


@pytest.fixture
def cli(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    monkeypatch.setattr(sys, "path", [*sys.path])  # --machine adds the working directory.

    def call(*words: object, code: int = 0) -> str:
        capfd.readouterr()
        returned, printed = run([*map(str, words)]), capfd.readouterr()
        assert returned == code, printed.err
        return printed.err + printed.out

    return call


def fill(replica: Replica[Any], amount: int, keys: int = 30) -> int:
    """Add to each row, write a snapshot, and return its index."""
    for key in range(keys):
        replica.submit(Store.add, key, amount)
    return replica.snapshot()


def has_archived_checksums(data: Path, index: int) -> None:
    assert any(int(each.name[:16], 16) >= index for each in data.glob("archive/*.sums"))


def has_archived_entry(data: Path, index: int) -> None:
    assert any(int(each.name[:16], 16) >= index for each in data.glob("archive/*.log"))


def rows_at(data: Path, index: int | None, machine: Store | None = None) -> dict[int, int]:
    oarlock.replay(machine := machine or Store(), data, until=index)
    return machine.rows


def test_a_wrong_deletion_is_found_and_taken_back_beside_the_running_member(
    member: Make, cli: Cli, data: Path, tmp_path: Path, url: str
) -> None:
    began = time.time()
    with member(Store()) as replica:
        for _ in range(3):
            fill(replica, 1)
        replica.submit(Store.add, 0, 100)
        with replica.session() as session, pytest.raises(oarlock.CommandFailed):
            session.submit(Store.add, 1, -1)
        replica.submit(Store.wipe, reason := "why " * 100)
        for _ in range(3):
            fill(replica, 7)
        insist(lambda: has_archived_checksums(data, 100))
        assert not (data / "wal" / f"{1:020}.log").exists()

        assert re.search(r"wipe +\| +1 ", cli("inspect", data, "--summary"))
        [(index, date)] = re.findall(
            rf"(\d+):\w+  (.*) UTC  wipe\('{reason}'\)$", cli("inspect", data, "--command=wi*"), re.MULTILINE
        )
        assert began - 2 < datetime.fromisoformat(f"{date}Z").timestamp() < time.time() + 2
        listed = cli("inspect", data, "--until", index, "--limit=3", CLASS)
        assert re.search(
            r"add\(0, 100\)  -> 103\n.* session \d+  raised ValueError\(.*\n.*  -> 30\n$", listed
        )
        assert "session/open" in cli("inspect", data, "--until", index, "--all")
        before = int(index) - 1
        assert "rows = {0: 103," in cli("inspect", data, "--state", before, CLASS)
        assert rows_at(data, before) == (rows := dict.fromkeys(range(30), 3) | {0: 103})
        assert rows_at(data, before + 1) == {}
        backup = tmp_path / "backup"
        assert "--machine" in cli("replica", "backup", data, backup, "--until", before, code=2)
        cli("replica", "backup", data, backup, "--until", before, CLASS)
        with pytest.raises(oarlock.UsageError, match="last committed entry"):
            rows_at(data, 10_000)
    oarlock.restore(backup, tmp_path / "new", name="a", initial_cluster={"a": url})
    with member(Store(), tmp_path / "new") as replica:
        assert replica.query(Store.all) == rows
        fill(replica, 1, keys=1)
    with pytest.raises(oarlock.UsageError, match=f"can only go back to index {before}"):
        rows_at(tmp_path / "new", before - 1)


def test_the_listed_results_say_which_commands_to_repeat_after_a_restore(
    member: Make, cli: Cli, data: Path, tmp_path: Path, url: str
) -> None:
    def retry(serial: int, amount: int) -> None:
        replica.resume_session(session.id, serial).submit(Store.add, 0, amount)

    with member(Store()) as replica, replica.session() as session:
        session.submit(Store.add, 0, 1)
        before = replica.status().applied_index
        retry(1, 1)  # Its first attempt is in the backup, and not in the list.
        replica.submit(Store.wipe, "")
        with pytest.raises(oarlock.CommandFailed):
            replica.submit(Store.add, 0, -1)
        session.submit(Store.add, 0, 10)
        retry(2, 10)
        session.submit(Store.add, 0, 10)
    caution = "may have failed, or be a retry"
    assert caution in cli("inspect", data, "--from", before + 1)
    listed = cli("inspect", data, "--from", before + 1, CLASS)
    assert caution not in listed

    cli("replica", "backup", data, tmp_path / "backup", "--until", before, CLASS)
    oarlock.restore(tmp_path / "backup", tmp_path / "new", name="a", initial_cluster={"a": url})
    with member(Store(), tmp_path / "new") as restored:
        for amount in re.findall(r"add\(0, (.+)\).*  -> ", listed):
            restored.submit(Store.add, 0, int(amount))
        assert restored.query(Store.all) == {0: 21}
    assert listed.count("(a retry, not executed again)") == 2
    shutil.rmtree(data / "checksums")
    assert caution in cli("inspect", data, "--from", before + 1, CLASS)


def test_a_listed_command_keeps_the_characters_that_a_code_page_lacks(member: Make, data: Path) -> None:
    with member(Store()) as replica:
        replica.submit(Store.wipe, "Łódź")
    command = [sys.executable, "-m", "oarlock", "inspect", data, "--command=wipe"]
    listed = subprocess.check_output(command, env=os.environ | {"PYTHONIOENCODING": "cp1252"})
    assert "wipe('Łódź')".encode() in listed


class Halved:
    def __repr__(self) -> str:
        return "half of \ud83d"


class StoreWithLabel(oarlock.StateMachine):
    @oarlock.command
    def label(self) -> None:
        self.text = Halved()


def test_a_lone_surrogate_in_the_state_is_shown_as_an_escape(member: Make, cli: Cli, data: Path) -> None:
    with member(StoreWithLabel()) as replica:
        replica.submit(StoreWithLabel.label)
        index = replica.status().applied_index
    shown = cli("inspect", data, "--state", index, f"--machine={__name__}:StoreWithLabel")
    assert r"text = half of \ud83d" in shown


def test_named_structures_need_no_class(member: Make, cli: Cli, data: Path, tmp_path: Path) -> None:
    with (
        closing(PortReservation()) as ports,
        member(Structures(), serve=(serve := f"http://{HOST}:{ports.take()}")),
        connect(serve, request_timeout=PATIENCE) as cluster,
    ):
        accounts = cluster.dict("accounts", dict[str, int])
        accounts.set("ann", {"seats": 5})
        with cluster.transaction() as transaction:
            transaction.on(accounts).pop("ann")
    listed = cli("inspect", data, "--outcomes")
    assert re.search(r"""dict_set\('accounts', 'ann', {"seats": 5}.*  -> None""", listed)
    [index] = re.findall(r"(\d+):.* transaction\(\[dict_pop\(", cli("inspect", data, "--command=dict_pop"))
    assert re.search(r"'accounts' +\| +dict +\| +1 ", cli("inspect", data, "--state", int(index) - 1))
    cli("replica", "backup", data, tmp_path / "backup", "--until", int(index) - 1)


def test_the_tools_say_why_a_class_has_no_snapshots(
    member: Make, cli: Cli, data: Path, tmp_path: Path
) -> None:
    with member(StoreWithSharedList()) as replica:
        replica.submit(Store.add, 0, 100)
        index = replica.status().applied_index
    machine, cause = f"{CLASS}WithSharedList", "because the value of notes belongs to the class"
    shown = cli("inspect", data, "--state", index, machine)
    assert "rows = {0: 100}" in shown
    assert re.search(f"may not be the whole state: .*{cause}", shown)
    assert cause in cli("replica", "backup", data, tmp_path / "backup", "--until", index, machine, code=2)


def test_the_class_that_the_member_runs_is_accepted_but_gives_no_other_past(member: Make, data: Path) -> None:
    indexes = []
    for machine in (Store, StoreWithFee, StoreWithFee):
        with member(machine()) as replica:
            replica.submit(Store.add, 0, 100)
            indexes.append(replica.status().applied_index)
            replica.submit(Store.add, 1, 100)
    assert rows_at(data, None, StoreWithFee()) == {0: 298, 1: 298}
    assert rows_at(data, indexes[1], StoreWithFee()) == {0: 199, 1: 100}
    with pytest.raises(oarlock.IncompatibleCode, match=r"another result.*the code that the member ran then"):
        rows_at(data, indexes[0], StoreWithFee())
    assert rows_at(data, indexes[0]) == {0: 100}


def test_an_edit_on_another_python_is_reported_as_uncertain(
    member: Make, data: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    crashed = data.with_name("crashed")
    monkeypatch.setattr(checksum_files.ChecksumFiles, "add_state", lambda *_: None)
    with member(Store()) as replica:
        replica.submit(Store.note, 5)
        noted = replica.status().applied_index

        def is_recorded() -> None:
            assert Past(data).recorded.last >= noted

        insist(is_recorded)
        copy_running(data, crashed)
    monkeypatch.setattr(platform, "python_version_tuple", lambda: ("3", "99", "0"))
    with pytest.raises(oarlock.IncompatibleCode, match=r"note may have changed.*now runs on CPython 3\.99"):
        rows_at(crashed, noted, StoreWithMore())
    for machine in (Store, StoreWithMore):
        shutil.rmtree(data)
        shutil.copytree(crashed, data)
        with member(machine()) as replica:
            replica.submit(Store.add, 0, 1)
        assert ("an edit of note would go unnoticed" in caplog.text) == (machine is StoreWithMore)


def test_a_changed_command_with_the_same_results_gives_no_past(
    member: Make, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The later deletion makes the states equal again, which must not count."""
    with member(Store()) as replica:
        start = fill(replica, 1, keys=1)
        monkeypatch.setattr(checksum_files.ChecksumFiles, "add_state", lambda *_: None)
        replica.submit(Store.add, 0, 1)
        added = replica.status().applied_index
        replica.submit(Store.note, 5)
        noted = replica.status().applied_index
        monkeypatch.undo()
        replica.submit(Store.wipe, "")
    assert rows_at(data, noted) == {0: 2, 5: 0}
    assert rows_at(data, added, StoreWithMore()) == {0: 2}
    with pytest.raises(
        oarlock.IncompatibleCode, match=rf"code of note has changed.*index {start} is certain"
    ):
        rows_at(data, noted, StoreWithMore())
    shutil.rmtree(data / "checksums")
    with pytest.raises(oarlock.IncompatibleCode, match="no record"):
        rows_at(data, noted)


def note_and_wipe(replica: Replica[Any], monkeypatch: pytest.MonkeyPatch) -> int:
    """Return the index of a command whose result says nothing, and which has no checksum of the state."""
    with monkeypatch.context() as patch:
        patch.setattr(checksum_files.ChecksumFiles, "add_state", lambda *_: None)
        replica.submit(Store.note, 5)
        noted = replica.status().applied_index
        replica.submit(Store.wipe, "")
    return noted


def test_other_settings_give_no_past(member: Make, data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with member(StoreWithPrices({5: 10})) as replica:
        noted = note_and_wipe(replica, monkeypatch)
    assert rows_at(data, noted, StoreWithPrices({5: 10})) == {5: 10}
    with pytest.raises(oarlock.IncompatibleCode, match="other settings"):
        rows_at(data, noted, StoreWithPrices({5: 99}))


def test_a_past_that_depends_on_the_clock_comes_with_a_warning(
    member: Make, data: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with member(StoreWithClock()) as replica:
        noted = note_and_wipe(replica, monkeypatch)
    rows_at(data, noted, StoreWithClock())
    assert re.search(f"state at index {noted} may differ.*note uses time.time_ns", caplog.text)


def test_checksums_that_begin_anew_follow_the_archived_ones(
    member: Make, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A canary that is rolled back removes its checksums, as does an operator who accepts a new outcome."""
    with member(Store()) as replica:
        replica.submit(Store.add, 0, 1)
        early = replica.status().applied_index
        for _ in range(3):
            index = fill(replica, 1)
        insist(lambda: has_archived_checksums(data, index // 2))
    shutil.rmtree(data / "checksums")
    monkeypatch.setattr(checksum_files, "_FILE_BYTES", 1 << 20)
    with member(StoreWithMore()) as replica:
        noted = note_and_wipe(replica, monkeypatch)
    with pytest.raises(oarlock.IncompatibleCode, match="code of note has changed"):
        rows_at(data, noted)
    assert rows_at(data, noted, StoreWithMore())[5] == 1
    assert rows_at(data, early) == {0: 1}


def test_a_stopped_member_that_has_lost_commands_gives_no_backup(
    member: Make, cli: Cli, data: Path, tmp_path: Path
) -> None:
    with member(Store()) as replica:
        fill(replica, 1, keys=1)
        copy_running(data / "snapshots", tmp_path / "snapshots")
        replica.submit(Store.wipe, "long" * 2000)
        copy_running(data / "wal", tmp_path / "wal")
    for name in ("snapshots", "wal"):  # These are the files that a crash would have left.
        shutil.rmtree(data / name)
        shutil.move(tmp_path / name, data)
    max(data.glob("wal/*.log")).unlink()
    assert "no snapshot has all" in cli("replica", "backup", data, tmp_path / "backup", code=2)


def test_the_archive_can_be_turned_off(member: Make, data: Path) -> None:
    for seconds, is_kept in ((60, True), (0, False)):
        with member(Store(), archive_seconds=seconds) as replica:
            fill(replica, 1)
            fill(replica, 1)
        assert any(data.glob("archive/*")) is is_kept


def test_the_states_on_both_sides_of_a_gap_in_the_archive_are_reached(
    member: Make, data: Path, tmp_path: Path
) -> None:
    """Releases up to 0.5 have left such a gap, because they neither added to the archive nor deleted it."""
    with member(Store()) as replica:
        fill(replica, 1)
        replica.submit(Store.add, 0, 1)
        early = replica.status().applied_index
        for _ in range(2):  # The segment with that entry may reach beyond the next snapshot.
            fill(replica, 0)
        insist(lambda: has_archived_checksums(data, early))
        insist(lambda: has_archived_entry(data, early))
        for key in range(30):
            replica.submit(Store.add, key, 1)
    shutil.move(data / "archive", tmp_path / "aside")
    with member(Store(), archive_seconds=0) as replica:
        for _ in range(40):  # These fill a segment, which the snapshot then replaces.
            replica.submit(Store.add, 0, 25)
        in_gap = replica.snapshot()
    shutil.copytree(tmp_path / "aside", data / "archive", dirs_exist_ok=True)
    with member(Store()) as replica:
        late = fill(replica, 1)
        fill(replica, 1)
    assert (rows_at(data, early)[0], rows_at(data, late)[0]) == (2, 1004)
    with pytest.raises(oarlock.StorageError, match="are missing"):
        rows_at(data, in_gap - 1)
