"""`oarlock.replay` rehearses the pending upgrades on data with a build."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.past.past import Past
from oarlock.machine.adapter import MachineAdapter
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import Replica
from tests.crash_images import copy_running
from tests.polling import PATIENCE, insist

pytestmark = pytest.mark.slow


class InObjects(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def add(self, amount: int) -> None:
        self.total += amount

    @oarlock.query
    def read(self) -> int:
        return self.total


class InTables(oarlock.SqliteMachine):
    schema = "create table payments (amount integer)"

    @oarlock.command
    def add(self, amount: int) -> None:
        self.db.execute("insert into payments values (?)", (amount,))

    @oarlock.query
    def read(self) -> int:
        return self.db.execute("select sum(amount) from payments").fetchone()[0]


@pytest.fixture(scope="module", params=[InObjects, InTables])
def till(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture(scope="module")
def files(till: Any, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with a member's backup, and with its data before and after a clean stop."""
    files = tmp_path_factory.mktemp("replay")
    data = files / "paused"

    def is_committed_on_disk() -> None:
        oarlock.replay(state := till(), data)
        assert state.read() == 4

    with closing(PortReservation()) as ports:
        options = {"initial_cluster": f"a=http://{HOST}:{ports.take()}", "request_timeout": PATIENCE}
        with Replica(till(), name="a", data_dir=data, build="one", **options) as replica:
            replica.submit(till.add, 4)
            replica.backup(files / "backup")
            insist(is_committed_on_disk)
            copy_running(data, files / "running")
    Past(data).load(adapter := MachineAdapter(till()), None)
    assert adapter.extensions.tenure.is_paused
    return files


@pytest.mark.parametrize("source", ["backup", "running", "paused"])
def test_a_pending_upgrade_runs_and_its_failure_is_raised(till: Any, files: Path, source: str) -> None:
    class InCents(till, version=2):
        @oarlock.upgrade(to=2)
        def to_cents(self) -> None:
            self.add(99 * self.read())

    class Broken(till, version=2):
        @oarlock.upgrade(to=2)
        def to_cents(self) -> None:
            raise ValueError(f"cannot convert {self.read()}")

    assert oarlock.replay(upgraded := InCents(), files / source).version == 2
    assert upgraded.read() == 400
    with pytest.raises(oarlock.IncompatibleCode, match="cannot convert 4"):
        oarlock.replay(Broken(), files / source)
