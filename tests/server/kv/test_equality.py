"""Members that applied the same log are equal, even if they differ in batch sizes, free space, restarts,
snapshots, and how far they have removed compacted history."""

import random
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import Any

import lmdb
import msgspec
import pytest
from google.protobuf.message import Message

from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import auth_pb2, rpc_pb2
from oarlock.server.kv import Expire, KeepAlive, KvError, Store, commands
from oarlock.server.kv.apply.txn_validation import decode_txn
from oarlock.server.kv.commands import GrantToken, RenewToken
from oarlock.server.kv.file import mapped_file
from oarlock.server.kv.file.defragmentation import ResumePoint

KEYS = (b"\0", b"a", b"b", b"c", b"d", b"b" * 600, b"b" * 601, b"\xff")
ENDS = (b"", b"", b"\0", b"a", b"c", b"b" * 600)
USERS = ("root", "root", "ann", "bob")
ROLES = ("root", "r", "s")
LEASES = range(1, 5)


class Log:
    """Random commands of all kinds, chosen so that many of them succeed with the content of `store`."""

    def __init__(self, store: Store, chance: random.Random, ttl: int = 3) -> None:
        self._store = store
        self._ttl = ttl
        self._chance = chance
        self._pick = chance.choice
        self._kinds: dict[Callable[[], bytes], int] = {
            self._put: 35,
            self._txn: 15,
            self._delete: 8,
            self._compact: 4,
            self._lease: 20,
            self._alarm: 1,
            self._account: 12,
            self._token: 5,
        }

    def next(self) -> bytes:
        (kind,) = self._chance.choices(list(self._kinds), list(self._kinds.values()))
        return kind()

    def _signed(self, kind: bytes, request: Message) -> bytes:
        """Sign the command, sometimes with an unknown user or an old auth revision."""
        command = kind + request.SerializeToString()
        revision = self._auth_revision - (self._chance.random() < 0.1)
        return (
            command if self._chance.random() < 0.1 else commands.sign(self._pick(USERS), revision) + command
        )

    @property
    def _auth_revision(self) -> int:
        return self._store.accounts.state()[1]

    def _range(self) -> dict[str, bytes]:
        return {"key": self._pick(KEYS), "range_end": self._pick(ENDS)}

    def _put_request(self) -> rpc_pb2.PutRequest:
        request = rpc_pb2.PutRequest(key=self._pick(KEYS), prev_kv=self._pick((True, False)))
        if self._chance.random() < 0.2:
            request.ignore_value = True
        else:
            request.value = bytes(self._pick((0, 10, 3_000, 50_000)))
        if self._chance.random() < 0.3:
            request.ignore_lease = True
        else:
            request.lease = self._pick((0, 0, *LEASES))
        return request

    def _put(self) -> bytes:
        return self._signed(commands.PUT, self._put_request())

    def _delete_request(self) -> rpc_pb2.DeleteRangeRequest:
        return rpc_pb2.DeleteRangeRequest(**self._range(), prev_kv=self._pick((True, False)))

    def _delete(self) -> bytes:
        return self._signed(commands.DELETE_RANGE, self._delete_request())

    def _txn(self) -> bytes:
        while True:
            request = self._txn_request(3)
            try:
                decode_txn(request.SerializeToString(), 128)
            except KvError:
                continue
            return self._signed(commands.TXN, request)

    def _txn_request(self, levels: int) -> rpc_pb2.TxnRequest:
        request = rpc_pb2.TxnRequest()
        for _ in range(self._chance.randrange(3)):
            target = self._pick(("version", "create_revision", "mod_revision", "lease"))
            compare = request.compare.add(**self._range(), result=self._chance.randrange(4))  # type: ignore[arg-type]
            compare.target = rpc_pb2.Compare.CompareTarget.Value(target.removesuffix("_revision").upper())
            setattr(compare, target, self._chance.randrange(3))
        for branch in (request.success, request.failure):
            for _ in range(self._chance.randrange(4)):
                kind = self._chance.randrange(4 if levels else 3)
                if kind == 0:
                    branch.add().request_put.CopyFrom(self._put_request())
                elif kind == 1:
                    branch.add().request_delete_range.CopyFrom(self._delete_request())
                elif kind == 2:
                    at = self._pick((0, self._store.revision))
                    branch.add().request_range.CopyFrom(rpc_pb2.RangeRequest(**self._range(), revision=at))
                else:
                    branch.add().request_txn.CopyFrom(self._txn_request(levels - 1))
        return request

    def _compact(self) -> bytes:
        revision = max(self._store.revision - self._chance.randrange(-1, 40), 1)
        return self._signed(commands.COMPACT, rpc_pb2.CompactionRequest(revision=revision))

    def _lease(self) -> bytes:
        lease, some = self._pick(LEASES), tuple(self._chance.choices(LEASES, k=3))
        return self._pick(
            (
                self._signed(
                    commands.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=self._ttl + lease)
                ),
                self._signed(commands.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease)),
                commands.LEASE_KEEP_ALIVE + msgspec.msgpack.encode(KeepAlive(some)),
                commands.LEASE_EXPIRE + msgspec.msgpack.encode(Expire(some)),
            )
        )

    def _alarm(self) -> bytes:
        """Raise an alarm for a short time: most commands are refused meanwhile."""
        alarms = self._store.alarms
        kind, member = alarms[0] if alarms else (self._pick((1, 2)), 7)
        action = 2 if alarms else 1
        self._kinds[self._alarm] = 1 if alarms else 50
        request = rpc_pb2.AlarmRequest(action=action, alarm=kind, memberID=member)  # type: ignore[arg-type]
        return commands.ALARM + request.SerializeToString()

    def _account(self) -> bytes:
        user, role = self._pick(USERS), self._pick(ROLES)
        permission = auth_pb2.Permission(permType=self._chance.randrange(3), **self._range())  # type: ignore[arg-type]
        add = rpc_pb2.AuthUserAddRequest(name=user, hashedPassword="aGFzaA==")
        grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission)
        changes: tuple[tuple[bytes, Message], ...] = (
            (commands.USER_ADD, add),
            (commands.USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=user)),
            (commands.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)),
            (commands.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")),
            (commands.USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role)),
            (commands.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=role)),
            (commands.ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role=role)),
            (commands.ROLE_GRANT_PERMISSION, grant),
            (commands.AUTH_ENABLE, rpc_pb2.AuthEnableRequest()),
            (commands.AUTH_DISABLE, rpc_pb2.AuthDisableRequest()),
        )
        return self._signed(*self._pick(changes))

    def _token(self) -> bytes:
        token = self._pick("tuvw")
        if self._chance.random() < 0.5:
            return commands.RENEW_TOKEN + msgspec.msgpack.encode(RenewToken(token, 5_000))
        grant = GrantToken(self._pick(USERS), token, 5_000, self._auth_revision)
        return commands.GRANT_TOKEN + msgspec.msgpack.encode(grant)


