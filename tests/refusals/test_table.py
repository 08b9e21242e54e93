"""Every limit in the manual has a test that its refusal leaves nothing behind, or a reason to have none."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path

from tests.refusals import test_library, test_server

LIMITS = Path(__file__).parents[2] / "docs" / "reference" / "limits.md"

NO_REFUSALS = {
    "buffered log output": "lines are dropped",
    "records and duration of a `--discovery-srv` lookup": "the member does not start",
    "entries that a leader keeps in memory for slow followers": "the follower gets a snapshot",
    "entries that a follower buffers until its snapshot is installed": "the leader sends them again",
    "cluster events kept per member": "the oldest event is dropped",
    "shortest lease": "a shorter lease is extended",
    "election timeout": "the member does not start",
    "in-flight requests per process to a `shared` member": "further requests wait",
}


def rows() -> list[str]:
    """Return the first cell of each row in the tables, without their heads."""
    lines = LIMITS.read_text().splitlines()
    return [
        line.split("|")[1].strip()
        for line, following in pairwise([*lines, ""])
        if line.startswith("| ") and not following.startswith("|---")
    ]


def test_every_limit_is_provoked_or_is_no_refusal() -> None:
    covered = [*test_server.TABLE.rows, *test_library.TABLE.rows, *NO_REFUSALS]
    assert sorted(covered) == sorted(rows())
