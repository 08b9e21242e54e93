"""Checksums of the built-in locks and of the TTLs, which are not part of a state machine's `snapshot`."""

from collections.abc import Mapping
from zlib import crc32

import msgspec

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.parts import by_prefix
from oarlock.machine.snapshots.state_sums import ParsedSums, StateSums, parse_key
from oarlock.machine.versions import BUILT_IN
from oarlock.raft import NodeId

_LOCKS = f"{BUILT_IN}locks"
_DISABLED = -1
"""Placeholder checksum for a member on which the built-in locks are disabled. No CRC is negative."""


def extension_sums(adapter: MachineAdapter) -> StateSums:
    """Return the checksums of the built-in locks and TTLs, or nothing until these features are enabled."""
    extensions, encode = adapter.extensions, msgspec.msgpack.encode
    if not extensions.level:
        return {}
    sums = {_LOCKS: crc32(encode((extensions.locks.last_token, extensions.locks.semaphores)))}
    for prefix, part in by_prefix(adapter.machine).items():
        if not hasattr(part, "__oarlock_expire__"):
            continue
        deadlines = extensions.deadlines.get(prefix)
        count, total = (0, 0) if deadlines is None else (len(deadlines), deadlines.weight)
        sums[f"{BUILT_IN}{prefix}ttls"] = crc32(b"%d %d" % (count, total))
    return sums


def mark_disabled(stated: Mapping[NodeId, ParsedSums]) -> Mapping[NodeId, ParsedSums]:
    """Add placeholder checksums, so that members mismatch if only some have enabled the built-in locks.

    The receiver adds the placeholder.
    """
    locks = parse_key(_LOCKS)
    if not any(locks in sums for sums in stated.values()):
        return stated
    return {member: {locks: _DISABLED} | sums for member, sums in stated.items()}
