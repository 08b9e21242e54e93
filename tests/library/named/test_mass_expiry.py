"""Many keys that expire together, on running members."""

import asyncio

import pytest

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine.built_in.cleanup import STEP
from tests.library.remote.office import until_waiting
from tests.polling import comes_true


class Cache(Parts):
    def __init__(self) -> None:
        self.pages = Dict[int, int]()

    @oarlock.command
    def warm(self, count: int, ttl: float) -> None:
        for key in range(count):
            self.pages.set(key, 1, ttl)


@pytest.mark.slow
async def test_watchers_see_the_expiry_and_an_idle_cluster_frees_the_keys(members):
    await members.start("abc", kind=Cache)
    client = members.connect("abc", kind=Cache)
    pages = client.part(client.machine.pages)
    await client.submit(Cache.warm, 10 * STEP, 3600.0)
    await pages.submit(Dict.set, -1, 2)
    of_key, of_size = pages.watch(Dict.get, 7), pages.watch(Dict.size)
    woken = asyncio.gather(of_key.wait_while(1, 60), of_size.wait_while(10 * STEP + 1, 60))
    await until_waiting(members, 2)
    await client.submit(Cache.warm, 10 * STEP, 0.2)
    assert await woken == [None, 1]

    async def all_have_removed_them() -> None:
        for each in members.running.values():
            assert (type(each.machine.pages._items), each.machine.pages.copy()) == (dict, {-1: 2})

    await comes_true(all_have_removed_them)
    first, *others = (state_sums(each._adapter) for each in members.running.values())
    assert others == [first, first]
