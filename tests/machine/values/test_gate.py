"""Subclasses and unions keep their classes, values that would change are refused, and stored ones load."""

import datetime as dt
import enum
import logging
import threading
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import closing
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, NamedTuple, TypedDict
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from oarlock import StateMachine, UsageError, command
from oarlock.batteries import Dict, List, Parts
from oarlock.errors import IncompatibleCode
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import CaptureFailed, Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.sessions import encode_open
from oarlock.machine.values import calls
from oarlock.machine.values.calls import decode_call, encode_call, spec_of


@dataclass(frozen=True)
class Payment:
    amount: int

    def signed(self):
        return self.amount


class Refund(Payment):
    def signed(self):
        return -self.amount


@dataclass(frozen=True)
class Fee:
    amount: int


@dataclass
class Voucher:
    value: int
    left: Decimal = Decimal(0)

    def __post_init__(self):
        self.left = Decimal(self.value)


@dataclass
class Job:
    name: str
    id: uuid.UUID = field(default_factory=uuid.uuid4)


@attrs.define
class Account:
    name: str
    _pin: int = 0


class Row(TypedDict):
    sku: str


class Point(NamedTuple):
    x: int


class Corner(Point):
    pass


class Paid(pydantic.BaseModel):
    pass


class Sent(pydantic.BaseModel):
    pass


class Late(Sent):
    days: int


class Log(pydantic.BaseModel):
    at: dt.date
    events: list[Sent]


@pydantic.dataclasses.dataclass
class Stock:
    count: int = pydantic.Field(gt=0)


TODAY = [dt.date(2030, 1, 1)]
LATER = dt.date(2030, 1, 2)


def not_past(day):
    if day < TODAY[0]:
        raise ValueError("in the past")
    return day


@dataclass
class Booking:
    day: dt.date

    def __post_init__(self):
        not_past(self.day)


class StructBooking(msgspec.Struct):
    day: dt.date

    def __post_init__(self):
        not_past(self.day)


@attrs.define
class AttrsBooking:
    day: dt.date = attrs.field(validator=lambda _, __, day: not_past(day))


class ModelBooking(pydantic.BaseModel):
    day: Annotated[dt.date, pydantic.AfterValidator(not_past)]
    price: Decimal = Decimal("1.50")
    others: list[Booking] = []


@dataclass
class Offer:
    day: dt.date
    state: str = "open"

    def __post_init__(self):
        if self.day < TODAY[0]:
            self.state = "expired"


@dataclass
class Labelled:
    day: dt.date

    def __post_init__(self):
        self.label = str(not_past(self.day))


@pytest.fixture
def a_year_passes():
    yield lambda: TODAY.__setitem__(0, dt.date(2031, 1, 1))
    TODAY[0] = dt.date(2030, 1, 1)


def keeper(annotation, level=3):
    """Return the adapter of a class that keeps the argument of `keep`, and returns it from `give`."""

    class Keeper(StateMachine):
        def __init__(self):
            self.kept = []

        def snapshot(self):
            return self.kept

        def restore(self, kept):
            self.kept = kept

        @command
        def keep(self, value):
            self.kept.append(value)

        @command
        def give(self):
            return self.kept[-1]

    Keeper.restore.__annotations__["kept"] = list[annotation]
    Keeper.keep.__annotations__["value"] = annotation
    Keeper.give.__annotations__["return"] = annotation
    return adapter_of(Keeper(), level)


def adapter_of(machine, level=3):
    adapter = MachineAdapter(machine)
    adapter.extensions.enable(level)
    return adapter


def apply(adapter, data, request=True):
    index = adapter.applied_index + 1
    return adapter.apply([Command(index, 1, data, request=request)], index)[0]


def call(adapter, name, *args, **session):
    return encode_call(getattr(type(adapter.machine), name), args, {}, adapter.machine, **session)


def submit(adapter, name, *args):
    return apply(adapter, adapter.commands.admit(call(adapter, name, *args), 1))


def remote_result(adapter, data):
    spec = spec_of(type(adapter.machine).give, adapter.machine)
    return spec.results.decode(apply(adapter, data, decode_call(data)))


def snapshot_of(adapter):
    with closing(adapter.capture(whole=True)) as capture:
        return b"".join(capture.chunks())


