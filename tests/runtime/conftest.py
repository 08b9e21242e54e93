"""Run every test in this directory on virtual time."""

from collections.abc import Callable

from tests.runtime.virtual_time import VirtualLoop


def pytest_asyncio_loop_factories() -> dict[str, Callable[[], VirtualLoop]]:
    return {"virtual": VirtualLoop}
