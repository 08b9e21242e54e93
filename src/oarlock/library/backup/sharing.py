"""`Sharing`: notices that another member's backups do not arrive in this member's location.

Equal settings prove nothing, because a path may lead to a directory of each host's own. So the members tell
each other the newest backup that they have found, and look for it.
"""

from dataclasses import dataclass

from oarlock.library.backup.catalog import Catalog
from oarlock.raft import NodeId

MISSES_MIN = 3
"""A report may be older than a deletion. The third one in a row stems from a listing after the first miss."""


@dataclass
class _Misses:
    count: int
    name: str
    at: float


class Sharing:
    """Compares the other members' reports with this member's listings.

    Args:
        memory_seconds: How long a miss counts. A member that has stopped, or has no backups now, is silent.
    """

    def __init__(self, memory_seconds: float) -> None:
        self._memory_seconds = memory_seconds
        self._reports: dict[NodeId, str] = {}
        self._misses: dict[NodeId, _Misses] = {}

    def hear(self, member: NodeId, newest: str) -> None:
        self._reports[member] = newest

    def has_news(self, catalog: Catalog) -> bool:
        """Whether a listing could raise a suspicion, or end one."""
        return any(
            self._is_apart(member) == (name in catalog.names) for member, name in self._reports.items()
        )

    def take_reports(self) -> dict[NodeId, str]:
        """Return the reports that a listing has to confirm if it begins now."""
        reports, self._reports = self._reports, {}
        return reports

    def compare(self, reports: dict[NodeId, str], catalog: Catalog, now: float) -> None:
        self._misses = {key: it for key, it in self._misses.items() if now < it.at + self._memory_seconds}
        for member, name in reports.items():
            if name in catalog.names:
                self._misses.pop(member, None)
            elif not catalog.may_have_pruned(name):
                count = self._misses[member].count if member in self._misses else 0
                self._misses[member] = _Misses(count + 1, name, now)

    def apart(self) -> dict[NodeId, str]:
        """Return the members that have another location, each with a backup that only that one has."""
        return {member: each.name for member, each in self._misses.items() if self._is_apart(member)}

    def _is_apart(self, member: NodeId) -> bool:
        return member in self._misses and self._misses[member].count >= MISSES_MIN
