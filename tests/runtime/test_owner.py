"""The neutral answers of `Owner` and `Services` are silent, so a real member has to replace each of them."""

import inspect

import pytest

from oarlock.library.member.components import Components
from oarlock.node.instance import MemberInstance
from oarlock.runtime.owner import Owner, Services


@pytest.mark.parametrize(("base", "real"), [(Owner, MemberInstance), (Services, Components)])
def test_a_real_member_answers_every_question_itself(base: type, real: type) -> None:
    questions = {name for name, _ in inspect.getmembers(base, inspect.isfunction) if name[0] != "_"}
    assert questions
    assert questions <= vars(real).keys()
