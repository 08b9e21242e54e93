"""Which changes of a program count as an edit of a command."""

import sys
from types import ModuleType

import msgspec
import pytest

from oarlock.library.versions.code_identity import Code, survey_code
from tests.machine.snapshots.test_caches import member

PROGRAM = """
import dataclasses, typing
import attrs, msgspec, oarlock, pydantic

def rounded(value=0):
    return round(value, 2)

{header}
    cost: int = 10
    {more}

class Jobs(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def add(self) -> None:
        self.total += Job().cost
"""
DATACLASS = "@dataclasses.dataclass\nclass Job:"
ATTRS = "@attrs.define\nclass Job:"
HEADERS = [
    DATACLASS,
    ATTRS,
    "@dataclasses.dataclass(slots=True, frozen=True)\nclass Job:",
    "class Job(msgspec.Struct):",
    "class Job(typing.NamedTuple):",
    "class Job(pydantic.BaseModel):",
]


def program(header: str, more: str = "") -> str:
    return PROGRAM.format(header=header, more=more)


def code_of(source: str) -> Code:
    module = ModuleType("edited_jobs")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, module.__name__, module)
        exec(source, vars(module))
        return survey_code(member(module.Jobs())).code


@pytest.mark.parametrize("header", HEADERS)
def test_another_kind_of_record_or_a_new_field_is_no_edit(header: str) -> None:
    code = code_of(program(header))
    assert code.edited(code_of(program(DATACLASS))) == []
    assert code.edited(code_of(program(header, "note: str = ''"))) == []


@pytest.mark.parametrize("header", HEADERS)
@pytest.mark.parametrize(("old", "new"), [("= 10", "= 20"), ("+=", "-=")])
def test_another_kind_of_record_hides_no_edit(header: str, old: str, new: str) -> None:
    assert code_of(program(header).replace(old, new)).edited(code_of(program(DATACLASS))) == ["add"]


@pytest.mark.parametrize(
    "more",
    [
        "tax: int = attrs.field(default=0, converter=rounded)",
        "tax: int = attrs.field(default=0, validator=lambda job, field, value: rounded(value))",
        "tax: int = attrs.field(factory=rounded)",
        "def __attrs_post_init__(self): self.cost = rounded(self.cost)",
        "def __init__(self): self.cost = rounded()",
    ],
)
def test_the_code_that_builds_a_record_belongs_to_the_command(more: str) -> None:
    source = program(ATTRS, more)
    assert code_of(source.replace("value, 2", "value, 3")).edited(code_of(source)) == ["add"]


def test_the_code_of_an_earlier_release_is_compared_by_the_checksums_that_it_has() -> None:
    source = program(ATTRS)
    earlier = msgspec.structs.replace(code_of(source), logic={})
    assert code_of(source).edited(earlier) == []
    assert code_of(source.replace("+=", "-=")).edited(earlier) == ["add"]


@pytest.mark.parametrize(
    ("top", "body", "fee"),
    [
        ("FEES = frozendict(oar=5)", "", "FEES['oar']"),
        ("FEES = frozendict(shop=frozendict(oar=[5]))", "", "FEES['shop']['oar'][0]"),
        ("", "FEES = frozendict(oar=5)", "self.FEES['oar']"),
    ],
)
def test_another_value_in_a_frozendict_is_an_edit(top: str, body: str, fee: str) -> None:
    source = program(f"{top}\n{DATACLASS}").replace("Job().cost", fee)
    source = source.replace("total: int = 0", f"total: int = 0\n    {body}")
    assert code_of(source).edited(code_of(source)) == []
    assert code_of(source.replace("5", "6")).edited(code_of(source)) == ["add"]
