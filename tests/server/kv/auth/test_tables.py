"""Users, roles and rights in the store: refusals, tokens, restarts and snapshots."""

import base64
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import auth_pb2, rpc_pb2
from oarlock.server.kv import DELETE_RANGE, Store, commands
from oarlock.server.kv.auth.errors import AuthReason, AuthRefused
from oarlock.server.kv.auth.permissions import Caller
from oarlock.server.kv.commands import GrantToken, RenewToken
from oarlock.server.kv.requests import Transaction
from tests.server.kv.conftest import Feeder, put_command

Permission = auth_pb2.Permission
HASH = base64.b64encode(b"a hash").decode()


def user_add(name: str, **options: Any) -> bytes:
    return commands.USER_ADD + rpc_pb2.AuthUserAddRequest(name=name, **options).SerializeToString()


def role_add(name: str) -> bytes:
    return commands.ROLE_ADD + rpc_pb2.AuthRoleAddRequest(name=name).SerializeToString()


def grant_role(user: str, role: str) -> bytes:
    request = rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)
    return commands.USER_GRANT_ROLE + request.SerializeToString()


def permit(role: str, kind: int, key: bytes, range_end: bytes = b"") -> bytes:
    perm = Permission(permType=kind, key=key, range_end=range_end)  # type: ignore[arg-type]
    request = rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=perm)
    return commands.ROLE_GRANT_PERMISSION + request.SerializeToString()


FOUNDING = (
    user_add("root", hashedPassword=HASH),
    grant_role("root", "root"),
    user_add("ann", hashedPassword=HASH),
    role_add("reader"),
    permit("reader", Permission.READ, b"a", b"c"),
    role_add("writer"),
    permit("writer", Permission.WRITE, b"b", b"d"),
    grant_role("ann", "reader"),
    grant_role("ann", "writer"),
    commands.AUTH_ENABLE,
)


@pytest.fixture
def guarded(kv: Feeder) -> Feeder:
    """Access control is on: ann may read [a, c) and write [b, d)."""
    assert not [result for result in kv.apply(*FOUNDING) if isinstance(result, Exception)]
    return kv


def signed(kv: Feeder, name: str, command: bytes) -> bytes:
    assert kv.store.auth is not None
    return commands.sign(name, kv.store.auth.revision) + command


def reason(result: Any) -> AuthReason | None:
    """The reason for which a command or check was refused; None if it was not."""
    if isinstance(result, AuthRefused):
        return result.reason
    assert not isinstance(result, Exception), result
    return None


def judged(check: Callable[[], None]) -> AuthReason | None:
    try:
        check()
    except AuthRefused as refused:
        return refused.reason
    return None


def test_access_control_needs_a_root_first(kv: Feeder) -> None:
    assert reason(kv.apply(commands.AUTH_ENABLE)[0]) is AuthReason.NO_ROOT_USER
    kv.apply(user_add("root"))
    assert reason(kv.apply(commands.AUTH_ENABLE)[0]) is AuthReason.NO_ROOT_ROLE
    kv.apply(grant_role("root", "root"))
    assert reason(kv.apply(commands.AUTH_ENABLE)[0]) is None
    assert kv.store.auth is not None


def test_a_write_is_checked_against_the_rights_at_its_position_in_the_log(guarded: Feeder) -> None:
    """Both puts are in one batch, and the right is revoked between them."""
    put = signed(guarded, "ann", put_command(b"b"))
    revoked = rpc_pb2.AuthUserRevokeRoleRequest(name="ann", role="writer").SerializeToString()
    revoke = signed(guarded, "root", commands.USER_REVOKE_ROLE + revoked)
    first, second, third = guarded.apply(put, revoke, put)
    assert [reason(first), reason(second)] == [None, None]
    assert reason(third) is AuthReason.OLD_REVISION
    assert reason(guarded.apply(signed(guarded, "ann", put_command(b"b")))[0]) is AuthReason.DENIED


def test_commands_proposed_before_access_control_was_enabled_are_refused(kv: Feeder) -> None:
    *_, result = kv.apply(*FOUNDING, put_command(b"b"))
    assert reason(result) is AuthReason.USER_EMPTY
    assert kv.keys(b"b") == []


