"""`oarlock.Replica` over real sockets and real disks."""

import asyncio
import contextlib
import errno
import re
import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.library.identity import cluster_id, member_id
from oarlock.server.processes import PortReservation
from oarlock.storage import files
from oarlock.tls.authority import Authority
from tests.harness.members import Members
from tests.library.counters import Counter, counter_for
from tests.polling import PATIENCE, comes_below, comes_true, until
from tests.setups.marks import executes, in_process, local_state, plain_only
from tests.setups.setup import Setup

pytestmark = pytest.mark.setups(sqlite=True)

PEERS = {"a": "http://127.0.0.1:7001", "b": "http://127.0.0.1:7002", "c": "http://127.0.0.1:7003"}


@pytest.fixture(autouse=True)
def _skip_disk_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    """The disk may be busy for longer than an election timeout."""
    for name in ("write_through", "fdatasync"):
        monkeypatch.setattr(files.RealFile, name, getattr(files.UnsyncedFile, name))
    monkeypatch.setattr(files.RealFiles, "sync_dir", files.UnsyncedFiles.sync_dir)


class Other(oarlock.StateMachine):
    @oarlock.command
    def add(self, amount: int) -> int:
        return amount


@pytest.fixture
async def team(tmp_path: Path, setup: Setup) -> AsyncIterator[Members]:
    async with Members.at(tmp_path, counter_for(setup), "abc") as team:
        yield team


@pytest.fixture
def port() -> Iterator[int]:
    with contextlib.closing(PortReservation()) as ports:
        yield ports.take()


async def test_a_single_member_keeps_its_state_over_a_restart(
    tmp_path: Path, port: int, setup: Setup
) -> None:
    peers = {"a": f"http://127.0.0.1:{port}"}
    for total in (5, 10):
        async with oarlock.Replica(
            counter_for(setup)(), name="a", data_dir=tmp_path / "a", initial_cluster=peers
        ) as replica:
            assert await replica.submit(Counter.add, 5) == total
            assert await replica.query(Counter.read) == total


