"""Runs kombu's tests for any transport with the broker in `TEST_BROKER`."""

import os

import kombu
import pytest
import redis
from t.integration import common

import oarlock.celery
from oarlock.sync import connect

URL = os.environ["TEST_BROKER"]


@pytest.fixture
def connection():
    if URL.startswith("redis"):
        with redis.Redis.from_url(URL) as client:
            client.flushdb()
    else:
        with connect() as cluster:
            for each in cluster.structures():
                cluster.delete(each.name)
    return kombu.Connection(URL)


@pytest.fixture
def invalid_connection(monkeypatch):
    """Nothing listens on this port of the network namespace."""
    if URL.startswith("redis"):
        return kombu.Connection("redis://127.0.0.1:1")
    monkeypatch.setenv("OARLOCK_CLUSTER", "http://127.0.0.1:1")
    return kombu.Connection(URL, transport=oarlock.celery.Transport, connect_timeout=0.5)


class TestBasicFunctionality(common.BasicFunctionality):
    pass


class TestExchangeTypes(common.BaseExchangeTypes):
    pass


class TestTimeToLive(common.BaseTimeToLive):
    pass


class TestPriority(common.BasePriority):
    PRIORITY_ORDER = "desc"


class TestMessage(common.BaseMessage):
    pass


class TestEventLoop(common.BaseEventLoop):
    pass
