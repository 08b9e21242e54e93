"""Arguments and the results of queries arrive exactly, or are refused. A command's result is never lost."""

import ast
import dataclasses
import enum
import os
import subprocess
import sys
import uuid
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import datetime, time, timedelta, timezone
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from oarlock import StateMachine, UsageError, command, query
from oarlock.library.results import SLICE, TooLarge, draft_of
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import decode_call, encode_call, encode_query, run_query, spec_of
from tests.older_release import RELEASE_0_11, environment_of

AT_TWO = datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))
NOON = time(12, tzinfo=ZoneInfo("Europe/Oslo"))


@dataclass(frozen=True)
class Limits:
    limit: int = 10


@dataclass
class Account:
    limits: list[Limits] = field(default_factory=list)

    def __post_init__(self):
        assert len(self.limits) < 10


@dataclass
class User:
    name: str
    password: str


@dataclass
class Public:
    name: str


class Pair(NamedTuple):
    name: str
    other: str


class Single(msgspec.Struct, array_like=True):
    name: str


class Tagged(msgspec.Struct, tag=True):
    limit: int = 10


class Options(TypedDict, total=False):
    limit: int
    more: "list[Options]"


class Search(pydantic.BaseModel):
    limit: int = 5
    options: Options | None = None
    by_name: dict[str, Options] = {}
    either: Options | dict[str, str] = {}
    parsed: list[Annotated[Options, pydantic.BeforeValidator(lambda given: {"limit": 5})]] = []


class LenientSearch(Search, extra="ignore"):
    pass


class Model(pydantic.BaseModel):
    limit: int = pydantic.Field(10, alias="Limit")
    inner: dict[str, Limits] = {}

    @pydantic.computed_field
    def double(self) -> int:
        return 2 * self.limit


class Ignoring(Model, extra="ignore"):
    pass


@pydantic.dataclasses.dataclass(config=pydantic.ConfigDict(extra="ignore"))
class IgnoringLimits:
    limit: int = 10


class Parsing(Model):
    @pydantic.model_validator(mode="before")
    @classmethod
    def _old_key(cls, data: Any) -> Any:
        return {"limit": data["max"]} if "max" in data else data


class Color(enum.StrEnum):
    RED = "red"


def machine_of(annotation=None, value=None):
    """Return an instance of a class whose methods take and return a type, or have no annotations."""

    class Box(StateMachine):
        @command
        def put(self, value):
            self.value = value

        @command
        def take(self):
            return self.value

        @query
        def read(self):
            return self.value

    if annotation is not None:
        Box.put.__annotations__["value"] = annotation
        Box.take.__annotations__["return"] = Box.read.__annotations__["return"] = annotation
    (box := Box()).value = value
    return box


def apply(box, data, request):
    (adapter := MachineAdapter(box)).extensions.enable(5)
    return adapter.apply([Command(1, 1, data, request=request)], 1)[0]


def put(annotation, value):
    box = machine_of(annotation)
    assert apply(box, encode_call(type(box).put, (value,), {}), True) is None
    return box.value


def read_locally(box):
    return run_query(box, type(box).read, (), {})


def read_remotely(box):
    spec, call = spec_of(type(box).read), decode_call(encode_query(box, type(box).read, (), {}))
    return spec.results.decode(draft_of(box.value, spec, call, None, in_slices=True))


def take(box, *, is_remote):
    data = encode_call(type(box).take, (), {})
    result = apply(box, data, decode_call(data) if is_remote else True)
    return spec_of(type(box).take).results.decode(result) if is_remote else result


READS = [read_locally, read_remotely]
TAKES = [partial(take, is_remote=False), partial(take, is_remote=True)]
EXACT = [
    Decimal("9.50"),
    (1, "a"),
    {1},
    AT_TWO,
    AT_TWO.astimezone(ZoneInfo("Europe/Oslo")),
    {"total": Decimal("9.50"), (1, 2): [uuid.UUID(int=1)]},
    defaultdict(int, ann=1),
    {"plain": [1, None, b"x"]},
]


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (Limits, {"cap": 5}, "in cap, the value would be lost: Limits has no such field"),
        (Account, {"limits": [{"cap": 5}]}, r"in limits\[0\].cap, the value would be lost"),
        (Model, {"cap": 5}, "Model has no such field"),
        (Model, {"Limit": 5}, "Model has no such field"),
        (Model, {"inner": {"a": {"cap": 5}}}, r"inner\['a'\].cap, .* Limits has no such field"),
        (Search, {"either": {"cap": "5"}}, "in either.cap, the value would be lost"),
        (Search, {"options": {"cap": 5}}, "in options.cap, the value would be lost: Options has no such"),
        (Search, {"by_name": {"a": {"more": [{"cap": 5}]}}}, r"by_name\['a'\].more\[0\].cap"),
        (Public, User("ann", "x"), "User would become Public: pass Public"),
        (Single, Pair("ann", "x"), "Pair would become Single"),
        (dict[str, int], Limits(), "Limits would become dict"),
        (time, NOON, "a ZoneInfo needs a date"),
        (object, Decimal("9.50"), "Decimal would become str"),
        (object, [(1, 2)], "tuple would become list"),
    ],
)
def test_an_argument_that_would_lose_something_is_refused(annotation, value, message):
    with pytest.raises(UsageError, match=message):
        put(annotation, value)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Limits, {"limit": 5}),
        (Limits, dataclasses.make_dataclass("Limits", [("limit", int)])(5)),
        (Tagged, {"type": "Tagged", "limit": 5}),
        (Model, Model(Limit=5).model_dump()),
        (Ignoring, {"limit": 5, "other": 1}),
        (IgnoringLimits, {"limit": 5, "other": 1}),
        (Parsing, {"max": 5}),
        (Search, {"options": {"limit": 1}, "parsed": [{"max": 5}]}),
        (LenientSearch, {"options": {"other": 1}}),
    ],
)
def test_a_record_is_still_built_if_nothing_is_lost_by_mistake(annotation, value):
    assert (type(built := put(annotation, value)), built.limit) == (annotation, 5)


