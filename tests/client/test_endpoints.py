"""The forms of an endpoint."""

import pytest

from oarlock import UsageError
from oarlock.client.endpoints import parse


def test_a_port_alone_is_not_taken_for_a_host() -> None:
    with pytest.raises(UsageError, match=r"as in 127\.0\.0\.1:7201"):
        parse("7201")
    hosts = ["0", "127.0.0.1", "2130706433", "etcd1"]
    assert [each.host for each in parse(hosts)] == hosts
