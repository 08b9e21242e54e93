"""`oarlock.connect`: calls, failover, credentials, limits and the command line."""

import asyncio
import shutil
import subprocess
from pathlib import Path
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.batteries import Counter, Dict
from oarlock.cli import run
from oarlock.library.remote import endpoints as endpoints_module
from oarlock.library.remote.failures import Failure, known_to
from oarlock.library.remote.messages import Query, Submit, WriteSnapshot
from oarlock.library.serving import connection, listener
from oarlock.machine.built_in.sessions import encode_close, encode_open
from oarlock.machine.values.calls import encode_call
from oarlock.runtime.runtime import Runtime
from oarlock.tls.authority import Authority
from oarlock.transport import parse_peer_url
from tests.harness.members import Members
from tests.library.remote.office import Office, Overdrawn
from tests.polling import PATIENCE, eventually
from tests.setups.marks import executes, in_process, local_state, plain_only
from tests.setups.setup import Setup

pytestmark = pytest.mark.setups

TOKEN, ADMIN_TOKEN = "t" * 32, "a" * 32


def write(path: Path, text: str) -> Path:
    path.write_bytes(text.encode())
    return path


@pytest.mark.slow
async def test_a_client_has_the_calls_of_a_replica(members: Members, setup: Setup) -> None:
    replica = await members.start()
    async with members.connect() as client:
        hits, changes = client.part(client.machine.hits), client.changes()
        assert await hits.submit(Counter.add, "a", 5) == 5
        assert (await anext(changes)).commands == {"hits.add"}
        assert await client.within(60).submit(Office.spend, "a", amount=2) == 3
        assert (await client.query(Office.total), await hits.stale(60).query(Counter.copy)) == (3, {"a": 3})
        async with await client.session() as session:
            assert await session.submit(Office.spend, "a", 1) == 2
        with pytest.raises(oarlock.CommandFailed) as failed:
            await client.submit(Office.spend, "a", 9)
        assert isinstance(failed.value.__cause__, Overdrawn)
        with pytest.raises(oarlock.UsageError, match="in the member's process"):
            len(client.machine.hits)
    if setup.has_local_state:
        assert len(replica._adapter.sessions) == 0
    with pytest.raises(oarlock.Stopped):
        await client.query(Office.total)


@pytest.mark.slow
async def test_commands_run_once_while_the_client_fails_over_to_members_that_it_has_learned(
    members: Members,
) -> None:
    await members.start("abc")
    client = await members.connect("a")
    hits = client.part(client.machine.hits)

    async def learned() -> bool:
        return sorted(client.endpoints) == sorted(members.urls.values())

    await eventually(learned)
    watch = hits.watch(Counter.get, "end")
    await anext(watch)
    end = asyncio.create_task(anext(watch))
    async with client.lock("door", ttl=3600):
        adding = [asyncio.create_task(hits.submit(Counter.add, "a")) for _ in range(300)]
        await adding[0]
        link = client._access.link
        link.loop.call_soon_threadsafe(link._ready.result().abort)  # the other responses are lost
        await members.stop("a")
        assert sorted(await asyncio.gather(*adding)) == list(range(1, 301))
        await hits.submit(Counter.add, "end")
        assert await end == 1

    # The last member still accepts connections, but has no quorum.
    await client.wait_for_leader()
    [connected] = [name for name, url in members.urls.items() if url == client.endpoint]
    await members.stop(next(name for name in "bc" if name != connected))

    async def left() -> bool:
        # The client may not have dialed a stopped member yet when it leaves this one.
        parts = "cannot reach a quorum", "connection refused"
        return client.endpoint is None and all(part in client._access._link.obstacle() for part in parts)

    await eventually(left)
    with pytest.raises(oarlock.RequestTimeout, match=r"nothing was done: .*connection refused"):
        await hits.within(0.01).submit(Counter.add, "a")
    await members.start("a")
    assert await hits.query(Counter.get, "a") == 300


