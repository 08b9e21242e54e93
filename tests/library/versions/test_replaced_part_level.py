"""A cluster enables the rule for replaced parts as soon as it has one."""

from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.machine.levels import Since
from tests.polling import until
from tests.unused import unused_url


class Shop(oarlock.StateMachine):
    stock: Dict[str, int]

    def __init__(self) -> None:
        self.stock = Dict[str, int]()

    @oarlock.command
    def start_over(self) -> None:
        self.stock = Dict[str, int]()


@pytest.mark.slow
async def test_a_replaced_part_raises_the_feature_level(tmp_path: Path) -> None:
    options = {"name": "a", "data_dir": tmp_path, "initial_cluster": f"a={unused_url()}"}
    async with oarlock.Replica(shop := Shop(), **options) as replica:
        await replica.submit(shop.stock.set, "oars", 2)
        assert replica.status().machine.level < Since.CURRENT_PARTS
        await replica.submit(Shop.start_over)
        await until(lambda: replica.status().machine.level >= Since.CURRENT_PARTS)
