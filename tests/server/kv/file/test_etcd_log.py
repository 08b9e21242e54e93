"""The log of a stopped etcd member, compared with its database.

The entries are those that etcd 3.4.16 writes. After a clean shutdown, its database often names an earlier one
than the last, because it only counts those that change a key, a user or a role.
"""

import struct
from contextlib import suppress
from pathlib import Path

import pytest

from oarlock.crc32c import extend
from oarlock.errors import StorageError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv.bbolt import write_database
from oarlock.server.kv.file.etcd_log import missing_writes
from oarlock.server.kv.file.from_backup import create_store

REACHED = 40
LEASE = 0x7CCD_0000_0000_0001
Message = dict[int, int | bytes]

PUT: Message = {100: b"\x08\x01", 4: b"\n\x01k\x12\x01v"}
GRANT: Message = {100: b"\x08\x01", 8: rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=600).SerializeToString()}
REVOKE: Message = {100: b"\x08\x01", 9: rpc_pb2.LeaseRevokeRequest(ID=LEASE).SerializeToString()}
ENABLE: Message = {100: b"\x08\x01", 1000: b""}
LOGIN: Message = {100: b"\x08\x01", 1012: b"\n\x04root"}
LIST_USERS: Message = {100: b"\x08\x01", 1106: b""}
MEMBER: Message = {1: 7, 2: b"PUT", 3: b"/0/members/1/attributes", 4: b"{}"}
"""A request of etcd 2 has other fields: 4 would be a put."""
NEW_TERM: Message = {}


def encoded(message: Message) -> bytes:
    """Encode numbers and byte strings as protobuf does."""
    parts = []
    for field, value in message.items():
        is_bytes = isinstance(value, bytes)
        parts += [varint(field << 3 | 2 * is_bytes), varint(len(value) if is_bytes else value)]
        parts += [value] * is_bytes
    return b"".join(parts)


def varint(value: int) -> bytes:
    head = value & 0x7F | (0x80 if value > 0x7F else 0)
    return bytes([head]) + (varint(value >> 7) if value > 0x7F else b"")


def record(kind: int, checksum: int, content: bytes = b"") -> bytes:
    """Frame a record as etcd's log does."""
    data = encoded({1: kind, 2: checksum} | ({3: content} if content else {}))
    padding = -len(data) % 8
    return (
        struct.pack("<Q", len(data) | (0x80 | padding) << 56 if padding else len(data))
        + data
        + bytes(padding)
    )


def member(
    directory: Path, entries: list[tuple[int, Message]], *, lease: bool = True, access: bool = True
) -> Path:
    """Write the files of a stopped member of etcd 3.4. Returns its database."""
    database = directory / "member" / "snap" / "db"
    database.parent.mkdir(parents=True)
    log = directory / "member" / "wal"
    log.mkdir()
    entries = [(REACHED - 1, PUT), (REACHED, PUT), *entries]
    middle, checksum = len(entries) // 2, 0
    for number, part in enumerate((entries[:middle], entries[middle:])):
        content = record(4, checksum)
        for index, request in part:
            entry = encoded({1: 0, 2: 2, 3: index, 4: encoded(request)})
            checksum = extend(checksum, entry)
            content += record(2, checksum, entry)
        (log / f"{number:016x}-{part[0][0]:016x}.wal").write_bytes(content.ljust(4096, b"\0"))
    granted = rpc_pb2.LeaseCheckpoint(ID=LEASE, remaining_TTL=600).SerializeToString()
    state = [(b"authEnabled", b"\1" if access else b"\0"), (b"authRevision", struct.pack(">Q", 5))]
    with database.open("w+b") as file:
        buckets = [
            (b"auth", state),
            (b"key", []),
            (b"lease", [(struct.pack(">q", LEASE), granted)] if lease else []),
            (b"meta", [(b"consistent_index", struct.pack(">Q", REACHED))]),
        ]
        write_database(file, buckets)
    return database


def test_the_database_of_an_idle_member_is_complete(tmp_path: Path) -> None:
    later = [PUT, GRANT, ENABLE, LOGIN, LIST_USERS, MEMBER, NEW_TERM]
    database = member(tmp_path, list(enumerate(later, REACHED)))
    create_store(database, tmp_path).close()


@pytest.mark.parametrize(
    ("later", "known"),
    [
        ([LOGIN, PUT], {}),
        ([GRANT], {"lease": False}),
        ([GRANT, REVOKE], {}),
        ([ENABLE], {"access": False}),
    ],
)
def test_a_database_that_lacks_a_write_is_refused(
    tmp_path: Path, later: list[Message], known: dict[str, bool]
) -> None:
    database = member(tmp_path, list(enumerate(later, REACHED + 1)), **known)
    with pytest.raises(StorageError, match=r"lacks the last writes in this etcd member's log \(1\)"):
        create_store(database, tmp_path)


def test_entries_that_a_new_leader_replaced_do_not_count(tmp_path: Path) -> None:
    entries = [(REACHED + 1, LOGIN), (REACHED + 2, PUT), (REACHED + 3, PUT), (REACHED + 2, NEW_TERM)]
    create_store(member(tmp_path, entries), tmp_path).close()


@pytest.mark.slow
def test_no_changed_bit_hides_a_write(tmp_path: Path) -> None:
    log = member(tmp_path, list(enumerate([LOGIN, LOGIN, PUT], REACHED + 1))).parent.parent / "wal"
    for file in log.iterdir():
        intact = file.read_bytes()
        for bit in range(8 * len(intact.rstrip(b"\0"))):
            file.write_bytes((int.from_bytes(intact, "little") ^ 1 << bit).to_bytes(len(intact), "little"))
            with suppress(StorageError):
                assert missing_writes(log, REACHED, {LEASE}, access_control=True) == 1, (file, bit)
        file.write_bytes(intact)


@pytest.mark.parametrize(
    "harm", ["no file", "empty file", "zeros", "only the first file", "zeros in the first file"]
)
def test_an_incomplete_log_is_not_trusted(tmp_path: Path, harm: str) -> None:
    database = member(tmp_path, [(REACHED + 1, PUT)])
    first, last = sorted((database.parent.parent / "wal").iterdir())
    if harm == "no file":
        first.unlink()
    if harm in ("no file", "only the first file"):
        last.unlink()
    elif harm == "zeros in the first file":
        first.write_bytes(bytes(4096))
        last.write_bytes(last.read_bytes()[:16])
    else:
        last.write_bytes(bytes(4096 if harm == "zeros" else 0))
    with pytest.raises(StorageError, match=r"may (be missing|lack acknowledged writes)"):
        create_store(database, tmp_path)


def test_a_write_that_a_crash_interrupted_does_not_count(tmp_path: Path) -> None:
    database = member(tmp_path, [(REACHED + 1, LOGIN), (REACHED + 2, {**PUT, 4: b"x" * 2000})])
    last = max((database.parent.parent / "wal").iterdir())
    last.write_bytes(last.read_bytes()[:1024].ljust(4096, b"\0"))
    create_store(database, tmp_path).close()
