"""Virtual time, and the fixture `members`."""

from tests.harness.default import pytest_asyncio_loop_factories as pytest_asyncio_loop_factories
from tests.library.remote.conftest import members as members