@pytest.mark.slow
@in_process
async def test_a_member_that_is_applying_a_long_entry_does_not_blame_the_quorum(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def time_out(_: object, timeout: float) -> None:
        raise oarlock.RequestTimeout(timeout, False)

    async def has_heard() -> bool:
        return "it has yet to apply earlier commands" in client._access._link.obstacle()

    await members.start()
    async with members.connect() as client:
        await client.query(Office.total)
        with monkeypatch.context() as patch:
            patch.setattr(listener.RemoteService, "_reach_quorum", time_out)
            patch.setattr(Runtime, "commit_index", property(lambda runtime: runtime.applied_index + 1))
            await eventually(has_heard)


class Before(oarlock.StateMachine):
    class Item(msgspec.Struct):
        name: str

    @oarlock.command
    def store(self, item: Before.Item) -> Before.Item:
        raise NotImplementedError

    @oarlock.query
    def removed(self) -> None: ...


class After(oarlock.StateMachine, version=2):
    unused: int = 0  # A build needs a class with snapshots.

    class Item(msgspec.Struct):
        name: str
        count: int = 1

    @oarlock.command(was="store", since={"twice": 2})
    def keep(self, item: After.Item, twice: bool = False) -> After.Item:
        return After.Item(item.name.upper(), item.count + 1)


async def test_an_older_client_works_with_a_newer_class(members: Members) -> None:
    await members.start(kind=After)
    client = members.connect(kind=Before)
    assert await client.submit(Before.store, Before.Item("oar")) == Before.Item("OAR")
    with pytest.raises(oarlock.UsageError, match="After has no query 'removed'"):
        await client.query(Before.removed)


@executes
async def test_a_client_does_not_follow_an_endpoint_into_another_cluster(members: Members) -> None:
    await members.start()
    client = await members.connect()
    await members.stop("a")
    members.directory /= "other"
    await members.start(cluster_token="other")
    with pytest.raises(oarlock.UsageError, match="belongs to another cluster"):
        await client.query(Office.total)


@pytest.mark.slow
@executes
async def test_with_a_token_file_only_its_tokens_are_accepted(members: Members, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "certificates")
    tokens, admin = write(tmp_path / "tokens", f"\ufeff{TOKEN}\r\n"), write(tmp_path / "admin", ADMIN_TOKEN)
    await members.start(scheme="https", tls=authority.issue("a"), token_file=tokens, admin_token_file=admin)
    tls, wrong = (
        oarlock.Certificates(trusted_ca_file=str(authority.file)),
        write(tmp_path / "wrong", "w" * 32),
    )
    for options, message in (
        ({"tls": tls}, "needs a token"),
        ({"tls": authority.issue("client")}, "needs a token"),
        ({"tls": tls, "token_file": wrong}, "the token is wrong"),
        ({"tls": Authority(tmp_path / "other").issue("x"), "token_file": tokens}, "certificate"),
    ):
        with pytest.raises(oarlock.UsageError, match=message):
            await members.connect(**options).query(Office.total)
    with pytest.raises(oarlock.UsageError, match="use an https URL"):
        await oarlock.connect(Office, members.urls["a"].replace("https", "http"), request_timeout=60)

    client, operator = members.connect(tls=tls, token_file=tokens), members.connect(tls=tls, token_file=admin)
    assert await client.query(Office.total) == 0
    nobody = f"http://127.0.0.1:{members.ports.take()}"
    for call in (client.snapshot(), client.upgrade(), client.remove("a"), client.add_member("b", nobody)):
        with pytest.raises(oarlock.UsageError, match="may not administer"):
            await call
    await operator.add_member("b", nobody, learner=True)
    await operator.remove("b")
    assert await operator.snapshot() > 0
    with pytest.raises(oarlock.UsageError, match="cannot write a backup"):
        await operator._access.ask(lambda left: WriteSnapshot(bytes(tmp_path / "backup"), left), 60)

    write(tokens, f"{TOKEN}\n{'w' * 32}\n")  # a rotation needs no restart
    assert await members.connect(tls=tls, token_file=wrong).query(Office.total) == 0


@pytest.mark.slow
async def test_mutual_tls_rejects_clients_without_a_trusted_certificate(
    members: Members, tmp_path: Path
) -> None:
    authority = Authority(tmp_path / "certificates")
    await members.start(scheme="https", serve_tls=authority.issue("a"))
    trust = str(authority.file)
    foreign = msgspec.structs.replace(Authority(tmp_path / "other").issue("x"), trusted_ca_file=trust)
    for tls in (oarlock.Certificates(trusted_ca_file=trust), foreign, authority.issue("old", days=-1)):
        with pytest.raises(oarlock.UsageError, match="reject this client"):
            await members.connect(tls=tls).query(Office.total)
    assert await members.connect(tls=authority.issue("client")).query(Office.total) == 0


@pytest.mark.slow
def test_unprotected_settings_are_rejected_before_anything_listens_or_connects(tmp_path: Path) -> None:
    token, short = write(tmp_path / "token", TOKEN), write(tmp_path / "short", "secret")
    own = oarlock.Certificates(cert_file="cert", key_file="key")
    anyone = msgspec.structs.replace(own, client_cert_auth=True)  # of any public authority
    for options, message in (
        ({"serve": "http://0.0.0.0:1", "token_file": token}, "open to the network"),
        ({"serve": "https://0.0.0.0:1", "tls": own}, "open to the network"),
        (
            {"serve": "https://0.0.0.0:1", "tls": msgspec.structs.replace(own, trusted_ca_file="ca")},
            "serve_tls=",
        ),
        ({"serve": "https://0.0.0.0:1", "tls": anyone}, "open to the network"),
        ({"serve": "https://0.0.0.0:1", "tls": own, "admin_token_file": token}, "open to the network"),
        ({"serve": "https://0.0.0.0:1", "token_file": token}, "needs tls="),
        ({"serve": "http://127.0.0.1:1", "token_file": short}, "16 to 1024 characters"),
        ({"serve": "http://127.0.0.1:1", "token_file": token, "admin_token_file": token}, "share a token"),
        ({"token_file": token}, "need serve"),
    ):
        with pytest.raises(oarlock.UsageError, match=message):
            oarlock.Replica(
                Office(), name="a", data_dir=None, initial_cluster="a=http://127.0.0.1:2", **options
            )
    with pytest.raises(oarlock.UsageError, match="only accept https"):
        oarlock.connect(Office, "http://member.invalid:1", token_file=token)
    with pytest.raises(oarlock.UsageError, match="verify=False"):
        oarlock.connect(Office, "https://member.invalid:1", tls=oarlock.Certificates(verify=False))
    endpoints = endpoints_module.Endpoints(["https://a.invalid:1"], oarlock.Certificates(), "")
    offered = ["http://b.invalid:1", "https://127.0.0.1:1", "nonsense", "https://c.invalid:1"]
    endpoints.learn(endpoints.given[0], offered)
    assert endpoints.learned == [parse_peer_url("https://c.invalid:1")]


def test_a_remote_client_only_rebuilds_exceptions_that_it_expects() -> None:
    find = known_to([Office()])
    for error in (KeyError("a"), Overdrawn("a"), oarlock.Busy("a")):
        assert repr(Failure.of(error).exception(find)) == repr(error)
    for error in (subprocess.SubprocessError("a"), SystemExit(1), StopAsyncIteration()):
        assert type(Failure.of(error).exception(find)) is oarlock.CommandFailed


@executes
async def test_requests_that_would_bypass_the_log_or_stop_the_members_are_rejected(members: Members) -> None:
    replica = await members.start(kind=Dict[str, Any])
    link = (await members.connect(kind=Dict[str, Any]))._access
    deep = msgspec.msgpack.encode(("set", ["a", msgspec.Raw(b"\x91" * 400 + b"\x00")]))
    for request, message in (
        (Query(encode_call(Dict.set, ("a", 1), {}, replica.machine), 0.0, 60), "no query 'set'"),
        (Submit(deep, 60), "nested more than"),
        (Submit(msgspec.msgpack.encode(("machine/switch", [2])), 60), "no command"),
        (Submit(msgspec.msgpack.encode(("oarlock/enable", [])), 60), "only a member"),
    ):
        with pytest.raises(oarlock.UsageError, match=message):
            await link.ask(lambda _, request=request: request, 60)
    assert await replica.query(Dict.size) == 0


@pytest.mark.slow
@in_process
async def test_connections_sessions_waits_and_versions_are_bounded(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "CONNECTIONS_PER_HOST_MAX", 2)
    monkeypatch.setattr(listener, "SESSIONS_PER_CONNECTION_MAX", 2)
    monkeypatch.setattr(listener, "SESSIONS_PER_HOST_MAX", 3)
    monkeypatch.setattr(connection, "WAITS_MAX", 0)
    await members.start()
    one, other = await members.connect(), await members.connect()
    third = members.connect()
    with pytest.raises(oarlock.RequestTimeout):
        await third.wait_for_leader(0.01)

    async def turned_away() -> bool:
        return "too many connections from this host" in third._access.link.obstacle()

    await eventually(turned_away)
    sessions = [await each.session() for each in (one, one, other)]
    for client, who in ((one, "client"), (other, "host")):
        with pytest.raises(oarlock.Busy, match=f"this {who} has"):
            await client.session()
    await sessions[0].close()
    await other.session()
    with pytest.raises(oarlock.Busy, match="waits in progress"):
        await one._access.wait(b"", b"", False, 60)
    monkeypatch.setattr(endpoints_module, "OLDEST_VERSION", 7)
    with pytest.raises(oarlock.UsageError, match="upgrade Oarlock on the older side"):
        await members.connect()


@pytest.mark.slow
@in_process
async def test_an_expired_session_leaves_the_quota(members: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "SESSIONS_PER_CONNECTION_MAX", 1)
    await members.start()
    client = await members.connect()
    await client._access.send(encode_open(1), PATIENCE)

    async def opens() -> bool:
        await client._access.send(encode_close(0), PATIENCE)  # Sessions only expire with a command.
        try:
            return bool(await client._access.send(encode_open(1), PATIENCE))
        except oarlock.Busy:
            return False

    await eventually(opens)


@pytest.mark.slow
async def test_the_command_line_calls_methods_with_json(members: Members, capsys: Any) -> None:
    await members.start()

    async def call(*arguments: str) -> tuple[int, str]:
        options = ["--endpoints", members.urls["a"], "--timeout", "60"]
        code = await asyncio.to_thread(run, ["replica", "call", *arguments, *options])
        output = capsys.readouterr()
        return code, output.out + output.err

    assert await call("hits.add", "oar", "5") == (0, "5\n")
    assert await call("hits.add", '"oar"', "-1", "ttl=3600") == (0, "4\n")
    assert await call("settings.update", '{"a": 1}') == (0, "null\n")
    assert await call("hits.most_common", "count=1") == (0, '[["oar",4]]\n')
    assert await call("oarlock/locks.holders", "door") == (0, "{}\n")
    for text in ("-x7h", "-help", "4711", "1.50", "true", "NaN"):
        assert await call("hits.add", text, "5") == (0, "5\n")
        assert await call("hits.add", f'"{text}"', "1") == (0, "6\n")
    for arguments, message in (
        (["hits.add", "-h", "5"], "put -- before"),
        (["hits.add", "null", "5"], "write a JSON string"),
        (["hits.add", "--oar", "5"], "No such option"),
        (["spend", "oar", "9"], "Overdrawn: oar"),
        (["spend", "oar", "many"], "argument amount does not match"),
        (["spend", "oar"], "missing a required argument"),
        (["settings.update", "{a: 1}"], "not valid JSON"),
        (["__init__"], "it has hits.add, "),
    ):
        code, output = await call(*arguments)
        assert code != 0
        assert message in output


@pytest.mark.slow
@local_state
async def test_a_client_does_not_use_its_session_in_a_cluster_that_was_bootstrapped_again(
    members: Members,
) -> None:
    replica = await members.start()

    async def has_history() -> bool:
        return bool(replica._access.running().committed_configuration.history)

    await eventually(has_history)
    old = members.connect()
    await old.part(old.machine.hits).submit(Counter.add, "a")
    await members.stop("a")
    shutil.rmtree(members.directory / "a")
    await members.start()
    new = members.connect()
    for _ in range(2):
        await new.part(new.machine.hits).submit(Counter.add, "b", 100)
    with pytest.raises(oarlock.UsageError, match="another cluster"):
        await old.part(old.machine.hits).submit(Counter.add, "a")


@pytest.mark.slow
@plain_only
async def test_a_comment_in_a_token_file_is_not_a_token(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    comments = [
        "# Ansible managed",
        f"#{ADMIN_TOKEN}",
        "; managed by Puppet",
        "\ufeff// do not edit this file",
    ]
    tokens = write(tmp_path / "tokens", "\r\n".join([*comments, f"{TOKEN}  # the web servers"]))
    await members.start(token_file=tokens)
    for comment in comments:
        with monkeypatch.context() as patch:
            patch.setattr(endpoints_module, "read_tokens", lambda path, comment=comment: [comment])
            with pytest.raises(oarlock.UsageError, match="the token is wrong"):
                await members.connect(token_file=tokens)
    for path in (tokens, write(tmp_path / "own", f" # mine\n{TOKEN}")):
        assert await members.connect(token_file=path).query(Office.total) == 0
    with pytest.raises(oarlock.UsageError, match="there is no token"):
        members.connect(token_file=write(tmp_path / "none", f"#{TOKEN}"))


@plain_only
async def test_a_client_keeps_its_token_while_the_file_is_being_replaced(
    members: Members, tmp_path: Path
) -> None:
    await members.start(token_file=write(tmp_path / "tokens", TOKEN))
    client = members.connect(token_file=write(tmp_path / "own", TOKEN))
    write(tmp_path / "own", "")
    assert await client.query(Office.total) == 0
