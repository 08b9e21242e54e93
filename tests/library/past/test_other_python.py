"""A member gets a new Oarlock and a new Python at once, so neither its files nor its bytecode match."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.older_release import RELEASE_0_10, RELEASE_0_11, environment_of
from tests.polling import PATIENCE

SHOP = """
import sys
import oarlock

class Shop(oarlock.StateMachine):
    cents: int = 0

    @oarlock.command
    def pay(self, cents: int) -> None:
        self.cents += cents * len(getattr(sys, "factor", "x"))  # This stands for what Python computes.
"""
WRITE = """
import platform
import sys
from oarlock.library.consistency.checksum_files import ChecksumFiles
from oarlock.sync import Replica
from shop import Shop

platform.python_version_tuple = lambda: ("3", "11", "0")
add_state = ChecksumFiles.add_state
ChecksumFiles.add_state = lambda *_: None  # With a checksum of the wanted state, the code would not matter.
with Replica(Shop(), name="a", data_dir="data", initial_cluster={"a": sys.argv[1]}) as replica:
    replica.submit(Shop.pay, 5)
    print(replica.status().applied_index)
    replica.submit(Shop.pay, 7)
    ChecksumFiles.add_state = add_state
    replica.submit(Shop.pay, 9)
"""
READ = """
import sys
import oarlock
from shop import Shop

try:
    oarlock.replay(shop := Shop(), "data", until=int(sys.argv[1]))
    print(shop.cents)
except oarlock.IncompatibleCode as error:
    print(error)
"""


@pytest.mark.sampled(1)
@pytest.mark.peers
@pytest.mark.parametrize("release", [RELEASE_0_10, RELEASE_0_11], ids=["0.10", "0.11"])
def test_only_an_unedited_class_gives_the_past_from_before_the_upgrade(
    release: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    def run(*arguments: str, **variables: str) -> str:
        command, environment = [sys.executable, "-c", *arguments], os.environ | variables
        return subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=PATIENCE)

    (tmp_path / "shop.py").write_text(SHOP)
    with closing(PortReservation()) as ports:
        index = run(WRITE, f"http://{HOST}:{ports.take()}", **environment_of(release, tmp_path_factory))
    assert run(READ, index) == "5\n"
    assert "with the Python and the Oarlock of that time" in run(
        f"import sys; sys.factor = 'xx'{READ}", index
    )

    (tmp_path / "shop.py").write_text(SHOP.replace("+= cents", "+= cents - 1"))
    refusal = run(READ, index)
    assert "pay may have changed (it ran on CPython 3.11" in refusal
    assert "with the Python and the Oarlock of that time" in refusal
