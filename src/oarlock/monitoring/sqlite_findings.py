"""The finding of `oarlock doctor` about members with different versions of SQLite."""

from collections.abc import Iterator

from oarlock.monitoring.cluster_view import ClusterView
from oarlock.monitoring.findings import Finding, warning

MIXED_SQLITE = "the members run different versions of SQLite"
"""How the item of `MachineStatus.warnings` begins that names the versions."""
REFUSED_WRITES = "Commands that write with functions such as round() and sum() are refused meanwhile"
COMPLETE_THE_CHANGE = "give all members the same version"


def sqlite_findings(view: ClusterView) -> Iterator[Finding]:
    """Report mixed versions once, although each member does."""
    texts = {
        text
        for status in view.participating
        if status.machine is not None
        for text in status.machine.warnings
        if text.startswith(MIXED_SQLITE)
    }
    for text in sorted(texts):
        yield warning(f"{text}. {REFUSED_WRITES}", COMPLETE_THE_CHANGE)
