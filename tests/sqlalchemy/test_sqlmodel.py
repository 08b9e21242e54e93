"""The tables of SQLModel are good arguments and results."""

import enum
import json
import random
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from unittest.mock import Mock
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, RootModel, model_validator
from sqlmodel import JSON, Field, Relationship, Session, SQLModel, select

import oarlock
from oarlock import UsageError
from oarlock.machine.encoding.pydantic_models import from_fields
from oarlock.machine.encoding.type_tree import tree_of
from oarlock.machine.values import conversions
from oarlock.machine.values.results import Results
from oarlock.machine.versions import encode_switch
from oarlock.sim.machine_tests.values import values_of
from oarlock.sqlalchemy import engine
from tests.sqlite.members import Leader
from tests.sqlite.test_statement_log import assert_replays


class Side(enum.Enum):
    PORT = "port"


class Boat(SQLModel, table=True):
    id: int = Field(default=None, primary_key=True)
    crew: list["Rower"] = Relationship(back_populates="boat")


class Person(SQLModel):
    born: date


class Rower(Person, table=True):
    id: UUID = Field(default_factory=uuid4, primary_key=True)
    joined: datetime = Field(default_factory=lambda: datetime.now(UTC))
    fee: Decimal = Field(default=Decimal("1.10"), max_digits=5, decimal_places=2)
    side: Side = Side.PORT
    notes: dict[str, Any] = Field(default={"a": [1]}, sa_type=JSON)
    boat_id: int | None = Field(default=None, foreign_key="boat.id")
    boat: Boat | None = Relationship(back_populates="crew")


class Page(SQLModel):
    rowers: list[Rower]


class Club(oarlock.SqliteMachine, version=2):
    @oarlock.upgrade(to=2)
    def create(self) -> None:
        SQLModel.metadata.create_all(engine(self))

    @oarlock.command
    def join(self, rower: Rower, boat: Boat, refreshes: bool = True) -> Rower:
        with Session(engine(self)) as session:
            rower.boat = boat
            session.add(rower)
            session.commit()
            if refreshes:
                session.refresh(rower)
                assert rower.boat.crew == [rower]
            return rower


BORN = date(2000, 1, 2)


@pytest.fixture
def club() -> Leader:
    (leader := Leader(Club())).apply(encode_switch(2))
    return leader


def test_a_table_keeps_its_types_in_both_directions(club: Leader, caplog: Any) -> None:
    stored = club.submit(Club.join, given := Rower(born=BORN), Boat())
    assert stored.model_dump() == given.model_dump() | {"boat_id": 1}
    assert (stored.boat, club.adapter.backend.surprises, caplog.text) == (None, {}, "")
    assert_replays(club)


@pytest.mark.parametrize("annotation", [list[Rower], list[Person], list[Rower | None], Page])
def test_tables_keep_their_types_inside_a_result(club: Leader, annotation: Any) -> None:
    stored, results = club.submit(Club.join, Rower(born=BORN), Boat()), Results(annotation, "rowers")
    with Session(engine(club.machine)) as session:
        rowers = session.exec(select(Rower)).all()
        assert rowers[0].boat.crew == rowers
    result = Page(rowers=rowers) if annotation is Page else rowers
    for received in (results.copy(result), results.decode(results.encode_for(1, result))):
        [rower] = getattr(received, "rowers", received)
        assert rower.model_dump() == stored.model_dump()


def test_a_row_in_the_place_of_a_model_loses_no_related_rows_in_silence(club: Leader) -> None:
    class BoatWithCrew(SQLModel):
        id: int
        crew: list[Person] = Field(default=[])

    club.submit(Club.join, Rower(born=BORN), Boat())
    results = Results(BoatWithCrew, "boat")
    with Session(engine(club.machine)) as session:
        boat = session.get(Boat, 1)
        with pytest.raises(UsageError, match="in crew, the related rows would be lost"):
            results.copy(boat)
        assert [each.born for each in results.copy(BoatWithCrew.model_validate(boat)).crew] == [BORN]
        with pytest.raises(UsageError, match=r"in crew.*BoatWithCrew\.model_validate"):
            results.copy(boat)


def test_a_row_from_a_closed_session_is_only_refused_if_it_has_related_rows(caplog: Any) -> None:
    class BoatWithCrew(SQLModel):
        crew: list[Person] = Field(default=[])

    def launch(self: Any, size: int) -> Any:
        with Session(engine(self)) as session:
            session.add(boat := Boat(crew=[Rower(born=BORN) for _ in range(size)]))
            session.commit()
            session.refresh(boat)
            return boat

    launch.__annotations__["return"] = BoatWithCrew
    yard: Any = type("Yard", (Club,), {"launch": oarlock.command(launch)})
    (leader := Leader(yard())).apply(encode_switch(2))
    assert leader.submit(yard.launch, 0).crew == []
    assert "related rows" not in caplog.text
    with pytest.raises(UsageError, match=r"related rows would be lost.*was undone"):
        leader.submit(yard.launch, 1)
    assert leader.rows() == {"boat": [(1,)]}


