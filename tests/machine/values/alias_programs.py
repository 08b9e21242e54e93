"""Runs the source of a program whose class stores, takes and returns values of one annotation."""

import sys
import typing
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.annotations import swapped
from oarlock.machine.levels import LEVEL

SHOP = """
import oarlock

class Shop(oarlock.StateMachine):
    items: {state}

    def __init__(self):
        self.items = []

    @oarlock.command
    def put(self, item: {hint}) -> {hint}:
        self.items.append({item})
        return item

    @oarlock.query
    def show(self) -> str:
        return repr(self.items)
"""


def shop_source(declarations: str, hint: str, *, in_tuples: bool = False) -> str:
    state, item = (f"list[tuple[{hint}]]", "(item,)") if in_tuples else (f"list[{hint}]", "item")
    return declarations + SHOP.format(hint=hint, state=state, item=item)


@contextmanager
def program(source: str) -> Iterator[Any]:
    """Import a source as the module `aliased_shop`, and forget its aliases afterwards."""
    for clear in typing._cleanups:  # `Pair[int | str, int]` would return an earlier `Pair[str | int, int]`.
        clear()
    module = sys.modules["aliased_shop"] = ModuleType("aliased_shop")
    try:
        exec(compile(source, "aliased_shop.py", "exec", dont_inherit=True), vars(module))
        yield module
    finally:
        del sys.modules["aliased_shop"]
        swapped.clear()


def adapter_of(module: Any) -> MachineAdapter:
    adapter = MachineAdapter(module.Shop())
    adapter.extensions.enable(LEVEL)
    return adapter
