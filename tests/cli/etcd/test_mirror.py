"""The options of `oarlock make-mirror`. `tests/integration/test_mirror.py` has the copying."""

from typing import Any

import pytest

from oarlock.cli.etcd import discovery, mirror
from oarlock.cli.etcd.connection import endpoints_of


def test_the_destination_is_not_looked_up_with_the_domain_of_the_source(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise, the copies would be written to the source."""
    found: list[Any] = []
    monkeypatch.setattr(discovery, "discover", lambda *_: ("http://source:1",))
    monkeypatch.setattr(mirror, "make_client", endpoints_of)
    monkeypatch.setattr(mirror, "_run", lambda *given: given)
    monkeypatch.setattr(mirror, "run_async", found.append)
    arguments = ["--discovery-srv", "source.test", "destination:2"]
    mirror.make_mirror_command.main(arguments, standalone_mode=False)
    assert found[0][:2] == (("http://source:1",), ("destination:2",))
