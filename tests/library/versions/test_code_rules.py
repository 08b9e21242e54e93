"""The verdicts about members that run different code."""

import enum

import pytest

from oarlock.errors import IncompatibleCode, OarlockError
from oarlock.library.versions import code_rules as rules
from oarlock.library.versions.code_rules import MemberCode, Obstacle, ReplayDiffers
from oarlock.machine import StateMachine, command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.ports import UnreadableSnapshot
from oarlock.machine.versions import NewerVersion
from oarlock.raft import Configuration

THREE = Configuration(voters=(1, 2, 3))


class Till(StateMachine):
    total: int = 0

    @command
    def pay(self, amount: int) -> None:
        self.total += amount

    @command
    def empty(self) -> None:
        self.total = 0


class NewTill(Till):
    tips: int = 0

    @command
    def pay(self, amount: int, tip: int = 0) -> None:
        self.total += amount

    @command
    def tip(self, amount: int) -> None:
        self.tips += amount


OLD = MemberCode(MachineAdapter(Till()).schema, 1)
NEW = MemberCode(MachineAdapter(NewTill()).schema, 2)


def test_added_and_changed_commands_differ() -> None:
    assert rules.differing_commands(NEW.schema, {1: NEW.schema, 2: OLD.schema}) == {"pay", "tip"}
    assert rules.differing_commands(NEW.schema, {1: NEW.schema, 2: NEW.schema}) == set()


def test_a_command_is_probed_if_either_side_validates_it() -> None:
    edited = {2: ClassSchema(validated=["tip"]), 3: ClassSchema()}
    assert rules.commands_to_probe(ClassSchema(validated=["pay"]), edited) == {"pay": [2, 3], "tip": [2]}


def test_a_member_with_a_renumbered_enum_is_recognized() -> None:
    def schema_with(names: str) -> ClassSchema:
        annotations = {"phase": (phase := enum.Enum("Phase", names))}
        order = type("Order", (Till,), {"__annotations__": annotations, "phase": phase["NEW"]})
        return MachineAdapter(order()).schema

    own = schema_with("NEW DONE")
    schemas = {1: own, 2: schema_with("NEW DONE LOST"), 3: schema_with("NEW PAID DONE")}
    assert rules.renumbered_members(own, schemas) == {3}


def test_a_field_is_provisional_while_a_quorum_lacks_it() -> None:
    def provisional(*others: MemberCode) -> list[str]:
        schemas = {member: each.schema for member, each in enumerate((NEW, *others), 1)}
        return rules.provisional_names(THREE, NEW.schema, schemas)

    assert provisional(OLD, OLD) == ["tips"]
    assert provisional(OLD, NEW) == provisional(OLD) == []


@pytest.mark.parametrize(
    ("halted", "with_snapshots", "without"),
    [
        (None, None, None),
        (OarlockError("the state differs from the majority's"), None, None),
        (NewerVersion("version 2"), None, None),
        (IncompatibleCode("no such command"), Obstacle.ENTRY, None),
        (ReplayDiffers("another result"), Obstacle.REPLAY, None),
        (UnreadableSnapshot("an unknown field"), Obstacle.SNAPSHOT, Obstacle.SNAPSHOT),
    ],
)
def test_only_some_halts_can_be_skipped(
    halted: Exception | None, with_snapshots: Obstacle | None, without: Obstacle | None
) -> None:
    assert rules.obstacle_of(halted, can_snapshot=True) is with_snapshots
    assert rules.obstacle_of(halted, can_snapshot=False) is without


@pytest.mark.parametrize(
    ("obstacle", "own", "running", "sources"),
    [
        pytest.param(Obstacle.REPLAY, NEW, {2: NEW, 3: OLD}, [3, 2], id="the previous code comes first"),
        pytest.param(Obstacle.REPLAY, NEW, {3: OLD}, [3], id="a replay needs no quorum"),
        pytest.param(Obstacle.REPLAY, OLD, {2: NEW, 3: NEW}, [], id="unknown fields would be lost"),
        pytest.param(Obstacle.ENTRY, NEW, {3: OLD}, [], id="other code needs a quorum"),
        pytest.param(Obstacle.ENTRY, NEW, {2: OLD, 3: OLD}, [2, 3], id="other code has a quorum"),
        pytest.param(Obstacle.ENTRY, NEW, {2: NEW}, [2], id="the same code needs no quorum"),
        pytest.param(Obstacle.SNAPSHOT, OLD, {2: OLD, 3: OLD}, [2, 3], id="a quorum overrules a snapshot"),
        pytest.param(Obstacle.SNAPSHOT, OLD, {2: OLD, 3: NEW}, [], id="a minority does not"),
    ],
)
def test_whose_state_a_halted_member_takes(
    obstacle: Obstacle, own: MemberCode, running: dict[int, MemberCode], sources: list[int]
) -> None:
    assert rules.state_sources(THREE, obstacle, own, running) == sources
