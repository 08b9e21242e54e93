"""Checks and counts the membership changes that a fleet makes by itself."""

from collections import Counter
from collections.abc import Iterable
from itertools import pairwise

from oarlock.raft import Configuration, Entry, EntryKind
from oarlock.raft.membership import decode_configuration


def loses_needed_voter(before: Configuration, after: Configuration, expected: int) -> bool:
    """Return whether a change leaves too few voters, although it is no removal."""
    return len(after.voters) < min(len(before.voters), expected) and after.removed == before.removed


def count_changes(committed: Iterable[Entry]) -> Counter[str]:
    """Count the moves, the evictions and the passed votes in a log."""
    configurations = [decode_configuration(it.data) for it in committed if it.kind is EntryKind.CONFIGURATION]
    counts: Counter[str] = Counter()
    for before, after in pairwise(configurations):
        counts["passed votes"] += len(after.demoted)
        for old in before.members:
            if (new := after.member(old.id)) is None:
                counts["evictions"] += old.id not in after.removed
            else:
                counts["moves"] += new.peer_urls not in ((), old.peer_urls)
    return counts
