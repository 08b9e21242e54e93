"""A hook or validator that draws an omitted field is refused like a default factory. Others are warned of."""

import logging
import time
from dataclasses import InitVar, dataclass, field
from typing import Annotated, Any, Self
from uuid import uuid4

import attrs
import msgspec
import pydantic
import pytest

import oarlock
from oarlock.library.consistency.randomness_in_commands import randomness_warnings, refuse_randomness
from oarlock.machine.adapter import MachineAdapter


def new_id() -> str:
    return uuid4().hex


def given_or_new(value: str) -> str:
    return value or uuid4().hex


@dataclass
class Guarded:
    item: str
    id: str = ""

    def __post_init__(self) -> None:
        if not self.item:
            raise ValueError("an order needs an item")
        if not self.id:
            self.id = uuid4().hex


class Inherited(Guarded):
    pass


@dataclass(frozen=True)
class Frozen:
    item: str
    id: str = ""

    def __post_init__(self) -> None:
        drawn = self._new_id()
        object.__setattr__(
            self,
            "id",
            self.id or drawn,
        )

    def _new_id(self) -> str:
        return f"{self.item}-{uuid4()}"


class Struct(msgspec.Struct):
    item: str
    id: str = ""

    def __post_init__(self) -> None:
        if self.id:
            return
        self.id = new_id()


@attrs.define
class Attrs:
    item: str
    id: str = ""

    def __attrs_post_init__(self) -> None:
        self.id = self.id or new_id()


@attrs.define
class Converted:
    item: str
    id: str = attrs.field(default="", converter=given_or_new)


class Model(pydantic.BaseModel):
    item: str
    id: str = ""


class PostInit(Model):
    _seen: int = 0

    def model_post_init(self, context: Any) -> None:
        self.id = self.id or new_id()


class After(Model):
    @pydantic.model_validator(mode="after")
    def fill(self) -> Self:
        if not self.id:
            self.id = uuid4().hex
        return self


class Before(Model):
    @pydantic.model_validator(mode="before")
    @classmethod
    def fill(cls, data: Any) -> Any:
        if isinstance(data, dict):
            data.setdefault("id", uuid4().hex)
        return data


class Merged(Model):
    @pydantic.model_validator(mode="before")
    @classmethod
    def fill(cls, data: Any) -> Any:
        return {"id": uuid4().hex} | data


class SkipsDefault(Model):
    @pydantic.field_validator("id")
    @classmethod
    def fill(cls, value: str) -> str:
        if not value:
            value = uuid4().hex
        return value


class ValidatesDefault(SkipsDefault, validate_default=True):
    pass


class WithAnnotated(Model):
    id: Annotated[str, pydantic.AfterValidator(given_or_new)] = pydantic.Field("", validate_default=True)


class Stopwatch:
    began: float

    def __init__(self, item: str) -> None:
        self.began = time.time()


@dataclass
class Order:
    item: str
    id: str = ""
    is_paid: bool = False

    def __post_init__(self) -> None:
        """Without this, the constructor would not call that of a subclass."""


class Logged(Order):
    def __post_init__(self) -> None:
        self.id = self.item.upper()
        logging.debug("built at %s", time.time(), extra={"id": self.id})


class NoField(Order):
    def __post_init__(self) -> None:
        self._began = time.time()


class OnlyIfPaid(Order):
    def __post_init__(self) -> None:
        if self.is_paid:
            self.id = new_id()


class ReturnsEarly(Order):
    def __post_init__(self) -> None:
        if self.item:
            return
        self.id = new_id()


class Otherwise(Order):
    def __post_init__(self) -> None:
        if self.item:
            self.id = self.item
        else:
            self.id = new_id()
        logging.debug("built %s of %s", self.id, self.item)


class FromOtherField(Order):
    def __post_init__(self) -> None:
        self.id = self.item or new_id()


class Overrides(Guarded):
    def __post_init__(self) -> None:
        self.id = self.item


