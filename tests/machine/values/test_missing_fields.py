"""A result that older code has encoded lacks the fields that were added since."""

from dataclasses import dataclass

import msgspec
import pydantic
import pytest

from oarlock.machine.values.results import Results, UnreadableResult

OLD = msgspec.msgpack.encode({"title": "boat"})


@dataclass
class Record:
    title: str
    size: int | None


class Model(pydantic.BaseModel):
    title: str
    size: int | None


@pytest.mark.parametrize("annotation", [Record, Model])
def test_the_error_for_a_missing_field_suggests_a_default(annotation):
    with pytest.raises(UnreadableResult, match=r"(?s)Blog\.add ran.*size.*give it a default"):
        Results(annotation, "Blog.add").decode(OLD)


def test_with_that_default_the_result_is_read():
    @dataclass
    class Mended:
        title: str
        size: int | None = None

    assert Results(Mended, "Blog.add").decode(OLD) == Mended("boat")