@pytest.mark.parametrize("is_dict", [True, False])
def test_a_row_inside_another_value_loses_no_related_rows_in_silence(club: Leader, is_dict: bool) -> None:
    class BoatWithCrew(SQLModel):
        crew: list[Person] = Field(default=[])

    class Fleet(SQLModel):
        boats: dict[str, list[BoatWithCrew]]

    class Envelope(SQLModel):
        boats: Any

    club.submit(Club.join, Rower(born=BORN), Boat())
    results, wrap = Results(Fleet, "fleet"), dict if is_dict else Envelope
    with Session(engine(club.machine)) as session:
        boat = session.get(Boat, 1)
        with pytest.raises(UsageError, match=r"in boats\['a'\]\[0\].crew, the related rows would be lost"):
            results.copy(wrap(boats={"a": [boat]}))
        built = {"a": [BoatWithCrew.model_validate(boat)]}
        assert results.copy(wrap(boats=built)).boats["a"][0].crew == [Person(born=BORN)]
        with pytest.raises(UsageError, match=r"crew.*BoatWithCrew\.model_validate"):
            results.copy(wrap(boats={"a": [boat]}))


@pytest.mark.parametrize("shape", ["list", "dict", "defaultdict", "dataclass"])
def test_a_row_inside_a_root_model_loses_no_related_rows_in_silence(shape: str) -> None:
    class BoatWithCrew(SQLModel):
        crew: list[Person] = Field(default=[])

    @dataclass
    class Berth:
        boat: BoatWithCrew

    boat = Boat(id=1, crew=[Rower(born=BORN)])
    annotation, result = {
        "list": (RootModel[list[BoatWithCrew]], [boat]),
        "dict": (RootModel[dict[str, BoatWithCrew]], {"a": boat}),
        "defaultdict": (RootModel[dict[str, list[BoatWithCrew]]], defaultdict(list, a=[boat])),
        "dataclass": (RootModel[list[Berth]], [{"boat": boat}]),
    }[shape]
    with pytest.raises(UsageError, match=r"crew.*BoatWithCrew\.model_validate"):
        Results(annotation, "fleet").copy(result)


def test_looking_for_related_rows_takes_no_annotation_apart_for_each_item(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Crew(SQLModel):
        people: list[Person]

    results, spy = Results(Crew, "crew"), Mock(wraps=tree_of)
    monkeypatch.setattr(conversions, "tree_of", spy)
    assert len(results.copy({"people": [{"born": BORN} for _ in range(100)]}).people) == 100
    assert spy.call_count < 10


def test_related_rows_that_a_table_dumps_itself_are_not_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    class BoatWithCrew(SQLModel):
        crew: list[Person] = Field(default=[])

    def model_dump(boat: Boat, **options: Any) -> dict[str, Any]:
        return {"crew": [each.model_dump(**options) for each in boat.crew]}

    monkeypatch.setattr(Boat, "model_dump", model_dump)
    assert Results(BoatWithCrew, "boat").copy(Boat(id=1, crew=[Rower(born=BORN)])).crew == [Person(born=BORN)]


def test_the_result_of_a_direct_call_does_not_expire_with_a_global_session() -> None:
    class Yard(Club, version=2):
        @oarlock.command
        def build(self) -> list[Boat]:
            session.add(Boat())
            session.commit()
            return list(session.exec(select(Boat)))

    with Session(engine(yard := Yard())) as session:
        assert [each.model_dump() for each in yard.build()] == [{"id": 1}]


def test_an_expired_result_undoes_its_command(club: Leader) -> None:
    with pytest.raises(UsageError, match=r"session\.refresh.*was undone"):
        club.submit(Club.join, Rower(born=BORN), Boat(), False)
    assert club.rows() == {}


def test_an_argument_loses_no_relationship_in_silence(club: Leader) -> None:
    with pytest.raises(UsageError, match="crew, the relationship would be lost"):
        club.submit(Club.join, Rower(born=BORN), Boat(crew=[Rower(born=BORN)]))


def test_an_unvalidated_date_from_a_web_request_arrives_as_a_date(club: Leader) -> None:
    assert club.submit(Club.join, Rower(born="2000-01-02"), Boat()).born == BORN
    with pytest.raises(UsageError, match="valid date"):
        club.submit(Club.join, Rower(born="soon"), Boat())


@pytest.mark.parametrize("model", [Person, Rower])
def test_a_storm_can_draw_models(model: Any) -> None:
    assert type(values_of(model)(random.Random(1)).born) is date


def test_a_row_gets_its_types_in_a_subclass_that_a_validator_chooses() -> None:
    class Event(BaseModel):
        @model_validator(mode="wrap")
        @classmethod
        def choose(cls, data: Any, handler: Any) -> Any:
            return Joined.model_validate_json(json.dumps(data)) if cls is Event else handler(data)

    class Joined(Event):
        rower: Rower

    assert from_fields(Event, {"rower": {"born": BORN.isoformat()}}).rower.born == BORN
