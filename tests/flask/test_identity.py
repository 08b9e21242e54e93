"""What counts as the code of a `FlaskMachine`, and of the classes that share its mixins."""

from pathlib import Path

import pytest
from flask import Flask

import oarlock
from oarlock.flask import FlaskMachine
from oarlock.library.builds.identity import identify_build
from oarlock.library.versions.code_identity import survey_code
from oarlock.machine.adapter import MachineAdapter


class Lazy(FlaskMachine):
    def create_app(self) -> Flask:
        from factory_of_lazy import create_app

        return create_app()


def test_an_edit_of_a_factory_that_the_method_imports_is_another_build(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    builds = []
    for text in "SETTING = 1", "SETTING = 2":
        (tmp_path / "factory_of_lazy.py").write_text(text)
        adapter = MachineAdapter(Lazy())
        builds.append(identify_build("1", adapter, survey_code(adapter)).build)
    assert builds[0] != builds[1]


def test_another_class_that_shares_a_mixin_keeps_its_checksums() -> None:
    class Doubling:
        @oarlock.command
        def double(self, number: int) -> int:
            return 2 * number

    class Plain(Doubling, oarlock.StateMachine):
        pass

    before = survey_code(MachineAdapter(Plain())).code

    class WithFlask(Doubling, FlaskMachine):
        pass

    assert survey_code(MachineAdapter(Plain())).code == before
