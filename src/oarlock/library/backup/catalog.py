"""Decides from the names of backups which is the newest, and which may be deleted. No clock has a say.

Each backup has a number, one above the highest that its writer has found. A history *succeeds* another if
both descend from the same bootstrap, and its first backup came after the other's last. Histories without a
successor are *rivals*, such as production and a copy of it. Only an operator can choose between them.

A cluster only gets its history ID once all its members have met. Until then, a *provisional ID* names its
backups: the incarnation of one of its initial members. Its later backups succeed those, as after a restore.
"""

import re
from collections.abc import Collection, Iterable
from itertools import chain, pairwise
from typing import NamedTuple

_NAME = re.compile(
    r"(\d{6,20})-(\d{8}T\d{6}Z)-([0-9a-f]{1,16})-i(\d{1,20})-s(\d{1,20})-f([0-9a-f]{8})\.backup", re.ASCII
)
_RIVALS_SHOWN = 4
_FAMILY_BITS = 0xFFFFFFFF


class Listed(NamedTuple):
    """What the name of a backup says."""

    number: int
    log_index: int
    date: str
    history: int
    since: int
    """The number of its history's first backup, which may have been pruned."""
    family: int
    """The lower half of the ID that the cluster got at its bootstrap. Restores and recoveries pass it on."""

    @property
    def name(self) -> str:
        origin = f"s{self.since}-f{self.family:08x}"
        return f"{self.number:06}-{self.date}-{self.history:x}-i{self.log_index}-{origin}.backup"


def _parse(name: str) -> Listed | None:
    if (found := _NAME.fullmatch(name)) is None:
        return None
    number, date, history, index, since, family = found.groups()
    listed = Listed(int(number), int(index), date, int(history, 16), int(since), int(family, 16))
    return listed if listed.name == name else None


class Catalog:
    """The backups among the files of one listing."""

    def __init__(self, names: Iterable[str]) -> None:
        self.names = tuple(names)
        self._histories: dict[int, list[Listed]] = {}
        for each in sorted(filter(None, map(_parse, self.names))):
            self._histories.setdefault(each.history, []).append(each)
        self._lasts = sorted(each[-1] for each in self._histories.values())

    def newest(self) -> Listed | None:
        """Return the last backup of all. It is the one to restore, unless there is a `conflict`."""
        return max(self._lasts, default=None)

    def newest_of(self, *histories: int) -> Listed | None:
        return max((each for each in self._lasts if each.history in histories), default=None)

    def all_of(self, *histories: int) -> list[Listed]:
        """Return the backups of some histories, or else of all, the oldest first."""
        return sorted(
            each for key in {*histories} or self._histories for each in self._histories.get(key, ())
        )

    def ends(self) -> list[Listed]:
        """Return the first and the last backup of each history, the newest first."""
        return sorted({*self._lasts, *(each[0] for each in self._histories.values())}, reverse=True)

    def before(self, backup: Listed, provisional: Collection[int] = ()) -> list[Listed]:
        """Return the earlier backups of the same history, also under provisional IDs, the newest first."""
        return [each for each in reversed(self.all_of(backup.history, *provisional)) if each < backup]

    def next_of(self, history: int, bootstrapped: int, log_index: int, date: str) -> Listed:
        """Name a new backup, given its cluster's present history ID and the one from its bootstrap."""
        number, last = max((each.number for each in self._lasts), default=0) + 1, self.newest_of(history)
        return Listed(
            number, log_index, date, history, last.since if last else number, bootstrapped & _FAMILY_BITS
        )

    def may_have_pruned(self, name: str) -> bool:
        """Whether pruning, which begins with the oldest, explains that a backup is missing."""
        if (missing := _parse(name)) is None:
            return True  # Only a later release knows.
        present = self._histories.get(missing.history)
        return bool(present and present[0].number > missing.number)

    def has_successor(self, last: Listed) -> bool:
        # If the family is from a provisional ID, a restored cluster only knows the history ID that followed.
        families = last.family, last.history & _FAMILY_BITS
        listed = chain.from_iterable(self._histories.values())
        return any(each.family in families and each.since > last.number for each in listed)

    def overtaken(self, history: int) -> Listed | None:
        """Return a backup that was followed by one of an earlier state, which a single log cannot explain.

        The cluster has then gone back to older disks, or runs beside a copy of its disks.
        """
        pairs = pairwise(self._histories.get(history, ()))
        return max((first for first, second in pairs if first.log_index > second.log_index), default=None)

    def conflict(self) -> str:
        """Return why no backup is clearly the newest, or ""."""
        rivals = [each for each in self._lasts if not self.has_successor(each)]
        if len(rivals) > 1:
            names = ", ".join(each.name for each in rivals[-_RIVALS_SHOWN:])
            return f"has backups of {len(rivals)} clusters, whose newest are {names}"
        if rivals and (ahead := self.overtaken(rivals[0].history)):
            return f"has backups of two copies of one cluster, such as {ahead.name} and {rivals[0].name}"
        return ""

    def obsolete(self, new: Listed, keep: int, provisional: Collection[int] = ()) -> list[Listed]:
        """Return the backups that may be deleted, now that `new` is verified."""
        if self.overtaken(new.history):
            return []
        older = [each for each in reversed(self.before(new, provisional)) if each.number < new.number]
        # Two members may have written at once, and a state may have been saved twice. Either counts once.
        indexes = {each.number: each.log_index for each in (*older, new)}
        oldest_kept = sorted(set(indexes.values()))[-keep:][0]
        return [each for each in older if each.log_index < oldest_kept]
