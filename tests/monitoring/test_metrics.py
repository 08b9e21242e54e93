"""The metrics that depend on the kind of a member's state."""

from typing import Any

import pytest

import oarlock
from tests.library.fleet import fleet_in


class Files(oarlock.SqliteMachine):
    schema = "create table files (content blob)"

    @oarlock.command
    def add(self, size: int) -> None:
        self.db.execute("insert into files values (zeroblob(?))", (size,))


def database_bytes(replica: Any) -> list[float]:
    families = (each for each in replica.collector().collect() if each.name == "oarlock_database_bytes")
    return [sample.value for each in families for sample in each.samples]


@pytest.mark.slow
async def test_the_size_of_a_database_follows_its_rows(tmp_path: Any) -> None:
    async with fleet_in(tmp_path) as fleet:
        fleet.machine = Files
        await fleet.start("a")
        [empty] = database_bytes(fleet["a"])
        await fleet["a"].submit(Files.add, 3_000_000)
        [full] = database_bytes(fleet["a"])
        await fleet.stop("a")
        await fleet.start("a")
        assert database_bytes(fleet["a"]) == [full]
    assert empty < 100_000
    assert 3_000_000 < full < 3_100_000


async def test_objects_have_no_database() -> None:
    async with fleet_in(None) as fleet:
        await fleet.start("a")
        assert database_bytes(fleet["a"]) == []
