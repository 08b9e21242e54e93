"""Run every test of this package that needs an event loop on both loops."""

from tests.rpc.http2.conftest import pytest_asyncio_loop_factories as pytest_asyncio_loop_factories
