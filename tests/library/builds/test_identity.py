"""Which edits make code with an unchanged name another build."""

from __future__ import annotations

import sys
from importlib import import_module

import pytest

from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.machine.adapter import MachineAdapter

SHOP = """
import oarlock
{outside}

class Shop(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def sell(self) -> None:
        {inside}
"""


@pytest.mark.parametrize(
    ("outside", "inside", "counts"),
    [
        ("import kiosk.prices", "self.total += kiosk.prices.PRICE", True),
        ("from .prices import PRICE", "self.total += PRICE", True),
        ("from .prices import *", "self.total += PRICE", True),
        ("try: from kiosk.prices import PRICE as P\nexcept ImportError: P = 0", "self.total += P", True),
        ("", "from . import prices; self.total += prices.PRICE", True),
        ("def price(): from kiosk.prices import PRICE; return PRICE", "self.total += price()", True),
        ("from .prices import PRICE", "self.total += 1", False),
        ("import kiosk", "self.total += 1", False),
        ("def main(): import kiosk.prices", "self.total += 1", False),
    ],
)
def test_a_module_counts_if_the_class_uses_it(tmp_path, monkeypatch, outside, inside, counts) -> None:
    (package := tmp_path / "kiosk").mkdir()
    (package / "__init__.py").touch()
    (package / "shop.py").write_text(SHOP.format(outside=outside, inside=inside))
    (package / "prices.py").write_text("PRICE = 1")
    monkeypatch.syspath_prepend(tmp_path)

    def build():
        return CheckedMachine(MachineAdapter(import_module("kiosk.shop").Shop()), None, build="1").tracker.own

    try:
        before = build()
        import_module("kiosk.prices")  # What else a process has imported must not matter.
        assert build() == before
        (package / "prices.py").write_text("PRICE = 2")
        assert (build() != before) == counts
    finally:
        for name in ("kiosk", "kiosk.shop", "kiosk.prices"):
            sys.modules.pop(name, None)
