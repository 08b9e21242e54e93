"""Recognizes an upgrade that was added or edited after the cluster had reached its version.

A snapshot lists a checksum of each upgrade that has run. That checksum comes from the compiled function, so
another Python may compute another one. Therefore, the list also has *marks*, each of which says that the
checksums of one version are valid on one Python. Marks are negative. Oarlock 0.7 writes none, and passes on
those that it reads.
"""

import inspect
import sys
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple
from zlib import crc32

from oarlock.sqlite.schema import find_tokens

Upgrade = tuple[int, Callable[..., Any]]


class Review(NamedTuple):
    """How the upgrades of a class compare with those that have run."""

    recorded: list[int]
    """The list for later snapshots, with marks for the versions whose checksums this Python has confirmed."""
    changed: list[Upgrade]
    uncertain: list[Upgrade]
    """These have another checksum, which may only be due to another Python."""


def record_of(version: int, method: Callable[..., Any]) -> list[int]:
    """Return what to add to the list for an upgrade that has just run."""
    return [_checksum(version, method), _mark(version)]


def review(recorded: list[int], upgrades: Sequence[Upgrade]) -> Review:
    """Compare a snapshot's list with the upgrades that the class has up to the snapshot's version."""
    checksums = {each: _checksum(*each) for each in upgrades}
    unknown = [each for each in upgrades if checksums[each] not in recorded]
    confirmed = {version for version, _ in upgrades} - {version for version, _ in unknown}
    found = Review(recorded + sorted({*map(_mark, confirmed)}.difference(recorded)), [], [])
    # If every upgrade that has run is recognized, any other one is new, whichever Python has run them.
    is_new = all(each in checksums.values() for each in recorded if each >= 0)
    for version, method in unknown:
        is_certain = is_new or _mark(version) in recorded
        (found.changed if is_certain else found.uncertain).append((version, method))
    return found


def _checksum(version: int, method: Callable[..., Any]) -> int:
    """Identify an upgrade by the strings among its constants. Snapshots store this, so it must not change."""
    function = inspect.unwrap(method)
    constants = function.__code__.co_consts
    values = [value for each in constants for value in (each if type(each) is tuple else [each])]
    texts = [each for each in values if type(each) is str and each != function.__doc__]
    return crc32(
        ascii((version, sorted([token[0] for token in find_tokens(each)] for each in texts))).encode()
    )


def _mark(version: int) -> int:
    # With -O, a function loses the strings of its assertions.
    return -1 - crc32(f"{version} {sys.implementation.cache_tag} {sys.flags.optimize}".encode())
