"""A replaced member's data is set aside whole, and deleted only if it is proven to be redundant."""

import errno
import shutil
from itertools import count

import pytest

from oarlock.errors import StorageError
from oarlock.node import quarantine
from oarlock.node.force_new_cluster import recover
from oarlock.node.history import write_history
from oarlock.node.rules import LogExtent, LossCause, is_redundant
from oarlock.node.suspect_data import SuspectData, stored_suspicion
from oarlock.storage import DataDir, RealFiles
from oarlock.wire.handshake import History, Landmark
from tests.node.test_force_new_cluster import WRITES, log_in, make

STALE = SuspectData("stale", cause=LossCause.REPLACED)


class Killed(BaseException):
    pass


class Mortal(RealFiles):
    """Ends its process after some renames and removals, and has each directory on a volume of its own."""

    def __init__(self, steps, volumes):
        super().__init__()
        self.steps, self.volumes = steps, volumes

    def step(self):
        self.steps -= 1
        if self.steps < 0:
            raise Killed

    def rename(self, source, target):
        self.step()
        if self.volumes and source.parent != target.parent:
            raise OSError(errno.EXDEV, "another volume")
        super().rename(source, target)

    def remove(self, path):
        self.step()
        super().remove(path)


async def test_a_quarantine_is_a_data_directory_that_can_be_recovered(tmp_path):
    await make(tmp_path)
    target = quarantine.move_to_quarantine(RealFiles(), tmp_path, STALE, 0)
    assert DataDir.identity(tmp_path) is None
    assert stored_suspicion(tmp_path) is None
    (record,) = quarantine.quarantines(RealFiles(), tmp_path).values()
    assert (record.reason, record.extent.last, record.extent.commit_index) == ("stale", Landmark(5, 2), 2)
    assert recover(target).index == 5
    assert not quarantine.quarantines(RealFiles(), tmp_path), "the member must not delete what is in use"


@pytest.mark.slow
@pytest.mark.parametrize("volumes", [False, True])
async def test_an_interrupted_move_is_finished_and_loses_nothing(tmp_path, volumes):
    await make(tmp_path / "old")
    for steps in count():
        path = shutil.copytree(tmp_path / "old", tmp_path / str(steps))
        try:
            quarantine.move_to_quarantine(Mortal(steps, volumes), path, STALE, 0)
        except Killed:
            quarantine.move_to_quarantine(RealFiles(), path, stored_suspicion(path) or STALE, 0)
        else:
            break
        (target,) = quarantine.quarantines(RealFiles(), path)
        assert log_in(target).entries[-1] == WRITES[-1]
        assert DataDir.identity(target).ids == (7, 3)
        assert not any((path / "wal").iterdir())
    assert steps > 4


@pytest.mark.parametrize("name", ["snapshots/backup.db", "wal/notes.txt"])
async def test_a_quarantine_with_an_operators_file_is_never_deleted(tmp_path, name):
    await make(tmp_path)
    (tmp_path / name).write_text("mine")
    target = quarantine.move_to_quarantine(RealFiles(), tmp_path, STALE, 0)
    for path in (target / name, target / "copy"):
        path.write_text("mine")
        with pytest.raises(StorageError, match="not a member's data"):
            quarantine.delete(RealFiles(), target)
        path.unlink()
    quarantine.delete(RealFiles(), target)
    assert not target.exists()


@pytest.mark.parametrize("log_id", [99, 98, 0])
async def test_only_a_log_of_the_same_history_can_be_redundant(tmp_path, log_id):
    await make(tmp_path)
    (tmp_path / "other" / "wal").mkdir(parents=True)
    write_history(RealFiles(), tmp_path / "other", 3, History(7, 99))
    write_history(RealFiles(), tmp_path, 3, History(7, log_id))
    shutil.copy(tmp_path / "other" / "HISTORY", tmp_path)
    quarantine.move_to_quarantine(RealFiles(), tmp_path, STALE, 0)
    (record,) = quarantine.quarantines(RealFiles(), tmp_path).values()
    assert is_redundant(record.cause, record.extent, CLUSTER) is (log_id == 99)


async def test_a_member_waits_if_the_disk_cannot_hold_both_copies(tmp_path):
    class Small(RealFiles):
        def space(self, path):
            return super().space(path)._replace(free=1000)

    await make(tmp_path)
    assert not quarantine.space_shortage(RealFiles(), tmp_path)
    assert "has no space to keep" in quarantine.space_shortage(Small(), tmp_path)


CLUSTER = History(7, 99, landmarks=(Landmark(2, 2), Landmark(10, 2), Landmark(11, 4), Landmark(20, 4)))


@pytest.mark.parametrize(
    ("last", "committed", "redundant"),
    [
        (Landmark(10, 2), 10, True),
        (Landmark(15, 4), 12, True),
        (Landmark(14, 2), 10, True),  # a later term has replaced its uncommitted tail
        (Landmark(14, 2), 11, False),  # it has committed an entry that the cluster lacks
        (Landmark(21, 4), 20, False),  # its last entry may yet be committed
        (Landmark(12, 3), 10, False),  # the cluster knows nothing of this term
        (Landmark(9, 2), 10, False),  # its log is not all that it has
    ],
)
def test_data_is_redundant_if_the_cluster_has_committed_all_of_it(last, committed, redundant):
    assert is_redundant(LossCause.STALE, LogExtent(History(7, 99), last, committed), CLUSTER) is redundant


def test_data_that_cannot_be_compared_is_never_redundant():
    own = LogExtent(History(7, 99), Landmark(10, 2), 10)
    forked = History(7, 99, landmarks=(Landmark(10, 3),))
    for history in (History(7, 98), History(7), forked):
        assert not is_redundant(LossCause.STALE, LogExtent(history, own.last, 10), CLUSTER)
    assert not is_redundant(LossCause.UNREADABLE, None, CLUSTER)
    assert not is_redundant(LossCause.DIVERGED, own, CLUSTER)
    assert not is_redundant(LossCause.ORDERED, own, CLUSTER)
