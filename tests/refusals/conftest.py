"""Run the asynchronous tests of this folder on virtual time."""

from tests.harness.default import pytest_asyncio_loop_factories as pytest_asyncio_loop_factories
