"""Virtual time, and the fixture `cluster`."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.harness.default import pytest_asyncio_loop_factories as pytest_asyncio_loop_factories
from tests.harness.members import Members


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Members]:
    async with Members.at(tmp_path) as cluster:
        yield cluster
