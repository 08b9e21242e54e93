"""An edit that only adds a default fails no call, and no other value is ever left out."""

import dataclasses
import datetime
import decimal
import enum
import itertools
import uuid
from typing import Annotated, Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import oarlock
from oarlock.library.remote.messages import decode_schema, encode
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.library.versions import code_rules
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.sessions import checksum_of
from oarlock.machine.levels import LEVEL
from oarlock.machine.values.calls import decode_call, encode_call, encode_decoded, encode_query

FORBID = pydantic.ConfigDict(extra="forbid")
NOON = datetime.datetime(2020, 1, 1, 12, tzinfo=ZoneInfo("Europe/Paris"))


class Color(enum.Enum):
    RED = "red"


class Options(pydantic.BaseModel):
    limit: int = 3


def model(name: str = "Event", **fields: Any) -> Any:
    return pydantic.create_model(name, __config__=FORBID, key=(str, ...), **fields)


def struct(*fields: Any, **options: Any) -> Any:
    return msgspec.defstruct("Event", [("key", str), *fields], forbid_unknown_fields=True, **options)


def dataclass(*fields: Any) -> Any:
    return dataclasses.make_dataclass("Event", [("key", str), *fields])


class Short(NamedTuple):
    key: str


class Long(NamedTuple):
    key: str
    new: int = 0


def adapter_of(machine: Any) -> MachineAdapter:
    adapter = MachineAdapter(machine)
    adapter.extensions.enable(LEVEL)
    return adapter


def taking(annotation: Any) -> MachineAdapter:
    class App(oarlock.StateMachine):
        @oarlock.command
        def put(self, value: annotation) -> annotation:
            return value

        @oarlock.query
        def find(self, value: annotation) -> None: ...

    return adapter_of(App())


def announced(adapter: MachineAdapter) -> Any:
    return decode_schema(encode(adapter.schema))


def received(old: MachineAdapter, new: MachineAdapter, *args: Any, **kwargs: Any) -> list[Any] | None:
    """Send a call of the new class both as a member and as a client, and return what the old one gets."""
    data = encode_call(type(new.machine).put, args, kwargs, new.machine, session=7, serial=1)
    whole, other = decode_call(data), announced(old)
    call = code_rules.call_for_all(whole, new.schema, [other])
    assert (call.original or checksum_of(call)) == checksum_of(whole)
    assert [*new.bind_encoded(call, encode_decoded(call))[1]] == new.bind(whole)[1][: len(call.arguments)]
    try:
        sent = SchemaGuard(0, new.commands.describe).translate_call(data, other, writes=True)
        from_client = old.bind(decode_call(old.commands.admit(sent, 1)))[1]
    except oarlock.UsageError, oarlock.WrongVersion:
        from_client = None
    try:  # A member asks the others about the arguments that only their validators can judge.
        from_member = None if code_rules.objection(call, new.schema, other, 1) else old.bind(call)[1]
    except oarlock.UsageError:
        from_member = None
    assert from_client == from_member
    return from_client


RECORDS = {
    "model": (model(), model(new=(int, 0))),
    "struct": (struct(), struct(("new", int, 0))),
    "renaming struct": (struct(rename="upper"), struct(("new", int, 0), rename="upper")),
    "array": (struct(array_like=True, tag=True), struct(("new", int, 0), array_like=True, tag=True)),
    "dataclass": (dataclass(), dataclass(("new", int, 0))),
    "Pydantic's dataclass": tuple(
        pydantic.dataclasses.dataclass(each, config=FORBID)
        for each in (dataclass(), dataclass(("new", int, 0)))
    ),
    "named tuple": (Short, Long),
}


@pytest.mark.parametrize("kind", RECORDS)
def test_a_new_field_is_left_out_unless_it_has_a_value(kind: str) -> None:
    before, after = RECORDS[kind]
    old, new = (taking(dict[str, list[each | None]]) for each in (before, after))
    assert received(old, new, {"a": [None, after(key="k")]}) == [{"a": [None, before(key="k")]}]
    assert received(old, new, {"a": [after(key="k"), after(key="k", new=1)]}) is None
    assert received(new, old, {"a": [before(key="k")]}) == [{"a": [after(key="k")]}]


OTHER = model("Other", size=(int, ...))
NESTINGS = {
    "plain": lambda each: list[each],
    "constrained": lambda each: Annotated[list[each], pydantic.Field(min_length=1)],
    "union": lambda each: list[each | OTHER],
}


@pytest.mark.slow
@pytest.mark.parametrize("nesting", NESTINGS)
@pytest.mark.parametrize("kind", ["model", "dataclass"])
def test_a_new_field_is_left_out_inside_a_model(kind: str, nesting: str) -> None:
    before, after = RECORDS[kind]
    outer, edited = (model("Batch", items=(NESTINGS[nesting](each), ...)) for each in (before, after))
    old, new = taking(outer), taking(edited)
    assert received(old, new, edited(key="b", items=[after(key="k")])) == [
        outer(key="b", items=[before(key="k")])
    ]
    assert received(old, new, edited(key="b", items=[after(key="k", new=1)])) is None


def test_a_new_class_in_a_union_does_not_pass_for_an_old_one() -> None:
    event, refund = model(), model("Refund", kind=(Literal["refund"], "refund"))
    outer, edited = model("Batch", item=(event, ...)), model("Batch", item=(event | refund, ...))
    assert received(taking(outer), taking(edited), edited(key="b", item=refund(key="k"))) is None