def test_signatures_are_ignored_while_access_control_is_off(guarded: Feeder) -> None:
    put = signed(guarded, "nobody", put_command(b"z"))
    guarded.apply(signed(guarded, "root", commands.AUTH_DISABLE))
    assert reason(guarded.apply(put)[0]) is None


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (put_command(b"b"), None),
        (put_command(b"b", prev_kv=True), None),
        (put_command(b"c", prev_kv=True), AuthReason.DENIED),
        (put_command(b"a"), AuthReason.DENIED),
        (DELETE_RANGE + rpc_pb2.DeleteRangeRequest(key=b"b", range_end=b"d").SerializeToString(), None),
        (
            DELETE_RANGE
            + rpc_pb2.DeleteRangeRequest(key=b"b", range_end=b"d", prev_kv=True).SerializeToString(),
            AuthReason.DENIED,
        ),
        (user_add("eve"), AuthReason.DENIED),
        (commands.AUTH_DISABLE, AuthReason.DENIED),
    ],
)
def test_a_command_needs_read_rights_for_its_results_and_write_rights_for_its_changes(
    guarded: Feeder, command: bytes, expected: AuthReason | None
) -> None:
    assert reason(guarded.apply(signed(guarded, "ann", command))[0]) is expected
    assert reason(guarded.apply(signed(guarded, "root", command))[0]) is None


def test_a_transaction_is_checked_with_everything_nested_in_it(guarded: Feeder) -> None:
    assert guarded.store.auth is not None
    access = guarded.store.access(guarded.store.auth, Caller("ann", guarded.store.auth.revision))
    secret = rpc_pb2.RangeRequest(key=b"z")
    transaction = Transaction((), (), [secret])
    assert judged(lambda: access.txn(Transaction((), (), ()))) is None
    for _ in range(3):
        assert judged(lambda: access.txn(transaction)) is AuthReason.DENIED  # noqa: B023
        transaction = Transaction((), [transaction], ())
    compare = rpc_pb2.Compare(key=b"z")
    assert judged(lambda: access.txn(Transaction([compare], (), ()))) is AuthReason.DENIED


def test_root_cannot_lock_everybody_out(guarded: Feeder) -> None:
    for request, kind in (
        (rpc_pb2.AuthUserDeleteRequest(name="root"), commands.USER_DELETE),
        (rpc_pb2.AuthUserRevokeRoleRequest(name="root", role="root"), commands.USER_REVOKE_ROLE),
        (rpc_pb2.AuthRoleDeleteRequest(role="root"), commands.ROLE_DELETE),
    ):
        result = guarded.apply(signed(guarded, "root", kind + request.SerializeToString()))[0]
        assert reason(result) is AuthReason.PROTECTED


def test_a_deleted_role_is_taken_from_its_users(guarded: Feeder) -> None:
    request = rpc_pb2.AuthRoleDeleteRequest(role="reader").SerializeToString()
    guarded.apply(signed(guarded, "root", commands.ROLE_DELETE + request))
    user = guarded.store.accounts.user("ann")
    assert user is not None
    assert list(user.roles) == ["writer"]


def test_names_may_be_longer_than_lmdbs_keys(kv: Feeder) -> None:
    names = ["n" * 600, "n" * 601, "m"]
    kv.apply(*map(user_add, names))
    assert [user.name.decode() for user in kv.store.accounts.users()] == sorted(names)


def grant_token(kv: Feeder, user: str, token: str, lifetime: int = 1000) -> bytes:
    assert kv.store.auth is not None
    request = GrantToken(user, token, lifetime, kv.store.auth.revision)
    return commands.GRANT_TOKEN + msgspec.msgpack.encode(request)


def at(kv: Feeder, time: int, command: bytes) -> Any:
    """Apply a command at this time of the cluster's clock."""
    index = kv.store.applied_index + 1
    return kv.store.apply([Command(index, 1, command, time=time)], index)[0]


def test_a_token_stays_valid_while_it_is_renewed(guarded: Feeder) -> None:
    at(guarded, 100, grant_token(guarded, "ann", "one"))
    at(guarded, 100, grant_token(guarded, "ann", "two"))
    assert guarded.store.tokens.find("one") == ("ann", 1100)
    renewal = commands.RENEW_TOKEN + msgspec.msgpack.encode(RenewToken("one", 1000))
    assert reason(at(guarded, 1000, renewal)) is None
    at(guarded, 1500, grant_token(guarded, "root", "three"))
    assert guarded.store.tokens.find("one") == ("ann", 2000)
    assert guarded.store.tokens.find("two") is None
    at(guarded, 3000, grant_token(guarded, "root", "four"))
    assert reason(at(guarded, 3000, renewal)) is AuthReason.INVALID_TOKEN