def restored(adapter, snapshot=None):
    other = adapter_of(type(adapter.machine)())
    other.install(other.prepare([snapshot or snapshot_of(adapter)]), adapter.applied_index)
    return other


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Payment, Refund(100)),
        (dict[Payment, set[Payment]], {Refund(1): {Refund(2)}}),
        (Payment | Fee, Fee(1)),
        (Payment | Fee | int | list[Fee] | None, Refund(1)),
        (Paid | Sent, Sent()),
        (Log, Log(at=LATER, events=[Sent(), Late(days=2)])),
        (Point, Corner(1)),
        (Account, Account("ann", 1234)),
        (Row, {"note": "fragile", "sku": "oar"}),
        (Counter[str], Counter("aab")),
        (OrderedDict[str, int], OrderedDict(a=1)),
        (deque[Payment], deque([Refund(1)], 3)),
        (defaultdict[str, list[int]], defaultdict(list, a=[1])),
    ],
)
def test_a_value_is_the_same_as_argument_result_and_state(annotation, value):
    adapter = keeper(annotation)
    submit(adapter, "keep", value)
    arrived = [*adapter.machine.kept, submit(adapter, "give"), remote_result(adapter, call(adapter, "give"))]
    assert list(map(repr, [*arrived, *restored(adapter).machine.kept])) == [repr(value)] * 4


class Ledger(Parts):
    def __init__(self):
        self.entries, self.holds = List[Payment](), Dict[Payment, int]()

    @command
    def refund(self, amount: int) -> int:
        self.entries.append(Refund(amount))
        self.holds.set(Refund(amount), 1, ttl=5)
        return self.balance()

    def balance(self):
        return sum(each.signed() for each in self.entries)


def test_a_battery_keeps_a_subclass_and_its_ttl():
    adapter = adapter_of(Ledger())
    submit(adapter, "refund", 100)
    again = restored(adapter)
    assert adapter.machine.balance() == again.machine.balance() == -100
    again.apply([Command(2, 1, encode_open(60), time=6000)], 2)
    assert len(again.machine.holds) == 0


def test_an_entry_of_0_3_does_what_it_did_and_warns(caplog):
    adapter = adapter_of(Ledger(), level=2)
    submit(adapter, "refund", 100)
    assert adapter.machine.balance() == 100
    assert "without its subclass" in caplog.text


def test_tags_have_no_effect_below_their_feature_level():
    adapter = keeper(Payment, level=2)
    submit(adapter, "keep", Payment(1))
    apply(adapter, call(adapter, "keep", Refund(1)))  # A member of 0.3 may have logged it.
    assert adapter.machine.kept == [Payment(1), Payment(1)]
    adapter.machine.kept.append(Refund(1))
    with pytest.raises(CaptureFailed, match="Refund would become Payment"):
        snapshot_of(adapter)


def test_a_member_refuses_a_subclass_that_it_would_not_know_at_its_next_start():
    @dataclass
    class Event:
        pass

    adapter = keeper(Event)

    class Plugin(Event):
        pass

    with pytest.raises(UsageError, match=r"did not know the class 'Plugin'|import it before"):
        submit(adapter, "keep", Plugin())
    adapter.machine.kept.append(Plugin())
    with pytest.raises(CaptureFailed, match="import it before the member is created"):
        snapshot_of(adapter)


@pytest.mark.parametrize("name", ["Fee", "os.system", "object"])
def test_a_tag_names_only_the_annotated_class_and_its_subclasses(name):
    adapter = keeper(Payment)
    forged = msgspec.structs.replace(
        decode_call(call(adapter, "keep", Refund(1))),
        arguments=[msgspec.Raw(msgspec.msgpack.encode({"oarlock/class": name, "amount": 1}))],
    )
    with pytest.raises(UsageError, match="has no class"):
        adapter.commands.admit(msgspec.msgpack.encode(forged), 1)


def test_a_dictionary_from_a_user_cannot_choose_a_subclass():
    with pytest.raises(UsageError, match="cannot have the key"):
        call(keeper(Payment), "keep", {"oarlock/class": "Refund", "amount": 1})


