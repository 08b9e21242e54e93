"""The hook with which a `conftest.py` makes virtual time the default of its folder."""

import asyncio
from collections.abc import Callable

from tests.harness.plugin import new_loop


def pytest_asyncio_loop_factories() -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    return {"harness": new_loop}