def state(store: Store) -> dict[str, Any]:
    """Everything that must be equal."""
    tables = store._tables
    with store._env.begin() as txn:
        held: dict[str, Any] = {}
        for name in ("leases", "attached", "due", "auth"):
            with txn.cursor(getattr(tables, name)) as cursor:
                held[name] = list(cursor)
        held["state"] = txn.get(b"state", db=tables.meta)
    return held | {"alarms": store.alarms, "hash": store.hash()}


def told(results: list[Any]) -> list[Any]:
    """Results in comparable form: errors are equal if their messages are."""
    return [repr(result) if isinstance(result, KvError) else result for result in results]


def no_room() -> Iterator[Any]:
    raise lmdb.MapFullError
    yield


class Other:
    """A member that catches up with the first one from time to time, in its own way."""

    def __init__(self, path: Path, chance: random.Random) -> None:
        self._path = path
        self._chance = chance
        self.store = self._open()

    def _open(self) -> Store:
        """Open the store such that some batches run out of space at their end, and are applied again."""
        store = Store.open(self._path, map_bytes=1 << 20)
        write = store._write

        def write_or_not(requests: Iterable[Any], *rest: Any) -> Any:
            return write(chain(requests, no_room()) if self._chance.random() < 0.3 else requests, *rest)  # type: ignore[arg-type]

        store._write = write_or_not  # type: ignore[method-assign]
        return store

    def catch_up(self, log: list[Command], expected: list[Any]) -> None:
        while self.store.applied_index < len(log):
            begin = self.store.applied_index
            batch = log[begin : begin + self._chance.choice((1, 3, 50, 400))]
            results = self.store.apply(batch, batch[-1].index)
            assert told(results) == expected[begin : batch[-1].index]
            if self._chance.random() < 0.3:
                self.store.remove_compacted(self._chance.randrange(1, 40))
            if self._chance.random() < 0.1:
                place: ResumePoint | None = ResumePoint()
                while place is not None:
                    place = self.store.defragment(place, self._chance.randrange(1, 50))
            if self._chance.random() < 0.1:
                self.store.close()
                self.store = self._open()

    def copy(self, first: Store) -> None:
        """Install a snapshot instead of applying the remaining commands."""
        capture = first.capture()
        self.store.install(self.store.prepare(capture.chunks()), first.applied_index)
        capture.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_members_with_the_same_log_are_equal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(mapped_file, "LARGEST_GROWTH_BYTES", 1 << 16)
    chance = random.Random(seed)
    first = Store.open(tmp_path / "first")
    others = [Other(tmp_path / name, chance) for name in ("second", "third")]
    source = Log(first, chance)
    log: list[Command] = []
    results: list[Any] = []
    time = 0
    for index in range(1, 1001):
        time += chance.choice((0, 0, 0, 700))
        log.append(Command(index, 1, source.next(), None, time))
        results += told(first.apply(log[-1:], index))
        if chance.random() < 0.1:
            first.remove_compacted(chance.randrange(1, 50))
        if index % 100 == 0:
            if chance.random() < 0.5:
                others[1].copy(first)
            for other in others:
                other.catch_up(log, results)
                assert state(other.store) == state(first)
    assert sum(not isinstance(result, str) for result in results) > 400, "most commands were refused"
    for store in (first, *(other.store for other in others)):
        store.close()