async def test_a_relative_data_directory_does_not_move_when_the_process_changes_directory(
    tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, elsewhere = tmp_path / "home", tmp_path / "elsewhere"
    home.mkdir()
    elsewhere.mkdir()
    monkeypatch.chdir(home)
    peers = {"a": f"http://127.0.0.1:{port}"}
    replica = oarlock.Replica(Counter(), name="a", data_dir="data/a", initial_cluster=peers)
    monkeypatch.chdir(elsewhere)
    async with replica:
        await replica.submit(Counter.add, 5)
    assert (home / "data" / "a" / "IDENTITY").exists()
    assert list(elsewhere.iterdir()) == []


async def test_every_member_accepts_commands_and_queries(team: Members) -> None:
    await team.start("abc")
    for total, member in enumerate(team.running.values(), start=1):
        assert await member.submit(Counter.add, 1) == total
        for other in team.running.values():
            assert await other.query(Counter.read) == total


async def test_members_agree_on_the_leader(team: Members) -> None:
    await team.start("abc")
    members = team.running.values()

    async def agreed() -> None:
        for member in members:
            await member.wait_for_leader()
        [leader] = {member.leader for member in members}
        assert [member.name for member in members if member.is_leader] == [leader]

    await comes_true(agreed, ValueError)


@pytest.mark.slow
async def test_a_restarted_cluster_keeps_its_state_even_with_new_addresses(team: Members) -> None:
    await (await team.start("abc")).submit(Counter.add, 7)
    await team.close()
    team.peers = {name: f"http://127.0.0.1:{team.ports.take()}" for name in "abc"}
    member = await team.start("abc", initial_cluster=",".join(f"{k}={v}" for k, v in team.peers.items()))
    assert await member.query(Counter.read) == 7


@pytest.mark.slow
async def test_a_member_that_was_down_catches_up(team: Members) -> None:
    await team.start("abc")
    leader = await team.leader()
    away = team.running.pop(leader.name)
    await away.close()
    for member in team.running.values():
        await member.submit(Counter.add, 1)
    assert await (await team.start(away.name)).query(Counter.read) == 2


@pytest.mark.slow
async def test_without_a_majority_requests_time_out_and_peek_still_works(team: Members, setup: Setup) -> None:
    member = await team.start("abc")
    await member.submit(Counter.add, 3)
    for name in [name for name in team.running if name != member.name]:
        await team.running.pop(name).close()
    with pytest.raises(oarlock.RequestTimeout) as write:
        await member.within(0.2).submit(Counter.add, 1)
    assert write.value.seconds == 0.2
    with pytest.raises(oarlock.RequestTimeout) as read:
        await member.within(0.2).query(Counter.read)
    assert read.value.outcome_unknown is False
    await until(lambda: member.leader is None)
    with pytest.raises(
        oarlock.RequestTimeout, match=rf"nothing was done: . at {team.peers['a'][:16]}.*; . at"
    ):
        await member.wait_for_leader(0.2)
    if setup.has_local_state:
        assert member.peek(Counter.read) == 3


async def test_a_failed_command_reports_its_exception(team: Members) -> None:
    member = await team.start("abc")
    with pytest.raises(oarlock.CommandFailed, match="ValueError: the total must not be negative") as error:
        await member.submit(Counter.add, -1)
    assert isinstance(error.value.__cause__, ValueError)
    assert await member.query(Counter.read) == 0


@in_process
async def test_in_memory_members_need_no_directory(team: Members) -> None:
    member = await team.start("abc", data_dir=None)
    assert await member.submit(Counter.add, 1) == 1
    assert list(team.directory.iterdir()) == []


@local_state
async def test_a_disk_failure_stops_the_member_and_is_reported(
    team: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    team.peers = {"a": team.peers["a"]}
    member = await team.start("a")
    assert not member.failed.done()

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    for operation in ("pwrite", "write_through", "fdatasync"):
        monkeypatch.setattr(files.RealFile, operation, fail)
    with pytest.raises(oarlock.Stopped) as error:
        await member.submit(Counter.add, 1)
    assert error.value.outcome_unknown is True
    assert isinstance(await member.failed, oarlock.DiskFailure)
    assert not member.is_leader
    assert member.leader is None
    with pytest.raises(oarlock.Stopped, match="the disk failed"):
        await member.query(Counter.read)
    with pytest.raises(oarlock.Stopped, match="the disk failed"):
        member.peek(Counter.read)
    monkeypatch.undo()
    await team.close()
    assert await (await team.start("a")).query(Counter.read) in (0, 1)


async def test_a_time_limit_for_watching_a_member_does_not_stop_it(team: Members) -> None:
    team.peers = {"a": team.peers["a"]}
    member = await team.start("a", data_dir=None)
    for _ in range(2):
        for end in (member.failed, member.removed):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(end, 0.01)
    assert await member.submit(Counter.add, 1) == 1
    assert not member.failed.done()


@in_process
async def test_a_replica_can_be_started_only_once(team: Members) -> None:
    team.peers = {"a": team.peers["a"]}
    unstarted = team.make("a")
    with pytest.raises(oarlock.Stopped, match="was not started"):
        await unstarted.submit(Counter.add, 1)
    await unstarted.close()

    member = await team.start("a")
    with pytest.raises(oarlock.UsageError, match="started only once"):
        await member.start()
    assert await member.submit(Counter.add, 1) == 1, "the first start is unaffected"
    await member.close()
    await member.close()
    for request in (member.submit(Counter.add, 1), member.query(Counter.read), member.wait_for_leader()):
        with pytest.raises(oarlock.Stopped):
            await request
    with pytest.raises(oarlock.Stopped):
        member.peek(Counter.read)
    assert not member.is_leader


async def test_a_replica_that_waits_for_other_members_can_be_closed() -> None:
    replica = oarlock.Replica(
        Counter(), name="d", data_dir=None, join="http://127.0.0.1:1", peer_url="http://127.0.0.1:2"
    )
    starting = asyncio.create_task(replica.start())
    await asyncio.sleep(0.01)
    await replica.close()
    with pytest.raises(oarlock.Stopped, match="closed"):
        await asyncio.wait_for(starting, PATIENCE)


@plain_only
async def test_only_methods_of_the_replicated_class_are_accepted(team: Members) -> None:
    team.peers = {"a": team.peers["a"]}
    member = await team.start("a")
    mistakes: list[Any] = [Other.add, Counter().add, Counter.read, "add", print, None]
    complaint = "is not a method of Counter|not a part of the Counter that the replica runs"
    for mistake in mistakes:
        with pytest.raises(oarlock.UsageError, match=complaint + "|is not a command"):
            await member.submit(mistake, 1)
    for mistake in (*mistakes[:2], Counter.add):
        with pytest.raises(oarlock.UsageError, match=complaint + "|is not a query"):
            await member.query(mistake)
        with pytest.raises(oarlock.UsageError, match=complaint + "|is not a query"):
            member.peek(mistake)
    with pytest.raises(oarlock.UsageError, match="Expected `int`, got `str`"):
        await member.submit(Counter.add, "5")  # type: ignore[arg-type]
    with pytest.raises(oarlock.UsageError, match="positive number of seconds"):
        member.within(0)
    assert member.peek(Counter.read) == 0


@plain_only
async def test_wrong_arguments_of_a_query_are_refused_before_any_message(team: Members) -> None:
    unstarted = team.make("a")
    with pytest.raises(oarlock.UsageError, match="too many positional arguments"):
        await unstarted.query(Counter.read, 1)  # type: ignore[call-arg]


@plain_only
def test_a_state_machine_cannot_be_given_to_two_replicas(team: Members) -> None:
    """Each replica would apply every command to it."""
    counter = Counter()
    first = oarlock.Replica(counter, name="a", data_dir=None, initial_cluster=PEERS)
    with pytest.raises(oarlock.UsageError, match="was already given to a Replica"):
        oarlock.Replica(counter, name="b", data_dir=None, initial_cluster=PEERS)
    assert repr(first) == "<Replica 'a' of Counter, leader: None>"


def test_request_errors_say_whether_the_command_may_still_be_applied() -> None:
    assert oarlock.OutcomeUnknown("lost").outcome_unknown
    assert oarlock.Stopped(outcome_unknown=True).outcome_unknown
    assert not oarlock.Busy("later").outcome_unknown


@pytest.mark.slow
async def test_with_certificates_members_connect_and_others_are_refused(
    team: Members, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    certificates = Authority(tmp_path / "ca").issue("member")
    team.peers = {name: url.replace("http:", "https:") for name, url in team.peers.items()}
    first = await team.start("abc", tls=certificates)
    await first.submit(Counter.add, 5)
    url = f"https://127.0.0.1:{team.ports.take()}"
    await first.add_member("d", url)
    joins = {"initial_cluster": None, "join": team.peers["a"], "peer_url": url}
    newcomer = await team.start("d", **joins, tls=certificates)
    assert await newcomer.query(Counter.read) == 5
    await team.running.pop("b").close()
    stranger = Authority(tmp_path / "stranger").issue("member")
    trusting = msgspec.structs.replace(stranger, trusted_ca_file=certificates.trusted_ca_file)
    team.running["b"] = team.make("b", tls=trusting)
    await team.running["b"].start()
    with pytest.raises(oarlock.RequestTimeout):
        await team.running["b"].within(1).query(Counter.read)
    await until(lambda: "failed: its certificate is not accepted: " in caplog.text)


@plain_only
class TestWrongUse:
    """Each mistake is reported in one line."""

    @pytest.mark.parametrize(
        ("options", "complaint"),
        [
            ({"name": "x"}, "name 'x' is not in initial_cluster, which has "),
            (
                {"initial_cluster": {}},
                "initial_cluster must not be empty: give the name and peer URL of every",
            ),
            ({"initial_cluster": ""}, "initial_cluster must not be empty"),
            ({"initial_cluster": "a"}, "initial_cluster: 'a': write name=http://host:port"),
            ({"initial_cluster": "a=http://h:1,a=http://h:2"}, "a name is listed twice"),
            ({"initial_cluster": "a=http://h:1,b=http://h:1"}, "two members have the same URL: 'a' and 'b'"),
            ({"initial_cluster": ["a=http://h:1"]}, "initial_cluster: write {name: url, …} or 'name=http://"),
            ({"initial_cluster": {"a": ["http://h:1"]}}, "initial_cluster: 'a': write name=http://host:port"),
            ({"initial_cluster": {"a": "h:1"}}, "peer URL 'h:1': the scheme must be http"),
            ({"initial_cluster": {"a": "http://h"}}, "peer URL 'http://h': there is no port"),
            ({"initial_cluster": {"a": "https://h:1"}}, "https://h:1 needs tls=oarlock.Certificates(cert_f"),
            ({"listen": "0.0.0.0:1"}, "peer URL '0.0.0.0:1'"),
            (
                {"initial_cluster": None},
                "give either initial_cluster, to bootstrap a cluster, or join, to join one",
            ),
            ({"join": "http://h:1"}, "give either"),
            ({"peer_url": "http://h:1"}, "peer_url is only for join"),
            ({"initial_cluster": None, "join": "http://h:1"}, "join needs peer_url"),
            ({"initial_cluster": None, "join": [], "peer_url": "http://h:1"}, "join must not be empty"),
            ({"initial_cluster": None, "join": "h:1", "peer_url": "http://h:1"}, "peer URL 'h:1'"),
            (
                {"initial_cluster": None, "join": "http://h:1", "name": "", "peer_url": "http://h:1"},
                "name must not be empty",
            ),
            ({"election_timeout": 0.05}, "heartbeat_interval (0.05 s) must be above 0 and below election"),
            ({"request_timeout": 0.0}, "request_timeout must be a positive number of seconds, not 0.0"),
        ],
    )
    def test_an_invalid_argument_is_named(self, options: dict[str, Any], complaint: str) -> None:
        arguments = {"name": "a", "data_dir": "unused", "initial_cluster": PEERS, **options}
        with pytest.raises(oarlock.UsageError) as error:
            oarlock.Replica(Counter(), **arguments)
        assert complaint in str(error.value)
        assert "\n" not in str(error.value)

    @pytest.mark.parametrize(("options", "seconds"), [({}, 0.02), ({"request_timeout": 0.03}, 0.03)])
    async def test_the_timeout_of_the_limits_applies_unless_another_is_given(self, team, options, seconds):
        limits = oarlock.RuntimeLimits(request_timeout=0.02)
        place = {"name": "a", "data_dir": None, "initial_cluster": team.peers}
        async with oarlock.Replica(Counter(), **place, limits=limits, **options) as alone:
            with pytest.raises(oarlock.RequestTimeout, match=f" {seconds} s"):
                await alone.submit(Counter.add, 1)

    async def test_a_port_in_use_is_named_and_the_data_directory_is_released(self, team: Members) -> None:
        taken = await asyncio.start_server(lambda *_: None, "127.0.0.1", 0)
        port = taken.sockets[0].getsockname()[1]
        with pytest.raises(oarlock.UsageError, match=f"127.0.0.1:{port}: the port is in use"):
            await team.make("a", listen=f"http://127.0.0.1:{port}").start()
        taken.close()
        await taken.wait_closed()
        team.peers = {"a": team.peers["a"]}
        with pytest.raises(oarlock.DataDirError, match=r"belongs to cluster .* and its log is empty"):
            await team.make("a").start()

    @pytest.mark.parametrize(("options", "complaint"), [({"name": "b"}, "belongs to member 'a', not to 'b'")])
    async def test_the_data_directory_of_another_member_is_refused(
        self, team: Members, options: dict[str, Any], complaint: str
    ) -> None:
        async with team.make("a"):
            pass
        arguments = {"name": "a", "initial_cluster": team.peers, "data_dir": team.directory / "a", **options}
        arguments["listen"] = team.peers["a"]
        with pytest.raises(oarlock.DataDirError, match=complaint) as error:
            await oarlock.Replica(Counter(), **arguments).start()
        assert str(team.directory / "a") in str(error.value)
        assert "\n" not in str(error.value)

    async def test_a_data_directory_in_use_is_refused(self, team: Members) -> None:
        async with team.make("a"):
            with pytest.raises(oarlock.DataDirError, match=r"in use by process \d+: .* shared=True"):
                await team.make("a").start()

    async def test_a_data_directory_that_cannot_be_created_is_refused(self, team: Members) -> None:
        (team.directory / "file").write_text("")
        with pytest.raises(oarlock.DataDirError, match="cannot use this data directory"):
            await team.make("a", data_dir=team.directory / "file" / "a").start()


def test_ids_are_derived_only_from_names_and_token() -> None:
    """If this test has to change, existing clusters can no longer be started."""
    assert member_id("oarlock", "a") == 0xC7612415293AE682
    assert cluster_id("oarlock", "abc") == 0xD94E96C89488E544
    assert cluster_id("oarlock", "cab") == cluster_id("oarlock", "abc")
    assert cluster_id("oarlock", ["ab", "c"]) != cluster_id("oarlock", ["a", "bc"])
    ids = {member_id(token, name) for token in ("t", "u") for name in ("a", "b", "c")}
    assert len(ids) == 6
    assert all(0 < id_ < 1 << 64 for id_ in ids)


# ---- Membership


SOON = oarlock.SnapshotPolicy(entries=20, ratio=0.0, trailing_entries=5)


async def enter(
    team: Members, name: str, by: oarlock.Replica[Counter], **options: Any
) -> oarlock.Replica[Counter]:
    """Add a member, start it with one address of the cluster, and wait until it votes."""
    url = team.peers[name] = f"http://127.0.0.1:{team.ports.take()}"
    id_ = await by.add_member(name, url)
    team.running[name] = member = team.make(
        name, initial_cluster=None, join=team.peers[by.name], peer_url=url, **options
    )
    await member.start()
    await until(lambda: any(info.id == id_ and info.voter for info in member.members))
    return member


def names(member: oarlock.Replica[Counter]) -> set[str]:
    return {info.name for info in member.members}


@pytest.mark.slow
@executes
async def test_a_cluster_grows_from_one_member_to_three(team: Members) -> None:
    team.peers = {"a": team.peers["a"]}
    first = await team.start("a")
    await first.submit(Counter.add, 1)
    second = await enter(team, "b", first)
    third = await enter(team, "c", second)
    for member in (first, second, third):
        assert await member.query(Counter.read) == 1
        assert names(member) == {"a", "b", "c"}
        assert all(info.voter and not info.joining for info in member.members)
    assert {info.peer_urls for info in first.members} == {(url,) for url in team.peers.values()}


@pytest.mark.slow
@executes
async def test_a_restarted_member_takes_its_identity_from_its_data_directory(team: Members) -> None:
    team.peers = {"a": team.peers["a"]}
    first = await team.start("a")
    second = await enter(team, "b", first)
    third = await enter(team, "c", second)
    await third.submit(Counter.add, 3)
    await team.close()
    # The arguments may be those of the first start, or may list all members.
    everyone = dict(team.peers)
    team.running["a"] = team.make("a", initial_cluster={"a": everyone["a"]})
    team.running["b"] = team.make("b", initial_cluster=everyone)
    team.running["c"] = team.make("c", initial_cluster=None, join=everyone["a"], peer_url=everyone["c"])
    for member in team.running.values():
        await member.start()
    for member in team.running.values():
        assert await member.query(Counter.read) == 3


@pytest.mark.slow
@executes
async def test_a_new_member_receives_a_snapshot_if_the_log_was_compacted(team: Members, setup: Setup) -> None:
    team.machine = counter_for(setup, snapshots=True)
    team.peers = {"a": team.peers["a"]}
    first = await team.start("a", snapshots=SOON)
    for _ in range(200):
        await first.submit(Counter.add, 1)
    await until(lambda: first.status().first_index > 100)
    second = await enter(team, "b", first, snapshots=SOON)
    assert await second.query(Counter.read) == 200
    assert second.status().snapshot.index > 0
    await team.close()
    for name in "ab":
        settings: dict[str, Any] = {"initial_cluster": {"a": team.peers["a"]}}
        if name == "b":
            settings = {"initial_cluster": None, "join": team.peers["a"], "peer_url": team.peers["b"]}
        team.running[name] = team.make(name, snapshots=SOON, **settings)
        await team.running[name].start()
    assert await team.running["b"].query(Counter.read) == 200


@pytest.mark.slow
async def test_a_removed_member_stops_and_its_name_can_be_used_again(team: Members) -> None:
    first = await team.start("abc")
    gone = team.running.pop("b")
    await first.remove("b")
    await asyncio.wait_for(gone.removed, PATIENCE)
    with pytest.raises(oarlock.Stopped, match="was removed from the cluster"):
        await gone.submit(Counter.add, 1)
    await gone.close()
    assert names(first) == {"a", "c"}
    back = await enter(team, "b", first, data_dir=team.directory / "b2")
    assert await back.submit(Counter.add, 1) == 1
    assert names(back) == {"a", "b", "c"}


@pytest.mark.slow
async def test_a_learner_is_promoted_on_request(team: Members) -> None:
    first = await team.start("abc")
    url = team.peers["d"] = f"http://127.0.0.1:{team.ports.take()}"
    await first.add_member("d", url, learner=True)
    with pytest.raises(oarlock.ChangeRefused) as refusal:
        await first.promote("d")
    assert refusal.value.reason is oarlock.ChangeReason.NOT_CAUGHT_UP
    learner = team.running["d"] = team.make("d", initial_cluster=None, join=team.peers["a"], peer_url=url)
    await learner.start()
    await learner.submit(Counter.add, 1)

    await comes_true(lambda: learner.promote("d"), oarlock.ChangeRefused)
    assert all(info.voter for info in learner.members)


@pytest.mark.slow
async def test_two_members_are_replaced_in_one_step(team: Members) -> None:
    first = await team.start("cba")
    await first.submit(Counter.add, 1)
    new = {name: f"http://127.0.0.1:{team.ports.take()}" for name in "de"}
    lines: list[str] = []
    change = asyncio.ensure_future(
        first.change_members(add=new, remove=["b", "c"], timeout=60, progress=lines.append)
    )
    await until(lambda: bool(lines))
    for name, url in new.items():
        team.running[name] = team.make(name, initial_cluster=None, join=team.peers["a"], peer_url=url)
        await team.running[name].start()
    await change
    assert names(first) == {"a", "d", "e"}
    assert lines[0].startswith("added as learners, start them now: d, e")
    assert lines[-1] == "done"
    assert await team.running["d"].query(Counter.read) == 1


@pytest.mark.slow
async def test_a_member_returns_after_all_others_were_replaced(team: Members) -> None:
    founders = dict(team.peers)
    first = await team.start("cba")
    await team.running.pop("c").close()
    new = await enter(team, "d", first)
    await enter(team, "e", first)
    for name in "ab":
        await new.remove(name)
        await team.running.pop(name).close()
    assert await new.submit(Counter.add, 1) == 1
    back = team.running["c"] = team.make("c", initial_cluster=founders)
    await back.start()
    assert await back.query(Counter.read) == 1
    await team.running.pop("e").close()
    assert await back.submit(Counter.add, 1) == 2, "it votes"


async def test_invalid_membership_changes_are_refused_with_the_reason(team: Members) -> None:
    first = await team.start("abc")
    with pytest.raises(oarlock.UsageError, match="there is no member 'x'; the members are a, b, c"):
        await first.remove("x")
    with pytest.raises(oarlock.UsageError, match="there is no port"):
        await first.add_member("x", "http://h")
    with pytest.raises(oarlock.UsageError, match="needs a name"):
        await first.add_member("", "http://h:1")
    with pytest.raises(oarlock.ChangeRefused) as refusal:
        await first.add_member("b", "http://127.0.0.1:1")
    assert refusal.value.reason is oarlock.ChangeReason.ALREADY_THERE


@pytest.mark.slow
@plain_only
async def test_a_member_that_was_not_added_is_refused_with_instructions(team: Members) -> None:
    await team.start("abc")
    stranger = team.make(
        "x", initial_cluster=None, join=team.peers["a"], peer_url=f"http://127.0.0.1:{team.ports.take()}"
    )
    with pytest.raises(oarlock.UsageError, match=r"no member with the peer URL .*: add it first"):
        await stranger.start()


# ---- Leadership


@pytest.mark.slow
@executes
async def test_only_the_leader_can_transfer_leadership(team: Members) -> None:
    await team.start("abc")

    async def handed_over() -> None:
        leader, other = await team.leader(), await team.follower()
        with pytest.raises(oarlock.NotLeader):
            await other.transfer_leadership()
        assert await leader.transfer_leadership(other.name) == other.name
        assert other.is_leader
        assert await leader.submit(Counter.add, 0) == 0
        assert await other.transfer_leadership() != other.name

    await comes_true(handed_over, oarlock.ChangeRefused, oarlock.NotLeader)


@pytest.mark.slow
async def test_a_leader_that_is_closed_hands_over_without_an_election_timeout(team: Members) -> None:
    await team.start("abc", election_timeout=2.0)
    clock = asyncio.get_running_loop().time

    async def pause() -> float:
        leader, other = await team.leader(), await team.follower()
        del team.running[leader.name]
        began = clock()
        await leader.close()
        led = any(member.is_leader for member in team.running.values())  # before the old leader had stopped
        await other.submit(Counter.add, 1)
        seconds = clock() - began
        await team.start(leader.name, election_timeout=2.0)
        assert led
        return seconds

    await comes_below(1.5, lambda: comes_true(pause))


@pytest.mark.slow
@local_state
async def test_a_closing_leader_does_not_hand_over_to_a_closed_member(team: Members) -> None:
    """The leader heard from the closed member only a moment ago."""
    await team.start("abc", election_timeout=5.0)
    leader = next(member for member in team.running.values() if member.is_leader)
    if leader.name == "c":  # between equal members, the leader chooses this one
        leader = team.running[await leader.transfer_leadership("b")]
    last = next(member for member in team.running.values() if member.name not in ("c", leader.name))
    await team.running["c"].close()
    await leader.close()
    assert last.is_leader


async def test_the_member_with_the_highest_priority_becomes_leader(team: Members) -> None:
    options = {"election_timeout": 0.2, "heartbeat_interval": 0.02}
    for name in "abc":
        team.running[name] = team.make(name, priority=5 if name == "b" else None, **options)
        await team.running[name].start()
    preferred = team.running["b"]
    await until(lambda: preferred.is_leader and [info.priority for info in preferred.members].count(5) == 1)


@pytest.mark.slow
async def test_lease_reads_are_answered(team: Members) -> None:
    member = await team.start("abc", lease_reads=True)
    for total in range(1, 20):
        assert await member.submit(Counter.add, 1) == total
        for other in team.running.values():
            assert await other.query(Counter.read) == total


# ---- Stale reads and sessions


@local_state
async def test_a_stale_query_needs_no_majority_soon_after_a_confirmed_query(team: Members) -> None:
    member = await team.start("abc")
    await member.submit(Counter.add, 3)
    await member.query(Counter.read)
    for name in [name for name in team.running if name != member.name]:
        await team.running.pop(name).close()
    assert await member.stale(600.0).within(0.2).query(Counter.read) == 3
    with pytest.raises(oarlock.RequestTimeout):
        await member.within(0.2).stale(0.001).query(Counter.read)
    with pytest.raises(oarlock.UsageError, match="max_staleness must be a positive number"):
        member.stale(0)


@pytest.mark.slow
async def test_a_session_executes_commands_once_and_can_be_resumed_by_another_member(team: Members) -> None:
    member = await team.start("abc")
    other = next(one for one in team.running.values() if one is not member)
    async with await member.session() as session:
        assert await session.submit(Counter.add, 5) == 5
        assert sorted(await asyncio.gather(*(session.submit(Counter.add, 1) for _ in range(5)))) == [
            6,
            7,
            8,
            9,
            10,
        ]
        assert session.next_serial == 7
        again = other.resume_session(session.id, 6)
        assert await again.submit(Counter.add, 1) in range(6, 11), "the original answer"
        assert await other.query(Counter.read) == 10
        assert await again.submit(Counter.add, 1) == 11
        with pytest.raises(oarlock.CommandFailed, match="must not be negative"):
            await again.submit(Counter.add, -100)
        with pytest.raises(oarlock.UsageError, match="is not a method"):
            await again.submit(Other.add, 1)  # type: ignore[arg-type]
        await again.leave()
    with pytest.raises(oarlock.SessionExpired):
        await session.submit(Counter.add, 1)
    with pytest.raises(oarlock.SessionExpired):
        await other.resume_session(session.id, 20).submit(Counter.add, 1)
    assert await other.query(Counter.read) == 11


async def test_a_session_repeats_commands_when_the_leader_changes(team: Members) -> None:
    await team.start("abc", election_timeout=0.2, heartbeat_interval=0.02)
    leader, other = await team.leader(), await team.follower()
    async with await other.session() as session:
        pending = [asyncio.ensure_future(session.submit(Counter.add, 1)) for _ in range(50)]
        await asyncio.sleep(0)
        await team.running.pop(leader.name).close()
        assert sorted(await asyncio.gather(*pending)) == list(range(1, 51))


@in_process
async def test_a_session_repeats_a_command_whose_answer_was_lost(
    team: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    team.peers = {"a": team.peers["a"]}
    member = await team.start("a")
    async with await member.session() as session:
        frontend = member._access.frontend
        submit = frontend.send
        lost: list[type[Exception]] = [oarlock.OutcomeUnknown, oarlock.Busy]

        async def lose(*arguments: Any, **named: Any) -> Any:
            result = await submit(*arguments, **named)
            if lost:
                raise lost.pop()
            return result

        monkeypatch.setattr(frontend, "send", lose)
        assert await session.submit(Counter.add, 5) == 5
        assert not lost
        assert await member.query(Counter.read) == 5


async def test_a_session_keeps_itself_alive_until_it_is_left(team: Members) -> None:
    team.peers = {"a": team.peers["a"]}
    member = await team.start("a")
    left = await member.session(timeout=0.5)
    await left.leave()

    async def kept_alive() -> None:
        session = await member.session(timeout=0.5)
        await asyncio.sleep(1.2)
        assert await session.submit(Counter.add, 1) == 1

    await comes_true(
        kept_alive, oarlock.SessionExpired
    )  # unless this process is suspended for longer than the timeout
    with pytest.raises(oarlock.SessionExpired):
        await left.submit(Counter.add, 1)
    with pytest.raises(oarlock.SessionExpired):
        await left.submit(Counter.add, 1)
    with pytest.raises(oarlock.UsageError):
        await member.session(timeout=0)
    with pytest.raises(oarlock.UsageError):
        member.resume_session(0, 1)


@pytest.mark.slow
async def test_a_timeout_in_a_session_says_whether_the_command_may_still_be_applied(team: Members) -> None:
    member = await team.start("abc")
    session = await member.session()
    for name in [name for name in team.running if name != member.name]:
        await team.running.pop(name).close()
    await until(lambda: not member.is_leader and member.leader is None)
    session._request_timeout = 0.3
    with pytest.raises(oarlock.RequestTimeout) as error:
        await session.submit(Counter.add, 1)
    assert not error.value.outcome_unknown
    await member.close()
    with pytest.raises(oarlock.Stopped):
        await session.submit(Counter.add, 1)


async def test_the_status_reports_the_leader_and_the_progress_of_its_peers(team: Members) -> None:
    await team.start("abc")
    await (await team.leader()).submit(Counter.add, 1)

    async def status_complete() -> oarlock.Status:
        leader = await team.leader()
        status = leader.status()
        assert status.role == "leader"
        assert status.name == leader.name
        assert {peer.name for peer in status.peers} == {"a", "b", "c"} - {leader.name}
        for peer in status.peers:
            assert peer.connection is not None
            assert peer.connection.connected
            assert peer.progress is not None
            assert peer.progress.state == "replicate"
        assert status.disk.last_write is not None
        return status

    status = await comes_true(status_complete)
    assert msgspec.json.decode(msgspec.json.encode(status), type=oarlock.Status) == status


@pytest.mark.slow
async def test_a_member_that_lost_its_data_returns_and_no_acknowledged_command_is_lost(team: Members) -> None:
    await team.start("abc")
    leader = await team.leader()
    absent, forgetful = (name for name, member in team.running.items() if member is not leader)
    # Only a member that knows of a committed entry can tell the other that their cluster is not new.
    assert await team.running[absent].query(Counter.read) == 0
    await team.running.pop(absent).close()
    assert await leader.submit(Counter.add, 10) == 10
    await team.close()

    shutil.rmtree(team.directory / forgetful)
    for name in (absent, forgetful):
        team.running[name] = team.make(name)
    await team.running[absent].start()
    returning = asyncio.create_task(team.running[forgetful].start())
    with pytest.raises(oarlock.RequestTimeout):
        await team.running[absent].within(3.0).query(Counter.read)
    assert not returning.done()

    witness = team.running["back"] = team.make(({*"abc"} - {absent, forgetful}).pop())
    await witness.start()
    await asyncio.wait_for(returning, PATIENCE)
    returned = team.running[forgetful]
    assert await returned.query(Counter.read) == 10

    async def votes() -> None:
        assert sorted(member.name for member in returned.members if member.voter) == ["a", "b", "c"]

    await comes_true(votes)


@local_state
async def test_every_member_logs_the_name_of_the_new_leader_and_the_reason(
    team: Members, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "oarlock")

    def logged(pattern: str) -> int:
        return len([message for message in caplog.messages if re.fullmatch(pattern, message)])

    await team.start("abc")
    first = await team.leader()
    await until(lambda: logged(rf"{first.name} became leader at term \d+") == 2)
    assert logged(rf"{first.name} was elected leader in term \d+ with the votes of .* and .") == 1
    target = next(name for name in "abc" if name != first.name)
    await first.transfer_leadership(target)
    handed_over = (
        rf"{target} was elected leader in term \d+.* \(the previous leader was {first.name}.*transfer.*\)"
    )
    await until(lambda: logged(handed_over) == 3)
    for name in [name for name in "abc" if name != target]:
        await team.running.pop(name).close()
    await until(
        lambda: logged(f"this member, {target}, is no longer the leader: no quorum answered for .*") == 1
    )
    assert len([record for record in caplog.records if "lead" in record.getMessage()]) < 15
