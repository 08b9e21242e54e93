"""`oarlock replica backup` delivers a backup wherever it is sent, or fails."""

import json
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from oarlock.cli import run
from oarlock.library import backup_file
from tests.library.past import test_past
from tests.library.past.test_past import CLASS, rows_at
from tests.library.stores import Store
from tests.polling import PATIENCE

pytestmark = pytest.mark.slow
url, data, member, cli = test_past.url, test_past.data, test_past.member, test_past.cli


@pytest.fixture(autouse=True)
def _stopped_member(member, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with member(Store()) as replica:
        replica.submit(Store.add, 0, 7)


@pytest.mark.parametrize("options", [[], [CLASS, "--until"]])
def test_standard_output_gets_only_the_backup(data, tmp_path, capfdbinary, options):
    soon = [str(datetime.now(UTC) + timedelta(seconds=2))] if options else []
    assert run(["replica", "backup", str(data), "-", *options, *soon]) == 0
    (tmp_path / "piped").write_bytes(capfdbinary.readouterr().out)
    assert rows_at(tmp_path / "piped", None) == {0: 7}


def test_a_link_is_followed(cli, data, tmp_path):
    (tmp_path / "link").symlink_to("share/file")
    assert "No such file" in cli("replica", "backup", data, "link", code=1)
    (tmp_path / "share").mkdir()
    cli("replica", "backup", data, "link")
    assert rows_at(tmp_path / "share/file", None) == {0: 7}


def test_a_named_pipe_is_written_to_if_it_has_a_reader(cli, data, tmp_path, monkeypatch):
    os.mkfifo(pipe := tmp_path / "pipe")
    monkeypatch.setattr(backup_file, "READER_SECONDS", 0.1)
    assert "no program reads this pipe" in cli("replica", "backup", data, pipe, code=1)
    monkeypatch.setattr(backup_file, "READER_SECONDS", PATIENCE)
    with ThreadPoolExecutor() as pool:
        received = pool.submit(pipe.read_bytes)
        cli("replica", "backup", data, pipe)
    (tmp_path / "copy").write_bytes(received.result())
    assert rows_at(tmp_path / "copy", None) == {0: 7}


def test_sigterm_leaves_no_temporary_file(cli, data, tmp_path, monkeypatch):
    monkeypatch.setattr(backup_file.BlockWriter, "finish", lambda *_: signal.raise_signal(signal.SIGTERM))
    previous = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        cli("replica", "backup", data, "file", code=130)
    finally:
        signal.signal(signal.SIGTERM, previous)
    assert list(tmp_path.iterdir()) == [data]


def test_a_time_in_the_future_is_refused(cli, data):
    later = datetime.now(UTC) + timedelta(hours=1)
    assert "is in the future" in cli("replica", "backup", data, "file", CLASS, "--until", later, code=2)


def test_snapshot_status_tells_a_good_backup_from_a_damaged_one(cli, data, tmp_path):
    cli("replica", "backup", data, file := tmp_path / "file")
    assert re.search(r"Date: 2.* UTC\nCluster: .* members a\nBuild: ", cli("snapshot", "status", file))
    assert json.loads(cli("snapshot", "status", file, "-w", "json"))["members"] == ["a"]
    file.write_bytes(b"flip" + file.read_bytes()[4:])
    assert "the backup is damaged" in cli("snapshot", "status", file, code=1)
