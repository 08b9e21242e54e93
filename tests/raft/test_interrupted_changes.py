"""The leader crashes during a membership change: each kind of change, in each phase.

A change is one configuration entry, or two in joint consensus (dissertation 4.1, 4.3). The leader can crash
before, between and after its steps. The commands of each case are generated here, and
`scenarios/interrupted/` has a transcript of what happens. After an intended change of behaviour, run ``pytest
tests/raft/test_interrupted_changes.py --rewrite`` and review the difference.

Whatever the transcripts say, the following must hold. If no other member has the entry, it is lost with its
leader, and the old configuration stays in effect. Otherwise the next leader finishes the change, through the
joint phase to the new configuration. The old leader returns and follows. Then the cluster works again.
"""

from pathlib import Path
from typing import NamedTuple

import pytest

from oarlock.raft.roles import Role
from tests.raft.stage import Stage

FOLDER = Path(__file__).parent / "scenarios" / "interrupted"


class Kind(NamedTuple):
    """A membership change in a cluster that member 1 leads."""

    about: str
    before: tuple[str, ...]
    """Commands that prepare the change."""
    change: str
    voters: tuple[int, ...]
    """The voters after the change."""
    joint: bool


KINDS = {
    "add_two": Kind(
        "two learners become voters at once",
        ("cluster 3", "elect 1", "join 4", "join 5", "change 1 add=4,5 learners", "later 1"),
        "change 1 promote=4,5",
        (1, 2, 3, 4, 5),
        joint=True,
    ),
    "replace_three": Kind(
        "three new members replace all three, including the leader",
        (
            "cluster 3",
            "elect 1",
            *("join 4", "join 5", "join 6", "change 1 add=4,5,6 learners"),
            "later 1",
        ),
        "change 1 promote=4,5,6 remove=1,2,3",
        (4, 5, 6),
        joint=True,
    ),
    "remove_leader": Kind(
        "the leader removes itself",
        ("cluster 4", "elect 1"),
        "change 1 remove=1",
        (2, 3, 4),
        joint=False,
    ),
    "replace_leader": Kind(
        "a learner replaces the leader",
        ("cluster 3", "elect 1", "join 4", "change 1 add=4 learners", "later 1"),
        "change 1 promote=4 remove=1",
        (2, 3, 4),
        joint=True,
    ),
    "demote_voter": Kind(
        "a voter becomes a learner",
        ("cluster 4", "elect 1"),
        "change 1 demote=3",
        (1, 2, 4),
        joint=False,
    ),
    "demote_two": Kind(
        "two voters become learners",
        ("cluster 5", "elect 1"),
        "change 1 demote=4,5",
        (1, 2, 3),
        joint=True,
    ),
}


class Phase(NamedTuple):
    """How far a change has come when its leader crashes."""

    about: str
    orders: tuple[str, ...]
    """Commands between the change and the crash. The last one drops the messages that have not arrived."""
    only_joint: bool = False
    survives: bool = True


DELIVER = ("deliver 1 0", "deliver 0 1")
PHASES = {
    "1_not_replicated": Phase("only the leader has the entry", (), survives=False),
    "2_replicated": Phase("the others have the entry, and the leader does not know", ("deliver 1 0",)),
    "3_joint_committed": Phase(
        "the joint configuration is committed; C_new was never written",
        ("slow 1", "deliver 1 0", "deliver 0 1"),
        only_joint=True,
    ),
    "4_new_not_replicated": Phase(
        "only the leader has C_new",
        ("deliver 1 0", "deliver 0 1"),
        only_joint=True,
    ),
    "5_new_replicated": Phase(
        "the others have C_new, and the leader does not know",
        ("deliver 1 0", "deliver 0 1", "deliver 1 0"),
        only_joint=True,
    ),
    "6_committed": Phase("the change is committed, and the followers do not know", ()),
}


def orders(kind: Kind, phase: str) -> list[str]:
    """Return the script of one case, with comments."""
    between = PHASES[phase].orders
    if phase == "6_committed":
        between = DELIVER * (2 if kind.joint else 1)
    return [
        f"# The change: {kind.about}. The crash: {PHASES[phase].about}.",
        "",
        *(f"> {order}" for order in (*kind.before, kind.change, *between)),
        "",
        "# The leader crashes, and loses the messages that have not arrived.",
        *("> drop", "> crash 1", "> later 6", "> members"),
        "",
        "# It returns, and the cluster works.",
        *("> restart 1", "> later 3", "> leader_proposes a", "> later 1", "> members", "> logs"),
    ]


def perform(script: list[str]) -> tuple[str, Stage]:
    stage = Stage()
    result: list[str] = []
    for line in script:
        result.append(line)
        if line.startswith("> cluster "):
            stage = Stage(int(line.split()[2]))
        elif line.startswith("> "):
            result += [f"  {happened}" for happened in stage.perform(line[2:])]
    return "\n".join(result) + "\n", stage


CASES = [
    (kind, phase) for kind in KINDS for phase in PHASES if KINDS[kind].joint or not PHASES[phase].only_joint
]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "phase"), CASES, ids=[f"{name}-{phase}" for name, phase in CASES])
def test_the_next_leader_finishes_the_change_or_never_heard_of_it(
    name: str, phase: str, rewrite: bool
) -> None:
    kind = KINDS[name]
    happened, stage = perform(orders(kind, phase))
    path = FOLDER / f"{name}-{phase}.txt"
    if rewrite:
        FOLDER.mkdir(exist_ok=True)
        path.write_text(happened)
    before = Stage(int(kind.before[0].split()[1]))[1].configuration.voters
    voters = kind.voters if PHASES[phase].survives else before
    leader = stage[stage.leader()]
    assert leader.id in voters
    assert leader.committed_configuration == leader.configuration
    assert (leader.configuration.voters, leader.configuration.joint) == (voters, False)
    for node_id in leader.configuration.ids:
        member = stage[node_id]
        assert member.configuration == leader.configuration
        assert member.committed_configuration == leader.configuration
        assert stage.actors[node_id].applied[-1].data == b"a"
        assert member.role is (Role.LEADER if member is leader else Role.FOLLOWER)
    assert happened == path.read_text()


def test_every_case_has_a_transcript_and_every_transcript_a_case() -> None:
    assert sorted(path.stem for path in FOLDER.glob("*.txt")) == sorted(f"{k}-{p}" for k, p in CASES)


@pytest.mark.parametrize("name", KINDS)
def test_a_change_succeeds_without_a_crash(name: str) -> None:
    kind = KINDS[name]
    _, stage = perform([f"> {order}" for order in (*kind.before, kind.change, "later 3")])
    assert stage[stage.leader()].committed_configuration.voters == kind.voters