def test_a_value_from_before_a_union_is_read_if_only_one_class_fits():
    before = keeper(Payment)
    submit(before, "keep", Payment(1))
    widened = keeper(Payment | Job)
    widened.install(widened.prepare([snapshot_of(before)]), 1)
    assert widened.machine.kept == [Payment(1)]
    with pytest.raises(IncompatibleCode, match="could be Payment or Fee"):
        keeper(Payment | Fee).prepare([snapshot_of(before)])


def test_an_argument_that_its_own_code_would_change_is_refused_but_a_result_arrives():
    adapter, spent = keeper(Voucher), Voucher(50)
    spent.left = Decimal(0)
    with pytest.raises(UsageError, match=r"argument value: in left, the value would change: `__post_init__`"):
        call(adapter, "keep", spent)
    adapter.machine.kept.append(spent)
    assert submit(adapter, "give") == remote_result(adapter, call(adapter, "give")) == spent


def test_the_sender_builds_a_record_from_a_dictionary_once():
    adapter = keeper(list[Job])
    data = call(adapter, "keep", [{"name": "mail"}])
    apply(adapter, data)
    apply(adapter, data)
    assert adapter.machine.kept[0] == adapter.machine.kept[1]


@pytest.mark.parametrize(
    ("annotation", "valid", "invalid"),
    [
        (pydantic.PositiveInt, 1, -1),
        (dict[str, pydantic.PositiveInt] | None, {"a": 1}, {"a": 0}),
        (list[Stock], [Stock(1)], [{"count": 0}]),
    ],
)
def test_the_constraints_of_pydantic_hold_for_new_calls_only(annotation, valid, invalid):
    adapter = keeper(annotation)
    submit(adapter, "keep", valid)
    with pytest.raises(UsageError, match="greater than 0"):
        call(adapter, "keep", invalid)
    unchecked = msgspec.msgpack.encode(("keep", [invalid]))
    with pytest.raises(UsageError, match="greater than 0"):
        adapter.commands.admit(unchecked, 1)
    apply(adapter, unchecked)
    assert len(adapter.machine.kept) == 2


def test_the_result_of_a_retry_is_exact_on_any_member():
    adapter, invoice = keeper(dict[str, Any]), {"total": Decimal("9.50"), "lines": [(1, LATER)]}
    adapter.machine.kept.append(invoice)
    session = apply(adapter, encode_open(60))
    data = call(adapter, "give", session=session, serial=1, lowest=1)
    apply(adapter, data, request=None)
    adapter.machine.kept.clear()
    assert remote_result(restored(adapter), data) == invoice


def test_a_result_that_would_change_is_refused_in_the_caller():
    adapter = keeper(list[float])
    adapter.machine.kept.append([0.5, 2**53 + 1])
    assert "in [1], int would become float" in str(submit(adapter, "give"))
    with pytest.raises(UsageError, match=r"give ran, but .* in \[1\], int would become float"):
        remote_result(adapter, call(adapter, "give"))


def test_a_record_in_an_untyped_result_of_a_command_is_converted_with_one_warning(caplog):
    adapter = keeper(Any)
    adapter.machine.kept.append((Decimal(1), Payment(2)))
    assert submit(adapter, "give") == submit(adapter, "give") == (Decimal(1), {"amount": 2})
    [warning] = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert "Keeper.give: in [1], Payment would become dict" in warning.message


@pytest.mark.parametrize(
    "make",
    [Booking, StructBooking, AttrsBooking, lambda day: ModelBooking(day=day, others=[Booking(day)])],
)
def test_what_was_stored_loads_after_its_date_has_passed(make, a_year_passes):
    booking = make(LATER)
    adapter, replaying = keeper(type(booking)), keeper(type(booking))
    entry = call(adapter, "keep", booking)
    apply(adapter, entry)
    snapshot = snapshot_of(adapter)
    a_year_passes()
    apply(replaying, entry)
    assert restored(adapter, snapshot).machine.kept == replaying.machine.kept == [booking]
    assert restored(adapter).machine.kept == [booking]
    assert submit(adapter, "give") == remote_result(adapter, call(adapter, "give")) == booking
    with pytest.raises(UsageError, match="in the past"):
        adapter.commands.admit(entry, 1)


