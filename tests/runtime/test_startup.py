"""When the running members of a cluster have finished starting."""

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from oarlock.runtime.startup import Startup, Step, unfinished
from oarlock.runtime.status import (
    BuildStatus,
    ConnectionStatus,
    MachineStatus,
    MemberStatus,
    PeerReport,
    Status,
    status_without_core,
)
from tests.test_docs import ROOT


def member(own: int, *steps: Step, connected: str = "123", index: int = 5) -> Status:
    """Return the status of one of the voters 1, 2 and 3, which has applied the configuration at `index`."""
    bare = status_without_core(own, 1, f"m{own}", 1.0)
    members = tuple(msgspec.convert({"id": each, "name": f"m{each}"}, MemberStatus) for each in "123")
    return replace(
        bare,
        starting=steps,
        last_index=index,
        stored_index=index,
        applied_index=index,
        configuration=replace(bare.configuration, index=index, voters=("1", "2", "3"), members=members),
        peers=tuple(PeerReport(id=each, connection=ConnectionStatus(connected=True)) for each in connected),
    )


def standing_by(status: Status, commit_index: int) -> Status:
    """Return the status of a member that has applied nothing after index 3, because of its build."""
    build = BuildStatus(own="new", in_force="old", members={}, stands_by=True)
    machine = MachineStatus(version=1, code_version=1, members={}, build=build)
    return replace(status, machine=machine, applied_index=3, commit_index=commit_index)


@pytest.mark.parametrize(
    ("statuses", "work"),
    [
        ([member(1), member(2), member(3)], []),
        ([member(1), member(2, Step.PUBLISH, Step.HISTORY_ID), member(3)], ["m2: publish, history_id"]),
        ([member(1, index=4), member(2), member(3)], ["m1: apply the configuration at index 5"]),
        ([member(1, connected="2"), member(2), member(3)], ["m1: connect to 3"]),
        ([member(1), member(2, Step.PUBLISH, Step.HISTORY_ID)], ["m2: publish"]),
        ([member(1, Step.CATCH_UP)], []),
        ([member(1, Step.OPEN, index=1), member(2, Step.OPEN, index=1)], []),
        ([status_without_core(0, 0, "new", 1.0)], ["new: open"]),
    ],
    ids=["done", "steps", "lag", "link", "one is down", "no quorum", "no bootstrap", "no ID"],
)
def test_only_work_that_the_running_members_can_do_is_awaited(
    statuses: list[Status], work: list[str]
) -> None:
    assert unfinished(statuses) == work


def test_a_member_that_stands_by_only_has_to_know_that_the_configuration_is_committed() -> None:
    others = [member(2), member(3)]
    assert unfinished([standing_by(member(1), 5), *others]) == []
    assert unfinished([standing_by(member(1), 4), *others]) == ["m1: apply the configuration at index 5"]


def test_the_manual_explains_each_step() -> None:
    manual = Path(ROOT, "docs/internals/life-cycle.md").read_text()
    assert [step for step in Step if f"| `{step}` |" not in manual] == []


def test_a_step_needs_all_its_conditions_and_only_some_of_them_affect_health() -> None:
    startup, problems = Startup(), ["it has no vote"]
    startup.require(Step.MOVE, lambda: False)
    startup.require_for_health(Step.PROMOTION, lambda: "".join(problems))
    startup.require(Step.PROMOTION, lambda: True)
    assert (startup.unfinished(), startup.health_problem()) == (("move", "promotion"), "it has no vote")
    problems.clear()
    assert (startup.unfinished(), startup.health_problem()) == (("move",), "")
