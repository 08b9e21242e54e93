"""Three processes with a database stop one after the other, and start again with an edited command."""

from pathlib import Path

import pytest

import oarlock
from oarlock.library.member import snapshot_timing
from oarlock.storage.archive import archived_files
from oarlock.storage.files import RealFiles
from tests.deployments.processes import Deployment

pytestmark = pytest.mark.processes


class Shop(oarlock.SqliteMachine):
    schema = "create table pictures (data); create table orders (cents integer)"

    def __init__(self) -> None:
        # This runs only in the members' processes. A snapshot in a pause would release the held one, too.
        snapshot_timing.PAUSE_SECONDS = 3600

    @oarlock.command
    def fill(self) -> None:
        """Make the database so large that a stop holds the previous snapshot."""
        self.db.execute("insert into pictures values (zeroblob(5000000))")

    @oarlock.command
    def order(self) -> None:
        self.db.execute("insert into orders values (3)")

    @oarlock.query
    def orders(self) -> list[int]:
        return [cents for (cents,) in self.db.execute("select cents from orders order by rowid")]


class DearShop(Shop):
    @oarlock.command
    def order(self) -> None:
        self.db.execute("insert into orders values (200)")


def held_snapshots(data_dir: Path) -> list[str]:
    return [each.name for each in archived_files(RealFiles(), data_dir) if each.is_held]


@pytest.mark.lengthy
@pytest.mark.parametrize("is_recommended", [False, True], ids=["plain", "shared builds"])
def test_the_first_to_stop_catches_up_and_keeps_its_way_back(tmp_path: Path, is_recommended: bool) -> None:
    options = {"build": "1", "shared": True} if is_recommended else {}
    with Deployment(tmp_path, kill=False, **options) as cluster:
        cluster.start("abc", Shop)
        cluster.submit("a", Shop.fill)
        cluster.ask_all(Shop.orders)
        cluster.call("a", "snapshot")
        cluster.submit("a", Shop.order)
        cluster.stop("a")
        for _ in range(5):
            cluster.submit("b", Shop.order)
        cluster.stop("bc")
        [held] = held_snapshots(tmp_path / "a")

        if is_recommended:
            cluster.options["build"] = "2"
        cluster.start("bca", DearShop)
        cluster.submit("b", DearShop.order)
        index = cluster.call("b", "status").applied_index
        cluster.until("a", lambda status: status.applied_index >= index)
        assert cluster.ask_all(DearShop.orders) == [[3] * 6 + [200]] * 3
        assert held_snapshots(tmp_path / "a") == [held]  # A download would have released it.
        cluster.stop("abc")