def test_a_stored_value_stays_although_its_code_would_now_change_it(a_year_passes):
    adapter = keeper(Offer)
    submit(adapter, "keep", Offer(LATER))
    snapshot = snapshot_of(adapter)
    a_year_passes()
    assert restored(adapter, snapshot).machine.kept[0].state == "open"


def test_an_object_is_not_loaded_without_an_attribute_that_its_failed_code_assigns(a_year_passes):
    adapter = keeper(Labelled)
    submit(adapter, "keep", Labelled(LATER))
    snapshot = snapshot_of(adapter)
    a_year_passes()
    with pytest.raises(IncompatibleCode, match="in the past"):
        restored(adapter, snapshot)


def test_a_battery_copies_a_struct_without_its_code(a_year_passes):
    class Rooms(Parts):
        def __init__(self):
            self.bookings = Dict[int, StructBooking]()

        @command
        def book(self) -> None:
            self.bookings[1] = StructBooking(LATER)

        @command
        def day(self) -> dt.date:
            return self.bookings[1].day

    adapter = adapter_of(Rooms())
    submit(adapter, "book")
    a_year_passes()
    with closing(adapter.capture()):  # While a snapshot reads an item, a command gets a copy of it.
        assert submit(adapter, "day") == LATER


def test_an_object_that_occurs_twice_in_the_arguments_becomes_two_with_one_warning(caplog):
    adapter = keeper(list[list[int]])
    for _ in range(2):
        submit(adapter, "keep", [[0]] * 2)
    first, second = adapter.machine.kept[0]
    assert first is not second
    assert caplog.text.count("occurs twice in the arguments") == 1


@dataclass
class Signup:
    day: dt.date
    email: str

    def __post_init__(self):
        not_past(self.day)
        self.email = self.email.lower()


def test_a_replay_without_validators_never_gets_their_raw_input(a_year_passes):
    adapter, given = keeper(Signup), {"day": LATER, "email": "Ann@X"}
    raw = msgspec.msgpack.encode(("keep", [given]))
    entries = call(adapter, "keep", given), adapter.commands.admit(raw, 1)
    a_year_passes()
    for entry in entries:
        apply(adapter, entry)
    assert [each.email for each in adapter.machine.kept] == ["ann@x"] * 2
    with pytest.raises(IncompatibleCode, match="in the past"):
        apply(adapter, raw)


@attrs.define
class Priced:
    price: Decimal
    _pin: int = 0
    _lock: Any = attrs.field(init=False, factory=threading.Lock, repr=False, eq=False)


def test_the_checksum_of_a_state_has_no_tags_before_their_level():
    def whole_sums(pin):
        adapter = keeper(Priced, level=2)
        adapter.machine.kept.append(Priced(Decimal(1), pin))
        return {key: each for key, each in state_sums(adapter).items() if "|" not in key}

    assert whole_sums(0) == whole_sums(1) != {}


def test_a_private_helper_of_an_attrs_class_is_created_again():
    adapter = keeper(Priced)
    submit(adapter, "keep", Priced(Decimal(1), 7))
    assert restored(adapter).machine.kept == [Priced(Decimal(1), 7)]


def test_a_subclass_that_does_not_match_its_annotations_is_not_returned_as_its_base():
    @dataclass(frozen=True)
    class Sloppy(Fee):
        reason: str = None

    adapter = keeper(Fee)
    adapter.machine.kept.append(Sloppy(1))
    assert "Expected `str`" in str(submit(adapter, "give"))


def test_what_a_command_stores_does_not_depend_on_the_imports_of_its_member():
    @dataclass
    class Event:
        pass

    classes = [type("Twin", (Event,), {"__module__": module}) for module in "ab"]

    class Events(Parts):
        def __init__(self):
            self.events = List[Event]()

        @command
        def add(self) -> None:
            self.events.append(classes[0]())

    adapter = adapter_of(Events())
    assert submit(adapter, "add") is None
    assert type(adapter.machine.events[0]) is classes[0]
    with pytest.raises(CaptureFailed, match="a name of its own"):
        snapshot_of(adapter)


@dataclass
class Link:
    next: Link | None = None


@dataclass
class End(Link):
    pass