@pytest.mark.parametrize("get", READS + TAKES)
@pytest.mark.parametrize("value", EXACT, ids=repr)
def test_a_result_without_an_annotation_is_exact(get, value, caplog):
    assert repr(get(machine_of(value=value))) == repr(value)
    assert not caplog.records


@pytest.mark.slow
@pytest.mark.parametrize("get", READS + TAKES)
@pytest.mark.parametrize(
    "collect",
    [list, set, dict.fromkeys, lambda items: dict(enumerate(items))],
)
@pytest.mark.parametrize("item", [str, Decimal, lambda number: (number, "a")])
def test_a_long_flat_result_is_exact_without_a_slow_comparison(get, collect, item, monkeypatch):
    box = machine_of(value=(value := collect(map(item, range(2000)))))
    for method in (type(box).read, type(box).take):
        monkeypatch.setattr(spec_of(method).results.gate, "_pass_compared", pytest.fail)
    assert (result := get(box)) == value
    assert result is not value


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    "collect", [set, lambda numbers: [*zip(numbers)], lambda numbers: {(each,): ("a",) for each in numbers}]
)
async def test_a_result_keeps_its_sets_and_tuples_in_slices(collect):
    box = machine_of(value=(value := collect(range(SLICE + 1))))
    spec, call = spec_of(type(box).read), decode_call(encode_query(box, type(box).read, (), {}))
    encoded = await draft_of(value, spec, call, None, in_slices=True).encode()
    assert spec.results.decode(encoded) == value
    assert type(await draft_of(value, spec, call, len(encoded) - 1, in_slices=True).encode()) is TooLarge


@pytest.mark.parametrize("read", READS)
def test_a_defaultdict_whose_factory_is_code_becomes_a_dictionary(read):
    nested = defaultdict(lambda: defaultdict(int), ann=defaultdict(lambda: 1, oars=(2,)))
    assert repr(read(machine_of(value=nested))) == "{'ann': {'oars': (2,)}}"
    with pytest.raises(UsageError, match="Limits would become dict"):
        read(machine_of(value=defaultdict(lambda: 1, ann=Limits())))


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("collect", [list, set, lambda rows: defaultdict(list, all=rows)])
def test_rows_become_tuples(read, collect):
    from oarlock.machine.encoding.rows import row_class  # The previous release also imports this module.

    value = collect([row_class((("id",), ("name",)))((1, "oar"))])
    assert read(machine_of(value=value)) == value


LOSSY = [
    (None, Limits(), {"limit": 10}, "Limits would become dict: annotate it as Limits"),
    (None, {Limits()}, [{"limit": 10}], "Limits|unhashable"),
    (list[Any], [Color.RED], ["red"], "Color would become str"),
    (dict[str, int], Limits(), {"limit": 10}, "Limits would become dict"),
    (time, NOON, time(12), "a ZoneInfo needs a date"),
    (dict[Limits, datetime], {Limits(): AT_TWO}, {Limits(): AT_TWO}, "would become 2029-12-31 22:00"),
]


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize(("annotation", "value", "converted", "message"), LOSSY)
def test_the_result_of_a_query_is_refused_if_it_would_change(read, annotation, value, converted, message):
    with pytest.raises(UsageError, match=message):
        read(machine_of(annotation, value))


@pytest.mark.parametrize("get", TAKES)
@pytest.mark.parametrize(("annotation", "value", "converted", "message"), LOSSY)
def test_that_of_a_command_is_converted_with_a_warning(get, annotation, value, converted, message, caplog):
    assert get(machine_of(annotation, value)) == converted
    assert "the result of machine_of.<locals>.Box.take" in caplog.text


@pytest.mark.parametrize("get", READS + TAKES)
@pytest.mark.parametrize("value", [User("ann", "hunter2"), {"name": "ann", "password": "hunter2"}])
def test_a_result_is_still_narrowed_to_its_record(get, value):
    assert vars(get(machine_of(Public, value))) == {"name": "ann"}


IN_PREVIOUS_RELEASE = """
import sys
from pathlib import Path
from tests.machine.values.test_exact_or_refused import *

call, results = eval(Path(sys.argv[1]).read_text())
box = machine_of()
decode = spec_of(type(box).take).results.decode
assert repr([*map(decode, results)]) == repr(EXACT)
answers = [apply(machine_of(value=each), call, decode_call(call)) for each in EXACT]
own_call = encode_call(type(box).take, (), {})
Path(sys.argv[1]).write_text(repr((own_call, answers, repr([*map(decode, answers)]))))
"""


@pytest.mark.peers
def test_the_previous_release_understands_such_calls_and_results(tmp_path, tmp_path_factory):
    box = machine_of()
    call, decode = encode_call(type(box).take, (), {}), spec_of(type(box).take).results.decode
    results = [apply(machine_of(value=each), call, decode_call(call)) for each in EXACT]
    (path := tmp_path / "exchanged").write_text(repr((call, results)))
    done = subprocess.run(
        [sys.executable, "-c", IN_PREVIOUS_RELEASE, path],
        env=os.environ | environment_of(RELEASE_0_11, tmp_path_factory),
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    their_call, answers, as_they_read = ast.literal_eval(path.read_text())
    assert repr([*map(decode, answers)]) == as_they_read
    assert decode(apply(machine_of(value=EXACT[0]), their_call, decode_call(their_call))) == EXACT[0]
