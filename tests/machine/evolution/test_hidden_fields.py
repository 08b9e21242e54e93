"""A field is not dropped in silence where only Pydantic knows the structure of a value."""

from collections.abc import Callable
from dataclasses import make_dataclass
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest
from pydantic import BaseModel, Field, create_model
from typing_extensions import TypedDict

import oarlock
from oarlock.library.named.client.unknown_fields import partial_values
from oarlock.library.named.client.values import Values
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.evolution.stored_types import StoredTypes
from oarlock.machine.values.calls import encode_call
from tests.machine.snapshots.test_snapshot import apply, copied
from tests.machine.snapshots.test_streaming import started

GIFT = {"text": "hi", "colour": "blue"}


class Card(BaseModel):
    number: int


class Open(BaseModel, extra="allow"):
    pass


class WithSerializer(BaseModel):
    count: int = 0

    @pydantic.field_serializer("count")
    def _as_text(self, count: int) -> str:
        return str(count)


class Stripping(BaseModel, ser_json_timedelta="float"):
    _strip = pydantic.field_validator("*", mode="before")(lambda text: text.strip())


def constrained(gift: Any) -> Any:
    return create_model("Order", gifts=(list[gift], Field(max_length=3)))


ORDERS: dict[str, tuple[Callable[[Any], Any], Any]] = {
    "constraint": (constrained, [GIFT]),
    "two constraints": (lambda gift: constrained(constrained(gift)), [{"gifts": [GIFT]}]),
    "after validator": (
        lambda gift: create_model("Order", gifts=Annotated[list[gift], pydantic.AfterValidator(list)]),
        [GIFT],
    ),
    "union": (lambda gift: create_model("Order", gifts=list[Card | gift]), [GIFT]),
    "converted scalars": (lambda gift: constrained(create_model("Gift", __base__=(gift, Stripping))), [GIFT]),
    "union of lists": (lambda gift: create_model("Order", gifts=list[str] | list[gift]), [GIFT]),
    "other serializer": (lambda gift: create_model("Order", __base__=WithSerializer, gifts=gift), GIFT),
    "extra": (lambda gift: create_model("Order", __base__=Open, gifts=gift), GIFT),
    "root": (lambda gift: create_model("Order", gifts=pydantic.RootModel[list[gift]]), [GIFT]),
    "dataclass": (
        lambda gift: constrained(make_dataclass("Gift", [(name, str) for name in gift.model_fields])),
        [GIFT],
    ),
}
Old = create_model("Gift", text=str, colour=(str, "red"))
New = create_model("Gift", text=str)


def shop_of(order: Any, **keywords: Any) -> Any:
    class Shop(oarlock.StateMachine, **keywords):
        orders: list[order]

        def __init__(self) -> None:
            self.orders = []

        @oarlock.command
        def place(self, new: order) -> None:
            self.orders.append(new)

    return started(Shop())


def placed(order: Any, **fields: Any) -> tuple[Any, bytes]:
    """Return a shop with one order, and the call that has placed it."""
    shop = shop_of(order)
    apply(shop, call := encode_call(type(shop.machine).place, (order(**fields),), {}))
    return shop, call


@pytest.mark.slow
@pytest.mark.parametrize("case", ORDERS)
def test_a_removed_field_is_refused_until_it_is_retired(case: str) -> None:
    order_of, gifts = ORDERS[case]
    old, call = placed(order_of(Old), gifts=gifts)
    copied(old, shop_of(order_of(Old)))
    with pytest.raises(oarlock.IncompatibleCode, match=r'retired=\{"Gift.colour": 1\}'):
        copied(old, shop_of(order_of(New)))
    with pytest.raises(oarlock.IncompatibleCode, match="unknown field 'colour'"):
        apply(shop_of(order_of(New)), call)
    copied(old, new := shop_of(order_of(New), retired={"Gift.colour": 1}))
    apply(new, call)
    assert len(new.machine.orders) == 2


