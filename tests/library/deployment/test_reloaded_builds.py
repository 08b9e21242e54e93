"""A shared member with `bootstrap_expect` whose workers are reloaded with another build."""

import asyncio

import pytest

from tests.library.fleet import Counter, fleet_in
from tests.polling import until

pytestmark = pytest.mark.slow


async def test_a_member_that_restarts_for_a_new_build_keeps_its_vote(tmp_path):
    async with fleet_in(tmp_path) as fleet:
        fleet.listed = "abc"
        await asyncio.gather(fleet.start("ab", build="1"), fleet.start("c", shared=True, build="1"))
        await fleet.start("d", build="1")
        await fleet.until_healthy()
        runtime = fleet["a"]._access.started()
        old_worker, member_id = fleet["c"], int(fleet.id_of("c"), 16)
        try:
            await fleet.start("c", shared=True, build="2")
        finally:
            await old_worker.close()
        await until(lambda: not runtime.is_connected(member_id))
        await fleet["a"].submit(Counter.add, 1)
        assert fleet.voters("a") == "abc"