@dataclass
class FromInitVar:
    item: InitVar[str]
    id: str = field(init=False)

    def __post_init__(self, item: str) -> None:
        self.id = item or new_id()


@dataclass
class Stamped(Order):
    id: str | None = None


class IfNone(Stamped):
    def __post_init__(self) -> None:
        if self.id is None:
            self.id = new_id()


class UnlessGiven(Stamped):
    def __post_init__(self) -> None:
        self.id = self.id if self.id is not None else new_id()


class IfKeyIsMissing(Model):
    @pydantic.model_validator(mode="before")
    @classmethod
    def fill(cls, data: Any) -> Any:
        if isinstance(data, dict) and "id" not in data:
            data["id"] = new_id()
        return data


class OnlyIfGiven(Stamped):
    def __post_init__(self) -> None:
        if self.id is not None:
            self.id = min(self.id, new_id())


class NoneStays(Stamped):
    def __post_init__(self) -> None:
        self.id = None if self.id is None else min(self.id, new_id())


class DefaultIsNotNone(Order):
    def __post_init__(self) -> None:
        if self.id is None:
            self.id = new_id()


DRAWS = False


class OnlyIfEnabled(Order):
    def __post_init__(self) -> None:
        if DRAWS:
            self.id = new_id()


@dataclass
class OnlyIfAsked(Order):
    fresh: InitVar[bool] = False

    def __post_init__(self, fresh: bool) -> None:
        if fresh:
            self.id = new_id()


Built: Any = None


class Omits(oarlock.StateMachine):
    @oarlock.command
    def place(self, item: str) -> None:
        Built(item=item)


class Gives(oarlock.StateMachine):
    @oarlock.command
    def place(self, item: str, id: str) -> None:
        Built(item=item, id=id)


class Unpacks(oarlock.StateMachine):
    @oarlock.command
    def place(self, form: dict[str, str]) -> None:
        Built(**form)


DRAWING = [Guarded, Inherited, Frozen, Struct, Attrs, Converted]
DRAWING += [PostInit, After, Before, Merged, ValidatesDefault, WithAnnotated]
DRAWING += [IfNone, UnlessGiven, IfKeyIsMissing]
HARMLESS = [SkipsDefault, Stopwatch, Logged, NoField, OnlyIfPaid, ReturnsEarly, Otherwise]
HARMLESS += [FromOtherField, Overrides, FromInitVar]
HARMLESS += [OnlyIfGiven, NoneStays, DefaultIsNotNone, OnlyIfEnabled, OnlyIfAsked]


def assert_is_only_warned_of(machine: oarlock.StateMachine) -> None:
    refuse_randomness(adapter := MachineAdapter(machine))
    [warning] = randomness_warnings(adapter)
    assert warning.startswith(("the command place may use uuid.uuid4()", "the command place may use time."))


@pytest.mark.parametrize("cls", DRAWING)
def test_a_hook_that_draws_an_omitted_field_is_refused(cls: type, monkeypatch) -> None:
    assert cls(item="tea").id != cls(item="tea").id
    monkeypatch.setitem(globals(), "Built", cls)
    with pytest.raises(oarlock.UsageError, match=r"the command place uses uuid\.uuid4\(\)"):
        refuse_randomness(MachineAdapter(Omits()))


@pytest.mark.parametrize("machine", [Gives, Unpacks])
@pytest.mark.parametrize("cls", DRAWING)
def test_the_same_hook_is_a_warning_if_the_field_may_be_given(cls: type, machine: type, monkeypatch) -> None:
    monkeypatch.setitem(globals(), "Built", cls)
    assert_is_only_warned_of(machine())


@pytest.mark.parametrize("cls", HARMLESS)
def test_a_hook_that_may_leave_the_fields_deterministic_is_a_warning(cls: type, monkeypatch) -> None:
    assert getattr(cls(item="tea"), "id", "") == getattr(cls(item="tea"), "id", "")
    monkeypatch.setitem(globals(), "Built", cls)
    assert_is_only_warned_of(Omits())