ByCard = create_model("ByCard", kind=(Literal["card"], "card"), details=New)
ByBank = create_model("ByBank", kind=(Literal["bank"], "bank"), details=Old)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Annotated[ByCard | ByBank, Field(discriminator="kind")], ByBank(details=GIFT)),
        (list[New] | list[Old], [Old(**GIFT)]),
        (dict[str, New] | dict[str, Old], {"ann": Old(**GIFT)}),
    ],
)
def test_a_value_of_a_union_is_not_taken_for_another_alternative(annotation: Any, value: Any) -> None:
    order = create_model("Order", gifts=annotation)
    old, call = placed(order, gifts=value)
    changed = create_model("Order", gifts=annotation, note=(str, ""))  # The same shape would not be compared.
    copied(old, new := shop_of(changed))
    apply(new, call)
    assert [each.gifts for each in new.machine.orders] == [value] * 2


def test_a_field_that_has_its_default_may_be_removed() -> None:
    old, call = placed(constrained(Old), gifts=[{"text": "hi"}])
    copied(old, new := shop_of(constrained(New)))
    apply(new, call)
    assert [each.gifts for each in new.machine.orders] == [[New(text="hi")]] * 2


def test_a_declared_rename_keeps_the_values() -> None:
    class Gift(BaseModel):
        text: str
        hue: str = "red"

        __oarlock_was__ = {"hue": "colour"}

    old, call = placed(constrained(Old), gifts=[GIFT])
    copied(old, new := shop_of(constrained(Gift)))
    apply(new, call)
    assert [each.gifts[0].hue for each in new.machine.orders] == ["blue", "blue"]
    assert new.schema.parameters == old.schema.parameters
    for union in (list[Card] | list[Gift], dict[str, str] | dict[str, Gift]):
        with pytest.raises(oarlock.UsageError, match="move the union inside one container"):
            shop_of(create_model("Order", gifts=union))
    old, _ = placed(create_model("Order", gifts=list[Card] | list[Old]), gifts=[GIFT])
    copied(old, new := shop_of(create_model("Order", gifts=list[Card | Gift])))
    assert new.machine.orders[0].gifts[0].hue == "blue"


def with_hue(gift: Any) -> Any:
    return {"hue" if key == "colour" else key: each for key, each in dict(gift).items()}


class Hued(BaseModel):
    text: str
    hue: str = "red"


class MigratingGift(Hued):
    _migrate = pydantic.model_validator(mode="before")(with_hue)


class MigratingOrder(constrained(create_model("Gift", __base__=Hued))):
    _migrate = pydantic.field_validator("gifts", mode="before")(lambda gifts: [*map(with_hue, gifts)])


@pytest.mark.parametrize("order", [constrained(MigratingGift), MigratingOrder])
def test_a_field_that_a_validator_renames_is_not_unknown(order: Any) -> None:
    old, call = placed(constrained(Old), gifts=[GIFT])
    copied(old, new := shop_of(order))
    apply(new, call)
    assert [each.gifts[0].hue for each in new.machine.orders] == ["blue", "blue"]


@pytest.mark.parametrize(("options", "unknown"), [({}, [("colour", "blue")]), ({"extra_items": str}, [])])
def test_the_extra_items_of_a_typed_dict_are_not_unknown(options: Any, unknown: Any) -> None:
    class Gift(TypedDict, **options):
        text: str

    assert [*Schema(constrained(Gift)).unknown_fields(msgspec.msgpack.encode({"gifts": [GIFT]}))] == unknown


def test_an_older_client_does_not_erase_the_field_in_a_named_structure() -> None:
    stored = Values(order := constrained(Old)).encode(order(gifts=[GIFT]), "orders")
    values = Values(constrained(New))
    try:
        (read := values.decode(stored, "orders")).gifts[0].text = "bye"
        with pytest.raises(oarlock.WrongVersion, match="colour"):
            values.write(read, "orders", ())
    finally:
        partial_values.clear()


def test_the_types_that_0_5_has_stored_still_count_as_the_same_class() -> None:
    order = constrained(Old)
    ours, earlier = Schema(order), Schema(order, insides=False)
    assert (ours.shape, ours.classes) == (earlier.shape, earlier.classes)
    assert ours.types != earlier.types
    assert StoredTypes(order).has_written(b"\x80", msgspec.msgpack.encode(earlier.types))
