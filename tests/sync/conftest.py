"""A member that runs in a thread of its own, so that a test can block."""

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.server.api.single import SingleMember


@pytest.fixture
def member(tmp_path: Path) -> Iterator[SingleMember]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    async def start() -> SingleMember:
        return await SingleMember(tmp_path).__aenter__()

    member = asyncio.run_coroutine_threadsafe(start(), loop).result()
    try:
        yield member
    finally:
        asyncio.run_coroutine_threadsafe(member.__aexit__(None, None, None), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