@pytest.mark.parametrize("depth", [60, 190])
def test_a_deep_item_is_stored_or_refused_at_any_depth_of_the_stack(depth):
    class Chains(Parts):
        def __init__(self):
            self.chains = List[Link]()

        @command
        def add(self, plain: bool) -> None:
            chain = Link() if plain else End()
            for _ in range(depth):
                chain = Link(chain)
            self.chains.append(chain)

    adapter = adapter_of(Chains())
    assert submit(adapter, "add", True) is None
    assert "End would become Link" in str(submit(adapter, "add", False))


@dataclass
class Order:
    count: int


@dataclass
class Bulk(Order):
    boxes: pydantic.PositiveInt


@pydantic.dataclasses.dataclass(config=pydantic.ConfigDict(strict=True))
class Tags:
    names: Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))]
    count: pydantic.PositiveInt = 1


def test_constraints_hold_in_subclasses_and_leave_parsers_out():
    with pytest.raises(UsageError, match="greater than 0"):
        call(keeper(Order), "keep", Bulk(1, -5))
    adapter, tags = keeper(Tags), Tags("a,b")
    submit(adapter, "keep", tags)
    tags.count = 0
    with pytest.raises(UsageError, match="greater than 0"):
        call(adapter, "keep", tags)


def test_a_dictionary_is_accepted_for_a_record_beside_a_value_with_details():
    adapter, noon = (
        keeper(tuple[Order, dt.datetime]),
        dt.datetime(2030, 1, 1, 12, tzinfo=ZoneInfo("Asia/Tokyo")),
    )
    submit(adapter, "keep", ({"count": 1}, noon))
    assert repr(adapter.machine.kept) == repr([(Order(1), noon)])


def test_an_ordered_dictionary_keeps_its_order_as_a_dict():
    adapter, recent = keeper(dict[str, int]), OrderedDict(a=1, b=2)
    recent.move_to_end("a")
    submit(adapter, "keep", recent)
    assert list(adapter.machine.kept[0]) == list(submit(adapter, "give")) == ["b", "a"]


class Level(enum.Enum):
    HIGH = 2


class Reading(pydantic.BaseModel):
    level: float | Level


def test_one_alternative_of_a_union_does_not_become_another():
    with pytest.raises(UsageError, match="in level, Level would become float"):
        call(keeper(Reading), "keep", Reading(level=Level.HIGH))


@pytest.mark.parametrize("cls", [Booking, StructBooking, ModelBooking, Labelled, Offer])
def test_a_validator_does_not_decide_what_a_command_does_with_a_battery(cls, a_year_passes):
    class Visits(Parts):
        def __init__(self):
            self.open, self.done = Dict[int, cls](), Dict[int, cls]()

        @command
        def close(self, value: Any = None) -> None:
            self.done[1] = self.open.pop(1) if value is None else value

    adapter, visit = adapter_of(Visits()), cls(day=LATER)
    adapter.machine.open[1] = visit
    a_year_passes()
    assert submit(adapter, "close") is None
    assert adapter.machine.done[1] == visit
    assert "does not match" in str(submit(adapter, "close", {"day": "no date"}))


def test_a_model_that_a_new_validator_would_change_does_not_stop_snapshots():
    class Pet(pydantic.BaseModel):
        name: Annotated[str, pydantic.AfterValidator(str.title)]

    adapter = keeper(Pet)
    adapter.machine.kept.append(Pet.model_construct(name="rex"))
    assert restored(adapter).machine.kept[0].name == "rex"


@dataclass
class Imported:
    numbers: list[int]


class Importer(StateMachine):
    @command
    def load(self, rows: list[Imported]) -> None:
        pass


def test_an_exact_argument_is_not_searched_again_for_its_depth_or_for_shared_objects(monkeypatch):
    """Both searches take seconds for a command that is then refused for its size."""
    spec = spec_of(Importer.load)
    monkeypatch.setattr(calls, "is_too_deep", lambda *_: pytest.fail("it has measured the depth"))
    monkeypatch.setattr(calls, "Comparison", lambda: pytest.fail("it has compared the arguments"))
    assert spec.encode("", ([Imported([number]) for number in range(500)],), {})
