"""Reads the write-ahead log of a stopped etcd member, mainly to find writes that its database lacks.

etcd writes its database some time after its log. So after a crash, the last acknowledged writes may only be
in the log, `member/wal`, and not in `member/snap/db`.

The database says which entry it contains last. etcd 3.4 only updates that when an entry changes a key, a user
or a role. So entries that change nothing may follow, even after a clean shutdown.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from google_crc32c import extend

from oarlock.errors import StorageError

_HEAD_BYTES = 8
"""The size of a record. If the highest bit is set, the next ones count the bytes of padding after it."""
_SIZE = (1 << 56) - 1
_LEAD_BYTES = 16
"""The bytes of a record that precede its data, at most."""
_SECTOR_BYTES = 512
"""An interrupted write ends at a multiple of this."""
_FILE_BYTES = 64_000_000
"""etcd begins the next file as soon as one has this many bytes of records."""
_METADATA, _ENTRY, _STATE, _CHAIN, _SNAPSHOT = range(1, 6)
"""The kinds of records. A file begins with `_CHAIN`, which has the checksum of all earlier data."""
_KIND, _CHECKSUM, _DATA = 1, 2, 3
"""Fields of a record."""
_ENTRY_KIND, _INDEX, _REQUEST = 1, 3, 4
"""Fields of an entry: what it is, 0 for a request; its position; and the request, empty at a new term."""
_MEMBER = 4
"""The field of a change of the membership that describes the member."""
_VARINT, _BYTES = 0, 2
_VARINT_BITS = 63
"""A longer number is damaged."""
_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")
_ID = (1 << 64) - 1
"""Lease IDs are signed, but numbers in the log are read as unsigned ones."""
_ACCESS = 0
"""Stands for access control where other numbers stand for leases: no lease has this ID."""

_OLD_REQUEST = 2
"""The field of a request of etcd 2, with which etcd 3.4 stores members. An entry may also consist of one:
then this field is its method, such as PUT."""
_LEASES = {8: 2, 9: 1}
"""Fields of a request that grants or revokes a lease, and the field of the lease's ID in it."""
_GRANT = 8
_ENABLE, _DISABLE = 1000, 1011
"""Fields of a request that turns access control on or off."""
_NO_DATA = frozenset(
    {
        *(1, 100),  # the request's number, and its user
        *(3, 1012, 1013, 1102, 1106, 1107, 1202),  # reads, and logins
        *(10, 11),  # alarms, and the leases' remaining times
        *(1300, 1301, 1302),  # versions and members
    }
)
"""Fields of a request that changes nothing of what a backup contains."""

_Fields = dict[int, int | bytes]


def missing_writes(directory: Path, reached: int, leases: Collection[int], access_control: bool) -> int:
    """Return how many writes in the log the database may lack.

    They may be acknowledged although the log does not say yet that they are committed.

    Args:
        reached: the last entry that the database contains, as it says.
        leases: those in the database.
        access_control: whether it is on in the database.

    Raises:
        StorageError: the log is damaged or incomplete, so the number is unknown.
    """
    requests: dict[int, _Fields] = {}
    last = 0
    for kind, content in _records(_files(directory, reached)):
        if kind == _SNAPSHOT:
            last = max(last, _number(content, 1))
        elif kind == _ENTRY:
            index = _number(content, _INDEX)
            if index > max(reached, next(reversed(requests), 0)) + 1:
                raise StorageError(f"{directory}: the entries before {index} are missing")
            last = index
            while requests and next(reversed(requests)) >= index:
                requests.popitem()  # a new leader had other entries from here on
            if index > reached:
                request = _fields(None if _number(content, _ENTRY_KIND) else content.get(_REQUEST))
                requests[index] = {name: value if name in _LEASES else 0 for name, value in request}
    if last < max(reached, 1):
        raise StorageError(f"{directory}: the log ends with entry {last}, but the database has {reached}")
    known = dict.fromkeys((lease & _ID for lease in leases), True)
    return _count(requests.values(), known | {_ACCESS: access_control})


class RestoredCluster(NamedTuple):
    """The new cluster that `etcdutl snapshot restore` has written to a member's log."""

    member_id: int
    members: list[bytes]
    """The description of each member, in JSON."""


