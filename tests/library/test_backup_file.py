"""A backup replaces only one that it continues."""

import pytest

from oarlock.library.backup_file import read_backup, write_backup
from oarlock.raft.types import Configuration, Snapshot


@pytest.mark.parametrize(
    ("history", "index", "kept"), [(0xA, 15, []), (0xA, 20, []), (0xA, 7, ["a-15"]), (0xB, 20, ["a-15"])]
)
def test_the_backup_of_another_cluster_or_of_a_later_state_is_kept(tmp_path, caplog, history, index, kept):
    path = tmp_path / "nightly"
    write_backup(path, Snapshot(15, 1, Configuration(history=0xA)), [b"good"])
    write_backup(path, Snapshot(index, 1, Configuration(history=history)), [b"new"])
    found = {each.name: b"".join(read_backup(each)[1]) for each in tmp_path.iterdir()}
    assert found == {"nightly": b"new", **{f"nightly.{each}": b"good" for each in kept}}
    assert ("it was kept as" in caplog.text) == bool(kept)
