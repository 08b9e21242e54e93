"""Reads the WAL of a stopped etcd member, mainly to find writes that its database lacks.

etcd commits to its database some time after writing the WAL, so after a crash the last acknowledged writes
may be only in `member/wal`, and not in `member/snap/db`.

The database records the last applied entry as its consistent index. etcd 3.4 only advances that index when an
entry changes a key, a user or a role, so no-op entries may follow it even after a clean shutdown.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from oarlock.crc32c import extend
from oarlock.errors import StorageError

_HEAD_BYTES = 8
"""A record's length field. If the top bit of the length field is set, its top byte holds the padding
length."""
_SIZE = (1 << 56) - 1
_LEAD_BYTES = 16
"""Maximum size of the record fields that precede the data."""
_SECTOR_BYTES = 512
"""A torn write ends at a sector boundary."""
_FILE_BYTES = 64_000_000
"""etcd starts a new segment once the current one holds this many bytes of records."""
_METADATA, _ENTRY, _STATE, _CHAIN, _SNAPSHOT = range(1, 6)
"""Record types.

Each WAL segment starts with a `_CHAIN` record, which holds the running checksum of all earlier data.
"""
_KIND, _CHECKSUM, _DATA = 1, 2, 3
"""Fields of a record."""
_ENTRY_KIND, _INDEX, _REQUEST = 1, 3, 4
"""Fields of an entry: its type (0 for a request), its index, and the request (empty at a new term)."""
_MEMBER = 4
"""The field of a configuration change that describes the member."""
_VARINT, _BYTES = 0, 2
_VARINT_BITS = 63
"""A varint longer than this is corrupt."""
_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")
_ID = (1 << 64) - 1
"""Lease IDs are signed, but varints in the WAL are decoded as unsigned."""
_ACCESS = 0
"""A placeholder in the set of lease IDs, which means that auth is enabled. No real lease has this ID."""

_OLD_REQUEST = 2
"""The field for an etcd v2 request, which etcd 3.4 uses to store members.

If the whole WAL entry is a v2 request, this field number holds the method, such as PUT.
"""
_LEASES = {8: 2, 9: 1}
"""For lease grants and revocations: maps the request's field number to the field number of its lease ID."""
_GRANT = 8
_ENABLE, _DISABLE = 1000, 1011
"""Fields of a request that enables or disables auth."""
_NO_DATA = frozenset(
    {
        *(1, 100),  # request ID and header
        *(3, 1012, 1013, 1102, 1106, 1107, 1202),  # reads and authentication
        *(10, 11),  # alarms and lease checkpoints
        *(1300, 1301, 1302),  # versions and members
    }
)
"""Request fields that do not affect the data in a backup."""

_Fields = dict[int, int | bytes]


def missing_writes(directory: Path, reached: int, leases: Collection[int], access_control: bool) -> int:
    """Return how many writes in the WAL the database may lack.

    A write may have been acknowledged even if the WAL does not yet record it as committed.

    Args:
        reached: the database's consistent index.
        leases: the lease IDs in the database.
        access_control: whether auth is enabled in the database.

    Raises:
        StorageError: the WAL is corrupt or incomplete, so the missing writes cannot be counted.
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
                requests.popitem()  # overwritten by a new leader
            if index > reached:
                request = _fields(None if _number(content, _ENTRY_KIND) else content.get(_REQUEST))
                requests[index] = {name: value if name in _LEASES else 0 for name, value in request}
    if last < max(reached, 1):
        raise StorageError(f"{directory}: the log ends with entry {last}, but the database has {reached}")
    known = dict.fromkeys((lease & _ID for lease in leases), True)
    return _count(requests.values(), known | {_ACCESS: access_control})


class RestoredCluster(NamedTuple):
    """The new cluster that `etcdutl snapshot restore` has written to a member's WAL."""

    member_id: int
    members: list[bytes]
    """The description of each member, in JSON."""


def restored_cluster(directory: Path) -> RestoredCluster | None:
    """Return the cluster that `etcdutl snapshot restore` wrote to a WAL; None if etcd has used the WAL.

    Raises:
        StorageError: the WAL is corrupt.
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
    # A restore writes one entry per member, followed by a snapshot that covers them.
    return RestoredCluster(_number(owner, 1), members) if 0 < covered == len(members) else None


def _files(directory: Path, index: int) -> list[Path]:
    """Return the WAL segments that may hold entries from `index` on, judging by their file names."""
    files = sorted(file for file in directory.glob("*.wal") if _NAME.fullmatch(file.name))
    begins = [int(file.stem.partition("-")[2], 16) for file in files]
    return files[max(sum(begin <= index for begin in begins) - 1, 0) :]


def _count(requests: Iterable[_Fields], known: Mapping[int, bool]) -> int:
    """Return how many of the WAL's requests made a change that is missing from the database.

    Args:
        known: the leases in the database, plus `_ACCESS` for whether auth is enabled.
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
    """Yield the kind and the content of each record. Raises `StorageError` if any record is corrupt."""
    checksum = None
    for file in files:
        log = file.read_bytes()
        used, at = _used_bytes(log), 0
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
                    return  # a torn write, which was never acknowledged
                raise StorageError(f"{file}: damaged at offset {at}")
            yield kind, content
            at = begin + size + (head >> 56 & 7 if head >> 63 else 0)
        if not at:
            raise StorageError(f"{file}: is empty")
        if file == files[-1] and at >= _FILE_BYTES:
            raise StorageError(f"{file}: is full, but the next file is missing")


def _used_bytes(log: bytes) -> int:
    """Return the offset of the trailing zeros. `rstrip` alone takes most of a second for etcd's 64 MB."""
    end, zeros = len(log), bytes(1 << 16)
    while log.endswith(zeros, 0, end):
        end -= len(zeros)
    return len(log[:end].rstrip(b"\0"))


def _size_of(log: bytes, begin: int) -> int:
    """Return the size of a WAL record, computed from the fields that precede its data."""
    at = _varint(log, _varint(log, begin + 1)[1] + 1)[1]
    if _varint(log, begin + 1)[0] == _CHAIN:
        return at - begin
    size, at = _varint(log, at + 1)
    return at + size - begin


def _number(fields: _Fields, field: int) -> int:
    """Return the value of an integer protobuf field, or 0 if the field is absent."""
    value = fields.get(field, 0)
    return value if isinstance(value, int) else 0


def _fields(message: int | bytes | None) -> Iterator[tuple[int, int | bytes]]:
    """Yield the numbers and values of a protobuf message's fields. A missing message yields no fields."""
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
            return  # etcd's WAL uses no other wire types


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
