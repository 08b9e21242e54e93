"""Every limit in the manual has a test that its refusal leaves nothing behind, or a reason to have none."""

from pathlib import Path

from tests.refusals import test_library, test_server

LIMITS = Path(__file__).parents[2] / "docs" / "reference" / "limits.md"

NO_REFUSALS = {
    "a configuration, token or secret file": "the file is not used",
    "a file with certificates, keys or revocation lists": "the file is not used",
    "buffered log output": "lines are dropped",
    "records and duration of a `--discovery-srv` lookup": "the member does not start",
    "entries that a leader keeps in memory for slow followers": "the follower gets a snapshot",
    "entries that a follower buffers until its snapshot is installed": "the leader sends them again",
    "cluster events kept per member": "the oldest event is dropped",
    "[archive](snapshots.md#the-archive)": "the oldest files are deleted",
    "shortest lease": "a shorter lease is extended",
    "election timeout": "the member does not start",
    "in-flight requests per process to a `shared` member": "further requests wait",
    "[readers](sqlite.md#readers) of a shared member on SQLite": "further queries wait, or run in the member",
    "time for which a command on SQLite [keeps others waiting](sqlite.md#slow-commands)": "the command fails",
}


def rows() -> list[str]:
    """Return the first cell of each row in the tables, without their heads.

    A table with the column "beyond it" only spells out one row of another table, so it is left out.
    """
    tables = [part.splitlines() for part in LIMITS.read_text().split("\n\n") if part.startswith("| ")]
    return [row.split("|")[1].strip() for head, _, *body in tables if "beyond it" not in head for row in body]


def test_every_limit_is_provoked_or_is_no_refusal() -> None:
    covered = [*test_server.TABLE.rows, *test_library.TABLE.rows, *NO_REFUSALS]
    assert sorted(covered) == sorted(rows())
