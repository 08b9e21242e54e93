"""A frozen exception passes through the blocks that run the application's code."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from oarlock.machine import at_version
from oarlock.machine.blocks import async_block, block
from oarlock.machine.clock import at


@dataclass(frozen=True)
class Frozen(Exception):
    code: int


@pytest.mark.parametrize("enter", [at, at_version])
def test_it_passes_through_the_blocks_of_a_unit_test(enter: Any) -> None:
    with pytest.raises(Frozen) as raised, enter(2):
        raise Frozen(1)
    assert (len(raised.traceback), raised.value.__context__) == (1, None)


async def test_it_passes_through_an_asynchronous_block() -> None:
    ended = []

    @async_block
    async def ending() -> AsyncIterator[None]:
        try:
            yield
        finally:
            ended.append(True)

    with pytest.raises(Frozen):
        async with ending():
            raise Frozen(1)
    assert ended


def test_the_failure_of_a_block_itself_is_not_hidden() -> None:
    @block
    def failing() -> Iterator[None]:
        try:
            yield
        finally:
            raise AttributeError("missing")

    with pytest.raises(AttributeError, match="missing"), failing():
        raise Frozen(1)