@pytest.mark.parametrize(
    "field",
    [
        (str | None, None),
        (float, 0),
        (Color, Color.RED),
        (decimal.Decimal, decimal.Decimal("0.00")),
        (datetime.datetime, NOON.astimezone(datetime.UTC)),
        (Options, Options()),
        (Options, pydantic.Field(default_factory=Options)),
        (list[str], pydantic.Field(default_factory=list)),
        (int, pydantic.Field(default=5, ge=1)),
    ],
    ids=str,
)
def test_any_constant_default_is_left_out(field: Any) -> None:
    before, after = model(), model(new=field)
    assert received(taking(before), taking(after), after(key="k")) == [before(key="k")]


def test_the_details_of_a_default_go_with_it_and_the_others_stay() -> None:
    before = struct(("at", datetime.datetime))
    after = struct(("at", datetime.datetime), ("new", Options, msgspec.field(default_factory=Options)))
    [[event]] = received(taking(list[before]), taking(list[after]), [after("k", NOON)])
    assert event.at.tzinfo is NOON.tzinfo


@pytest.mark.parametrize(("default", "value"), [*itertools.product([0, False, 0.0], repeat=2)], ids=repr)
def test_an_equal_value_of_another_type_is_not_the_default(default: Any, value: Any) -> None:
    class New(oarlock.StateMachine):
        @oarlock.command
        def put(self, value: str, new: bool | int | float = default) -> str: ...

    after, is_default = model(new=(bool | int | float, default)), type(value) is type(default)
    assert bool(received(taking(model()), taking(after), after(key="k", new=value))) is is_default
    assert bool(received(taking(str), adapter_of(New()), "k", value)) is is_default


@pytest.mark.parametrize("factory", [uuid.uuid4, lambda: NOON.year, itertools.repeat(0).__next__])
def test_the_value_of_a_factory_that_may_vary_is_not_left_out(factory: Any) -> None:
    after = model(new=(uuid.UUID | int, pydantic.Field(default_factory=factory)))
    assert received(taking(model()), taking(after), after(key="k")) is None


class Till(oarlock.StateMachine):
    @oarlock.command
    def put(self, cents: int, note: str = "", *, rush: bool = False) -> None: ...

    @oarlock.query
    def find(self, low: int = 0, high: int = 9) -> None: ...


class TippedTill(oarlock.StateMachine):
    @oarlock.command
    def put(self, cents: int, note: str = "", *, rush: bool = False, tip: Options = Options()) -> None: ...  # noqa: B008

    @oarlock.query
    def find(self, low: int = 0, high: int = 9, *, limit: int = 10) -> None: ...


def test_a_call_that_skips_a_parameter_does_not_need_a_new_one() -> None:
    old, new = adapter_of(Till()), adapter_of(TippedTill())
    assert (
        received(old, new, 5, rush=True)
        == received(old, new, 5, "", rush=True, tip=Options())
        == [5, "", True]
    )
    assert received(old, new, 5, tip=Options(limit=4)) is None


def test_a_parameter_before_an_old_one_is_not_left_out() -> None:
    class Inserted(oarlock.StateMachine):
        @oarlock.command
        def put(self, cents: int, note: str = "", *, gift: bool = False, rush: bool = False) -> None: ...

    assert received(adapter_of(Till()), adapter_of(Inserted()), 5, gift=True) is None


def test_the_default_of_a_parameter_needs_no_version() -> None:
    class Declared(oarlock.StateMachine, version=2):
        @oarlock.command(since={"tip": 2})
        def put(self, cents: int, note: str = "", rush: bool = False, tip: int = 0) -> None: ...

    admit = adapter_of(Declared()).commands.admit
    assert len(decode_call(admit(encode_call(Declared.put, (5,), {"rush": True}), 1)).arguments) == 3
    with pytest.raises(oarlock.WrongVersion, match="needs version 2"):
        admit(encode_call(Declared.put, (5,), {"tip": 1}), 1)


def asked(old: MachineAdapter, new: MachineAdapter, *args: Any, **kwargs: Any) -> list[Any]:
    data = encode_query(new.machine, type(new.machine).find, args, kwargs)
    sent = SchemaGuard(0, new.commands.describe).translate_call(data, announced(old), writes=False)
    return old.commands.queries["find"].arguments_of(decode_call(sent))


def test_a_query_loses_a_new_default_but_no_other_value() -> None:
    old, new = adapter_of(Till()), adapter_of(TippedTill())
    assert asked(old, new, high=5) == [0, 5]
    with pytest.raises(oarlock.WrongVersion, match="0 to 2 arguments"):
        asked(old, new, limit=5)
    for before, after in RECORDS["model"], RECORDS["dataclass"]:
        assert asked(taking(before), taking(after), after(key="k")) == [before(key="k")]
    with pytest.raises(oarlock.WrongVersion, match="Event has no 'new'"):
        asked(taking(before), taking(after), after(key="k", new=1))


@pytest.mark.parametrize("kind", RECORDS)
def test_an_older_client_reads_a_result_with_a_new_default(kind: str) -> None:
    before, after = RECORDS[kind]
    old, new = taking(list[before]), taking(list[after])
    data = encode_call(type(old.machine).put, ([],), {}, old.machine)
    result = new.commands.find("put").spec.results.encode_for(1, [after(key="k")])
    translated = SchemaGuard(0, old.commands.describe).translate_result(data, result, announced(new))
    assert old.commands.find("put").spec.results.decode(translated) == [before(key="k")]
