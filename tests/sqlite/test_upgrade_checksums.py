"""An upgrade is only reported as edited if another Python cannot be the cause."""

import logging
import sys
from typing import Any

import pytest

import oarlock
from oarlock.machine.versions import encode_switch
from tests.sqlite.members import Bank, Member


class Wider(Bank, version=2):
    @oarlock.upgrade(to=2)
    def widen(self) -> None:
        # From Python 3.12, the strings of a comprehension are constants of the function around it.
        for sql in [f"alter table audit add column {name} text" for name in ("place", "clerk")]:
            self.db.execute(sql)


class Edited(Bank, version=2):
    @oarlock.upgrade(to=2)
    def widen(self) -> None:
        self.db.execute("alter table audit add column place text")


STORED_BY_0_7 = {"3.11": [2893815198], "3.14": [231022410]}
"""What Oarlock 0.7 has stored for `Wider` on two Pythons."""


def upgraded(cls: Any) -> Member:
    (member := Member(cls())).apply(encode_switch(2))
    return member


def warnings_of(cls: Any, writer: Member) -> str:
    return "".join(Member(cls()).load(writer.snapshot()).restarted().adapter.backend.surprises.values())


@pytest.mark.parametrize("python", STORED_BY_0_7)
def test_an_untouched_upgrade_that_0_7_has_run_on_any_python_is_not_reported(python: str) -> None:
    writer = upgraded(Wider)
    writer.adapter.backend.statement_log.upgrades = STORED_BY_0_7[python]
    assert not warnings_of(Wider, writer)


def test_an_edit_is_certain_once_this_python_has_confirmed_the_checksum(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    writer = upgraded(Wider)
    assert "added or edited" in warnings_of(Edited, writer)
    monkeypatch.setattr(sys.implementation, "cache_tag", "cpython-399")
    with caplog.at_level(logging.INFO):
        assert not warnings_of(Edited, writer)
    assert "cannot tell whether the upgrade Edited.widen" in caplog.text
    assert "added or edited" in warnings_of(Edited, confirmed := writer.restarted())
    assert (
        confirmed.restarted().adapter.backend.statement_log.upgrades
        == confirmed.adapter.backend.statement_log.upgrades
    )