def test_a_new_password_only_invalidates_the_tokens_of_its_user(guarded: Feeder) -> None:
    at(guarded, 1, grant_token(guarded, "ann", "hers"))
    at(guarded, 1, grant_token(guarded, "root", "roots"))
    stale = grant_token(guarded, "ann", "late")
    request = rpc_pb2.AuthUserChangePasswordRequest(name="ann", hashedPassword=HASH)
    change = commands.USER_CHANGE_PASSWORD + request.SerializeToString()
    assert reason(at(guarded, 1, signed(guarded, "root", change))) is None
    assert guarded.store.tokens.find("hers") is None
    assert guarded.store.tokens.find("roots") is not None
    assert reason(at(guarded, 1, stale)) is AuthReason.OLD_REVISION


def picture(store: Store) -> tuple[object, ...]:
    """Everything that the store knows about access control."""
    accounts = store.accounts
    return (
        accounts.state(),
        accounts.users(),
        accounts.roles(),
        store.tokens.find("one"),
        store.auth and store.auth.revision,
    )


def test_access_control_survives_restarts_and_snapshots(guarded: Feeder, tmp_path: Path) -> None:
    guarded.apply(grant_token(guarded, "ann", "one"))
    before = picture(guarded.store)
    with closing(Store.open(tmp_path / "other")) as other:
        capture = guarded.store.capture()
        other.install(other.prepare(capture.chunks()), guarded.store.applied_index)
        capture.close()
        assert picture(other) == before
        put = signed(guarded, "ann", put_command(b"a"))
        assert reason(Feeder(other).apply(put)[0]) is AuthReason.DENIED
    guarded.store.close()
    guarded.store = Store.open(guarded.store.path)
    assert picture(guarded.store) == before
    assert reason(guarded.apply(put)[0]) is AuthReason.DENIED
    guarded.store.close()


def test_a_change_that_did_not_fit_is_applied_after_the_store_has_grown(tmp_path: Path) -> None:
    """The batch is applied again from the start: changes of the first attempt must not affect it."""
    store = Store.open(tmp_path / "small", map_bytes=1 << 18)
    large = [commands.sign("root", 99) + put_command(b"k%d" % number, bytes(1000)) for number in range(300)]
    results = Feeder(store).apply(*FOUNDING, *large)
    assert [result for result in results if isinstance(result, Exception)] == []
    assert store.auth is not None
    store.close()


LONG = b"b" + b"x" * 600


@pytest.mark.parametrize(
    ("attached", "expected"),
    [
        ([], None),
        ([b"b"], None),
        ([b"b", b"bb", b"c", b"c" * 400], None),
        ([b"b", b"d"], AuthReason.DENIED),
        ([b"a", b"b"], AuthReason.DENIED),
        ([LONG, LONG + b"1", b"c"], None),
        ([LONG, b"d" + LONG], AuthReason.DENIED),
        ([b"b", b"x"], None),
        ([b"b", b"x", b"y"], AuthReason.DENIED),
    ],
)
def test_using_a_lease_needs_write_rights_for_all_its_keys(
    guarded: Feeder, attached: list[bytes], expected: AuthReason | None
) -> None:
    guarded.apply(signed(guarded, "root", permit("writer", Permission.WRITE, b"x")))
    guarded.apply(commands.LEASE_GRANT + rpc_pb2.LeaseGrantRequest(ID=7, TTL=10).SerializeToString())
    for key in attached:
        assert reason(guarded.apply(signed(guarded, "root", put_command(key, lease=7)))[0]) is None
    assert reason(guarded.apply(signed(guarded, "ann", put_command(b"b", lease=7)))[0]) is expected
    revoke = commands.LEASE_REVOKE + rpc_pb2.LeaseRevokeRequest(ID=7).SerializeToString()
    assert reason(guarded.apply(signed(guarded, "ann", revoke))[0]) is expected


def test_stored_errors_do_not_occupy_lmdbs_readers(guarded: Feeder) -> None:
    """LMDB has places for 126 readers, and a place is taken for as long as its transaction is referenced."""
    kept = []
    for _ in range(200):
        assert guarded.store.auth is not None
        access = guarded.store.access(guarded.store.auth, Caller("ann", guarded.store.auth.revision))
        with pytest.raises(AuthRefused) as caught:
            access.read(b"z")
        kept.append((caught.value, access))
        guarded.apply(signed(guarded, "root", put_command(b"b")))
    assert guarded.keys(b"b") == [b"b"]
