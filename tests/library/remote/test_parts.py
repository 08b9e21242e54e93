"""A part of a part is addressed by its whole path."""

import asyncio

import pytest

import oarlock
from oarlock.batteries import Dict, Parts
from tests.library.remote.office import until_waiting
from tests.setups.marks import in_process

pytestmark = pytest.mark.setups


class Branch(Parts):
    def __init__(self) -> None:
        self.stock = Dict[str, int]()


class Shop(Parts):
    def __init__(self) -> None:
        self.stock, self.branch = Dict[str, int](), Branch()


@pytest.mark.parametrize("remote", [False, True])
@in_process
async def test_a_part_of_a_part_is_not_its_namesake(members, remote):
    replica = await members.start(kind=Shop)
    handle = members.connect(kind=Shop) if remote else replica
    shop = handle.machine
    outer, inner = handle.part(shop.stock), handle.part(shop.branch).part(shop.branch.stock)
    await outer.submit(Dict.set, "oar", 100)
    await inner.submit(Dict.set, "oar", 5)
    assert await outer.query(Dict.get, "oar") == 100
    watch = handle.part(shop.branch.stock).watch(Dict.get, "oar")
    assert await anext(watch) == 5
    change = asyncio.create_task(anext(watch))
    await until_waiting(members, 1)
    async with await handle.session() as session:
        await session.part(shop.branch.stock).submit(Dict.set, "oar", 6, ttl=3600)
    assert await change == 6
    with pytest.raises(oarlock.UsageError, match="called directly"):
        shop.branch.stock.set("oar", 7)
    await members.stop("a")
    replica = await members.start(kind=Shop)
    assert await replica.part(replica.machine.branch.stock).query(Dict.copy) == {"oar": 6}