def restoration(directory: Path) -> RestoredCluster | None:
    """Return the cluster of a log that a restore has made; None if etcd has used the log since, or made it.

    Raises:
        StorageError: the log is damaged.
    """
    owner: _Fields = {}
    members: list[bytes] = []
    covered = 0
    for kind, content in _records(_files(directory, 0)):
        if kind == _METADATA:
            owner = content
        elif kind == _SNAPSHOT:
            covered = _number(content, 1)
        elif kind == _ENTRY:
            described = dict(_fields(content.get(_REQUEST))).get(_MEMBER)
            if covered or not _number(content, _ENTRY_KIND) or not isinstance(described, bytes):
                return None
            members.append(described)
    # A restore adds each member with an entry, and ends the log with a snapshot of these.
    return RestoredCluster(_number(owner, 1), members) if 0 < covered == len(members) else None


def _files(directory: Path, index: int) -> list[Path]:
    """Return the files that may have this entry or later ones. Their names say where each begins."""
    files = sorted(file for file in directory.glob("*.wal") if _NAME.fullmatch(file.name))
    begins = [int(file.stem.partition("-")[2], 16) for file in files]
    return files[max(sum(begin <= index for begin in begins) - 1, 0) :]


def _count(requests: Iterable[_Fields], known: Mapping[int, bool]) -> int:
    """Return how many of the requests have changed something that the database lacks.

    Args:
        known: the leases that exist in the database, and `_ACCESS`: whether access control is on.
    """
    found, latest = 0, dict[int, bool]()
    for request in requests:
        if _OLD_REQUEST in request:
            continue
        for field in request.keys() - _NO_DATA:
            if field in (_ENABLE, _DISABLE):
                latest[_ACCESS] = field == _ENABLE
            elif field in _LEASES:
                latest[_number(dict(_fields(request[field])), _LEASES[field])] = field == _GRANT
            else:
                found += 1
    return found + sum(known.get(name, False) != state for name, state in latest.items())


def _records(files: list[Path]) -> Iterator[tuple[int, _Fields]]:
    """Yield the kind and the content of each record. Raises `StorageError` unless all are intact."""
    checksum = None
    for file in files:
        log = file.read_bytes()
        used, at = len(log.rstrip(b"\0")), 0
        while at < used:
            head = int.from_bytes(log[at : at + _HEAD_BYTES], "little")
            begin, size = at + _HEAD_BYTES, head & _SIZE
            record = dict(_fields(log[begin : begin + size]))
            kind, data = _number(record, _KIND), record.get(_DATA, b"")
            if checksum is None and kind == _CHAIN:
                checksum = _number(record, _CHECKSUM)
            if checksum is None or not isinstance(data, bytes):
                raise StorageError(f"{file}: damaged at offset {at}")
            checksum = extend(checksum & 0xFFFFFFFF, data)
            content = dict(_fields(data))
            # No checksum covers the kind and the size.
            is_known = kind == _ENTRY or (kind in (_METADATA, _STATE, _CHAIN, _SNAPSHOT) and 4 not in content)
            fits = _size_of(log, begin) == size
            if not (is_known and fits and checksum == record.get(_CHECKSUM, 0)):
                written = min(-(-used // _SECTOR_BYTES) * _SECTOR_BYTES, len(log))
                if file == files[-1] and written < begin + size and (fits or written < begin + _LEAD_BYTES):
                    return  # the write was interrupted, so nothing in it was acknowledged
                raise StorageError(f"{file}: damaged at offset {at}")
            yield kind, content
            at = begin + size + (head >> 56 & 7 if head >> 63 else 0)
        if not at:
            raise StorageError(f"{file}: is empty")
        if file == files[-1] and at >= _FILE_BYTES:
            raise StorageError(f"{file}: is full, but the next file is missing")


def _size_of(log: bytes, begin: int) -> int:
    """Return the size of a record according to its first bytes: kind, checksum, and the size of its data."""
    at = _varint(log, _varint(log, begin + 1)[1] + 1)[1]
    if _varint(log, begin + 1)[0] == _CHAIN:
        return at - begin
    size, at = _varint(log, at + 1)
    return at + size - begin


def _number(fields: _Fields, field: int) -> int:
    """Return the number in a field, or 0."""
    value = fields.get(field, 0)
    return value if isinstance(value, int) else 0


def _fields(message: int | bytes | None) -> Iterator[tuple[int, int | bytes]]:
    """Yield the numbers and values of a protobuf message's fields. A missing message has none."""
    if not isinstance(message, bytes):
        return
    at = 0
    while at < len(message):
        tag, at = _varint(message, at)
        value, at = _varint(message, at)
        if tag & 7 == _BYTES:
            yield tag >> 3, message[at : at + value]
            at += value
        elif tag & 7 == _VARINT:
            yield tag >> 3, value
        else:
            return  # etcd's log has no other types


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the integer at a position, and the position after it."""
    value = shift = 0
    while at < len(data):
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80 or shift > _VARINT_BITS:
            break
    return value, at
