"""What a member says about a difference that lasts."""

import pytest

from oarlock.library.deployment import readiness
from tests.library.deployment import test_deployment
from tests.library.deployment.test_automatic import bank, until_all_execute
from tests.polling import until

pytestmark = pytest.mark.slow
shops = test_deployment.shops


@pytest.mark.parametrize(
    ("suffix", "advice"), [("", "give all hosts the same value"), ("2", "Complete the deployment")]
)
async def test_the_advice_to_a_member_that_stands_by_depends_on_its_files(
    shops, monkeypatch, caplog, suffix, advice
) -> None:
    monkeypatch.setattr(readiness, "_DIFFERENCE_SECONDS", 0.0)
    await shops.start("abc", bank(), build=None)
    await until_all_execute(shops, "(automatic)")
    other = bank(host="c")
    other.__qualname__ += suffix  # The classes are in one file, so only this tells their sources apart.
    await shops.deploy("c", other, build=None)

    def warnings() -> list[str]:
        return [each for each in caplog.messages if "forwards its calls" in each]

    await until(lambda: any(advice in each and "the command deposit" in each for each in warnings()))
