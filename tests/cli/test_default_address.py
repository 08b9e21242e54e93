"""A command that gets no answer at its default address names the command for the other kind of member."""

import json

import pytest

from oarlock.cli import options
from oarlock.library.remote import settings
from tests.cli.conftest import Oarlock
from tests.unused import unused_address, unused_url

SOON = "--command-timeout=20ms"


@pytest.fixture(autouse=True)
def _unused_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    """Move both defaults to reserved ports, because other programs may listen on the real ones."""
    monkeypatch.setattr(options, "DEFAULT_ENDPOINT", unused_address())
    monkeypatch.setattr(settings, "DEFAULT_URL", unused_url())
    for name in ("OARLOCK_ENDPOINTS", "ETCDCTL_ENDPOINTS", "OARLOCK_CLUSTER", "OARLOCK_REPLICA_ENDPOINTS"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "other"), [("doctor", "`oarlock replica status`"), ("replica status", "`oarlock doctor`")]
)
def test_a_diagnosis_names_the_other_diagnosis(oarlock: Oarlock, line: str, other: str) -> None:
    code, out, err = oarlock(*line.split())
    assert (code, err) == (1, "")
    assert other in out
    assert "check that it is running" not in out
    code, out, _ = oarlock(*line.split(), "-w", "json")
    assert code == 1
    assert json.loads(out)[0]["advice"].startswith("check that it is running")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "hint"),
    [
        (f"get k {SOON}", "for a ready member, see `oarlock replica --help`"),
        (f"member list {SOON}", "for a ready member, see `oarlock replica --help`"),
        (f"endpoint status {SOON}", "for a ready member, see `oarlock replica --help`"),
        ("bench put --total 1 --clients 1", "for a ready member, see `oarlock replica --help`"),
        ("replica list --timeout 0.02", "for an etcd server, see `oarlock --help`"),
        ("replica get texts k --timeout 0.02", "for an etcd server, see `oarlock --help`"),
    ],
)
def test_a_request_has_a_hint_only_if_no_address_was_given(oarlock: Oarlock, line: str, hint: str) -> None:
    code, out, err = oarlock(*line.split())
    assert hint in err.splitlines()[-1]
    given = oarlock(*line.split(), "--endpoints", unused_url())
    assert given[:2] == (code, out) == (1, "")
    assert hint not in given[2]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "variable"),
    [
        ("doctor", "OARLOCK_ENDPOINTS"),
        ("doctor", "ETCDCTL_ENDPOINTS"),
        ("replica status", "OARLOCK_CLUSTER"),
        ("replica status", "OARLOCK_REPLICA_ENDPOINTS"),
    ],
)
def test_an_address_from_the_environment_gets_the_usual_advice(
    oarlock: Oarlock, monkeypatch: pytest.MonkeyPatch, line: str, variable: str
) -> None:
    monkeypatch.setenv(variable, unused_url())
    code, out, _ = oarlock(*line.split())
    assert code == 1
    assert "check that it is running" in out
