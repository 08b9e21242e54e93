"""Run every test in this directory on virtual time."""

from tests.runtime.conftest import pytest_asyncio_loop_factories as pytest_asyncio_loop_factories
