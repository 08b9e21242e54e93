"""The generated parts of the pages about the core, made from the code and from what a small cluster does.

Generated parts are between ``<!-- drawn: name -->`` and ``<!-- end -->``. `test_raft_document.py` compares
them with the results of this module, and writes them again with ``--rewrite``.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import get_args

from oarlock.raft.membership import after_joint, planned
from oarlock.raft.messages import Message
from oarlock.raft.progress import TRANSITIONS as PROGRESS
from oarlock.raft.progress import ProgressState
from oarlock.raft.roles import TRANSITIONS as ROLES
from oarlock.raft.roles import Role
from oarlock.raft.types import Change, Configuration
from tests.raft import dissertation
from tests.raft.script import parse_change, short_configuration
from tests.raft.stage import Stage

BLOCK = re.compile(r"<!-- drawn: (\S+) -->\n(.*?)<!-- end -->\n", re.DOTALL)


def drawn(text: str) -> str:
    """Return the document with up-to-date generated parts."""
    return BLOCK.sub(lambda match: f"<!-- drawn: {match[1]} -->\n{DRAWINGS[match[1]]()}<!-- end -->\n", text)


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [" | ".join(head), "|".join(["---"] * len(head)), *(" | ".join(row) for row in rows)]
    return "".join(f"| {line} |\n" if "---" not in line else f"|{line}|\n" for line in lines)


def mermaid(kind: str, lines: Iterable[str]) -> str:
    return "".join(["```mermaid\n", f"{kind}\n", *(f"    {line}\n" for line in lines), "```\n"])


# ---- State diagrams, from the tables in the code

ROLE_REASONS = {
    (Role.FOLLOWER, Role.FOLLOWER): "a later term, or another leader",
    (Role.FOLLOWER, Role.PRE_CANDIDATE): "election timeout",
    (Role.FOLLOWER, Role.CANDIDATE): "leadership transfer",
    (Role.PRE_CANDIDATE, Role.FOLLOWER): "a leader, a later term, or a quorum rejects",
    (Role.PRE_CANDIDATE, Role.PRE_CANDIDATE): "timeout, retries",
    (Role.PRE_CANDIDATE, Role.CANDIDATE): "a quorum would vote for this member",
    (Role.CANDIDATE, Role.FOLLOWER): "a leader, a later term, or a quorum rejects",
    (Role.CANDIDATE, Role.PRE_CANDIDATE): "timeout",
    (Role.CANDIDATE, Role.LEADER): "a quorum voted, and its own vote is durable",
    (Role.LEADER, Role.FOLLOWER): "a later term, no quorum, or no longer a voter",
}
PROGRESS_REASONS = {
    (ProgressState.PROBE, ProgressState.PROBE): "rejected, backs off",
    (ProgressState.PROBE, ProgressState.REPLICATE): "acknowledged, starts pipelining",
    (ProgressState.PROBE, ProgressState.SNAPSHOT): "needs compacted entries",
    (ProgressState.REPLICATE, ProgressState.PROBE): "rejected, a message was lost",
    (ProgressState.REPLICATE, ProgressState.SNAPSHOT): "needs compacted entries",
    (ProgressState.SNAPSHOT, ProgressState.REPLICATE): "its log reaches the leader's",
}


def _diagram(start: str, edges: Iterable[tuple[str, str, str]]) -> str:
    names = (f"{one.replace('-', '_')} --> {other.replace('-', '_')}: {why}" for one, other, why in edges)
    return mermaid("stateDiagram-v2", [f"[*] --> {start}", *names])


def role_diagram() -> str:
    edges = ((one, other) for one, others in ROLES.items() for other in others)
    return _diagram("follower", ((one.value, other.value, ROLE_REASONS[one, other]) for one, other in edges))


def progress_diagram() -> str:
    edges = ((one, other) for one, others in PROGRESS.items() for other in others)
    return _diagram("probe", ((one.value, other.value, PROGRESS_REASONS[one, other]) for one, other in edges))


# ---- Membership: the configurations that follow from some changes

BEFORE = Configuration(voters=(1, 2, 3), learners=(4, 5, 6))
CHANGES = (
    "add=7",
    "add=7 learners",
    "promote=4",
    "promote=4,5",
    "demote=3",
    "demote=3 promote=4",
    "remove=3",
    "remove=2,3",
    "promote=4,5,6 remove=1,2,3",
)


def change_table() -> str:
    def row(words: str) -> tuple[str, str, str]:
        change: Change = parse_change(words.split())
        first = planned(BEFORE, change, lambda learner: True)
        then = short_configuration(after_joint(first)) if first.joint else ""
        if first.joining:
            caught_up = planned(first, Change(promote=first.joining), lambda learner: True)
            then = f"once it has caught up: {short_configuration(caught_up)}"
        return f"`{words}`", short_configuration(first), then

    before = f"The configuration before each: {short_configuration(BEFORE)}.\n\n"
    return before + table(("change", "is appended at once", "follows automatically"), map(row, CHANGES))


# ---- Sequences of messages in a small cluster

ELECTION = ("timeout 1", *("deliver 1 2", "deliver 2 1") * 3)
READ = ("elect 1", "*", "read 2 7", "deliver")


def sequence(orders: Sequence[str], members: Sequence[int]) -> str:
    """Return the messages between `members` during these commands, beginning after the command ``*``."""
    stage = Stage(3)
    events: list[str] = []
    for order in orders:
        if order == "*":
            events = []
        else:
            events += stage.perform(order)
    lines = [f"participant {member}" for member in members]
    for line in events:
        if (message := re.match(r" +(\d)→(\d) (.*?)( \(lost\))?$", line)) and not message[4]:
            if {int(message[1]), int(message[2])} <= {*members}:
                lines.append(f"{message[1]}->>{message[2]}: {_brief(message[3])}")
        elif (happened := re.match(r"(\d) (?!appends|applies)(.*)$", line)) and int(happened[1]) in members:
            lines.append(f"Note over {happened[1]}: {happened[2]}")
    return mermaid("sequenceDiagram", lines)


def _brief(message: str) -> str:
    return re.sub(r" term \d+|, commit \d+|, log ends [\d:]+|, round \d+(?=,|$)", "", message)


# ---- The catalogue of messages


def catalogue() -> str:
    """List the messages, each with the first line of its docstring."""
    rows = [
        (str(kind.__struct_config__.tag), f"`{kind.__name__}`", kind.__doc__.partition("\n")[0])
        for kind in get_args(Message)
    ]
    return table(("tag", "message", "meaning"), rows)


# ---- The dissertation


def departures(*, is_done: bool) -> str:
    """Return a table of the rules that Oarlock follows in another way, or of those that it leaves out."""
    rules = [rule for rule in dissertation.RULES if rule.not_done and bool(rule.tests) == is_done]
    rows = [(rule.section, rule.text, rule.not_done) for rule in rules]
    return table(("section", "rule", "in Oarlock" if is_done else "why not"), rows)


DRAWINGS: dict[str, Callable[[], str]] = {
    "role-diagram": role_diagram,
    "progress-diagram": progress_diagram,
    "change-table": change_table,
    "election": lambda: sequence(ELECTION, (1, 2)),
    "read": lambda: sequence(READ, (1, 2, 3)),
    "catalogue": catalogue,
    "differs": lambda: departures(is_done=True),
    "left-out": lambda: departures(is_done=False),
}
