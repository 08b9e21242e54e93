"""A class with an annotated part gets its first snapshot only once all members could load it."""

from pathlib import Path

import pytest

import oarlock
from tests.deployments.processes import Deployment, Refusal

pytestmark = pytest.mark.processes


class Till(oarlock.StateMachine):
    total: int = 0


class Shop(oarlock.StateMachine):
    till: Till

    def __init__(self) -> None:
        self.till = Till()

    @oarlock.command
    def sell(self) -> int:
        self.till.total += 1
        return self.till.total


class EarlierShop(oarlock.StateMachine):
    """Has no snapshots, like `Shop` in Oarlock 0.5."""

    __init__, sell = Shop.__init__, Shop.sell


def test_a_member_can_roll_back_until_all_members_have_snapshots(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False) as cluster:
        cluster.start("ab", Shop)
        cluster.start("c", EarlierShop)
        cluster.until_started()
        assert cluster.submit("a", Shop.sell) == 1
        with pytest.raises(Refusal, match=r"0\.5 cannot read a snapshot"):
            cluster.call("a", "snapshot")
        cluster.deploy("a", EarlierShop)
        assert cluster.submit("a", EarlierShop.sell) == 2
        cluster.deploy("ac", Shop)
        assert cluster.call("c", "snapshot")
