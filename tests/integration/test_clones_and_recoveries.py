"""Copies, rehearsals, moves and mistaken recoveries beside a cluster, which has to keep all its keys."""

import asyncio
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.raft.membership import REMOVED_MAX
from oarlock.server.processes import OARLOCK, MemberProcess, http_get
from oarlock.transport.outbound import BACKOFF_SECONDS_MAX
from tests.integration import poisoned_member
from tests.integration.accidents import (
    Cluster,
    Replicas,
    Servers,
    copy_data,
    data_of,
    doctor,
    listing,
    oarlock,
    persist,
    put_back,
    set_flags,
    shows,
    take_data,
)
from tests.integration.test_accidents import back_up, fill
from tests.integration.traffic import leader_of, status_of
from tests.older_release import BUILDS_OF_0_1, environment_of
from tests.polling import PATIENCE, comes_true
from tests.unused import unused_url

pytestmark = pytest.mark.processes
both_kinds = pytest.mark.parametrize("kind", [Servers, Replicas])
Make = Callable[..., Cluster]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    """Creates clusters with the same names, but their own directories and ports, and does not start them."""
    with ExitStack() as stack:

        def make(kind: type[Cluster] = Servers, size: int = 3, *flags: str) -> Cluster:
            cluster = kind(tmp_path / str(len(list(tmp_path.iterdir()))), size, flags)
            stack.callback(cluster.close)
            return cluster

        yield make


async def started(cluster: Cluster) -> tuple[Cluster, set[str]]:
    cluster.start()
    return cluster, await fill(cluster)


async def grow(cluster: Cluster, keys: set[str], count: int = 1) -> None:
    for _ in range(count):
        new = cluster.new_member()
        await persist(partial(cluster.add, cluster.members[0], new))
        new.start()
        await cluster.serves(keys)


async def logs(member: MemberProcess, text: str) -> None:
    async def claims() -> None:
        assert text in member.log_file.read_text(), member.log_tail()

    await comes_true(claims)


async def ids_of(*members: MemberProcess) -> list[str]:
    return [(await status_of(member))["id"] for member in members]


async def recover(member: MemberProcess, *options: str) -> None:
    member.kill()
    await oarlock("member", "recover", "--force", "--data-dir", data_of(member), *options)


async def replace(member: MemberProcess) -> None:
    member.kill()
    await oarlock("member", "replace", "--data-dir", data_of(member))
    member.start()


def wipe(member: MemberProcess) -> None:
    member.kill()
    shutil.rmtree(data_of(member))


def give_new_address(member: MemberProcess) -> None:
    member.peer_url = url = unused_url()
    set_flags(member, listen_peer_urls=url, initial_advertise_peer_urls=url)


# ── a member starts empty, with flags that do not match its cluster ──────────────────────────────────────


async def test_a_founder_that_starts_empty_at_a_new_address_returns(make: Make) -> None:
    cluster, keys = await started(make(Servers, 1))
    await grow(cluster, keys, 2)
    founder, second, _ = cluster.members
    (old,) = await ids_of(founder)
    wipe(founder)
    give_new_address(founder)
    set_flags(founder, initial_cluster=None)
    update = ("member", "update", old, "--peer-urls", founder.peer_url, "--endpoints", second.endpoint)
    await persist(partial(oarlock, *update))
    founder.start()
    await cluster.serves(keys)


@pytest.mark.sampled(1)
@pytest.mark.peers
@pytest.mark.parametrize("how", ["with a new token", "by 0.1"])
async def test_wiped_members_return_to_a_restored_cluster(
    make: Make, how: str, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        settings = environment_of(BUILDS_OF_0_1[1], tmp_path_factory) if how == "by 0.1" else {}
        for name, value in settings.items():
            patch.setenv(name, value)
        source, keys = await started(make(Servers, 1))
        backup, cluster = await back_up(source, source.members[0]), make()
        source.kill()
        for member in cluster.members:
            await oarlock(
                *("snapshot", "restore", backup, "--name", member.name, "--data-dir", data_of(member)),
                *(
                    "--initial-cluster",
                    listing(*cluster.members),
                    "--initial-advertise-peer-urls",
                    member.peer_url,
                ),
                *(() if settings else ("--initial-cluster-token", "new")),
            )
            assert (data_of(member) / "HISTORY").exists() != bool(settings)
    cluster.start()
    await cluster.serves(keys)
    founder, listed, _ = cluster.members
    set_flags(founder, initial_cluster=None)
    for member in (founder, listed) if how == "with a new token" else (listed, founder):
        wipe(member)
        member.start()
        await cluster.serves(keys)


@pytest.mark.sampled(1)
@both_kinds
async def test_a_wiped_member_returns_if_its_flags_list_the_grown_cluster(make: Make, kind) -> None:
    cluster, keys = await started(make(kind, 1))
    await grow(cluster, keys, 2)
    last = cluster.members[-1]
    wipe(last)
    set_flags(last, join=None, initial_cluster=listing(*cluster.members))
    last.start()
    await cluster.serves(keys)

    wipe(last)
    set_flags(last, initial_cluster=f"{listing(last)},gone={unused_url()}")  # these flags match nothing
    last.start()
    await shows(
        last, lambda status: "`oarlock member replace`, and start it with `--join" in status["waiting"]
    )
    set_flags(last, initial_cluster=None, join=cluster.members[0].peer_url)
    await replace(last)
    await cluster.serves(keys)


@pytest.mark.sampled(1)
@both_kinds
async def test_a_founder_with_join_never_serves_alone_as_the_guide_says(make: Make, kind) -> None:
    cluster, keys = await started(make(kind, 1))
    await grow(cluster, keys, 2)
    founder, second, _ = cluster.members
    founder.kill()
    set_flags(founder, initial_cluster=None, join=second.peer_url)
    founder.start()
    await cluster.serves(keys)
    wipe(founder)
    founder.start()
    await cluster.serves(keys)
    assert not (await status_of(founder))["quarantined"]


async def test_a_new_member_joins_although_it_was_first_started_without_existing(make: Make) -> None:
    cluster, keys = await started(make(Servers, 1))
    first, new = cluster.members[0], cluster.new_member()
    await persist(partial(cluster.add, first, new))
    first.kill()
    set_flags(new, join=None, initial_cluster=listing(first, new))
    new.start()
    await shows(new, lambda status: status["state"] == "bootstrapping")
    new.kill()
    set_flags(new, initial_cluster_state="existing")
    cluster.start()
    await cluster.serves(keys)


# ── a forced recovery beside a majority ──────────────────────────────────────────────────────────────────


@pytest.mark.sampled(1)
@both_kinds
async def test_a_majority_serves_beside_a_mistaken_recovery_and_takes_its_member_back(
    make: Make, kind
) -> None:
    cluster, keys = await started(make(kind))
    *majority, mistaken = cluster.members
    ids = await ids_of(*majority)
    await recover(mistaken)
    keys |= await cluster.write(majority[0], "later")
    await cluster.serves(keys, majority)
    mistaken.start()
    for member in majority:
        await persist(partial(cluster.add, mistaken, member))
        member.kill()
    for member in majority:
        member.start()
        await shows(member, lambda status: status["conflicts"] and status["state"] == "serving")
    await cluster.serves(keys, majority)

    for side in (majority[0], mistaken):
        diagnosis = await doctor(side)
        assert "forced recovery at" in diagnosis
        assert "oarlock member replace" in diagnosis
        assert "lost to clients" in diagnosis
    await replace(mistaken)
    await cluster.serves(keys)
    assert await ids_of(*majority) == ids


async def test_an_idle_majority_keeps_a_member_that_restarts_while_its_leader_is_frozen(make: Make) -> None:
    cluster, keys = await started(make())
    leader, added, mistaken = cluster.members
    await cluster.lead(leader)
    await cluster.serves(keys)
    ids = await ids_of(leader, added)
    await recover(mistaken)
    mistaken.start()
    await persist(partial(cluster.add, mistaken, added))
    await shows(leader, lambda status: status["conflicts"])
    await cluster.serves(keys, [leader, added])
    last = (await status_of(leader))["last_index"]
    await shows(added, lambda status: status["commit_index"] >= last)
    added.kill()
    leader.freeze()
    added.start()
    await shows(added, lambda status: status["state"] == "serving")
    assert await ids_of(added) == ids[1:]
    leader.thaw()
    mistaken.kill()
    await cluster.serves(keys, [leader, added])


async def test_a_returned_majority_is_given_up_only_by_an_order(make: Make) -> None:
    cluster, keys = await started(make())
    *returned, survivor = cluster.members
    cluster.kill()
    await recover(survivor)
    cluster.start()
    await cluster.write(returned[0], "given up")
    keys |= await cluster.write(survivor, "later")
    for member in returned:
        member.kill()
    for member in returned:
        await replace(member)
        await logs(member, "add it first")
        await persist(partial(cluster.add, survivor, member))
        await cluster.serves(keys, [member])
        assert (await status_of(member))["quarantined"]


async def test_a_new_member_keeps_its_id_while_its_leader_cannot_reach_it(make: Make) -> None:
    cluster, _ = await started(make())
    first, _, mistaken = cluster.members
    await recover(mistaken)
    mistaken.start()
    new = cluster.new_member()
    await persist(partial(cluster.add, first, new))
    set_flags(new, listen_peer_urls=unused_url())
    new.start()
    own = (await shows(new, lambda status: status["id"]))["id"]

    def has_waited(status: dict) -> bool:
        """Release 0.2 asked for the next ID after eleven seconds."""
        return any(
            peer["id"] == own and peer["progress"]["heard_age"] > 14
            for peer in status["peers"]
            if peer["progress"]
        )

    async def leader_has_waited() -> None:
        assert has_waited(await status_of(await leader_of(cluster.members[:2])))

    await comes_true(leader_has_waited)
    status = await status_of(new)
    assert (status["id"], status["state"]) == (own, "serving")


# ── copies ───────────────────────────────────────────────────────────────────────────────────────────────


async def copy_of(cluster: Cluster, keys: set[str], target: Cluster) -> MemberProcess:
    """Give the first member of `target` the data of the cluster's first member, which then runs again."""
    original, copy = cluster.members[0], target.members[0]
    put_back(copy, copy_data(original, "copy"))
    original.start()
    await cluster.serves(keys)
    return copy


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("size", "recovered"), [(3, True), (1, True), (1, False)])
async def test_a_rehearsal_that_keeps_the_address_of_production_does_not_stop_it(
    make: Make, size: int, recovered: bool
) -> None:
    cluster, keys = await started(make(Servers, size))
    ids, drill = await ids_of(*cluster.members), make(Servers, 1)
    copy = await copy_of(cluster, keys, drill)
    if recovered:
        await recover(copy)
    copy.start()
    learner = drill.new_member()
    await persist(partial(drill.add, copy, learner))
    cluster.kill()
    learner.start()
    cluster.members[0].start()  # without a leader, unless it is alone
    await logs(learner, f"{cluster.members[0].peer_url} rejected the connection")
    for member in cluster.members[1:]:
        member.start()
    await cluster.serves(keys | await cluster.write(cluster.members[0], "later"))
    assert await ids_of(*cluster.members) == ids


@both_kinds
async def test_a_rehearsal_as_in_the_guide_never_contacts_production(make: Make, kind) -> None:
    cluster, keys = await started(make(kind, 1))
    drill = make(kind, 1)
    copy = await copy_of(cluster, keys, drill)
    await recover(copy, "--peer-urls", copy.peer_url)
    copy.start()
    await grow(drill, keys | await drill.write(copy, "drill"))
    await cluster.serves(keys)
    assert "rejected" not in cluster.members[0].log_file.read_text()

    production = drill.new_member()
    production.peer_url = cluster.members[0].peer_url  # pasted from the runbook
    await persist(partial(drill.add, copy, production))
    await shows(cluster.members[0], lambda status: status["conflicts"])
    await logs(copy, f"{production.peer_url} rejected the connection")
    await cluster.serves(keys)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("stranger", ["copy", "other cluster"])
async def test_a_stranger_with_the_id_of_a_member_does_not_cut_its_connection(
    make: Make, stranger: str
) -> None:
    cluster, keys = await started(make(Replicas, 2))
    first, second = cluster.members
    staging = make(Replicas, 2)
    twin = await copy_of(cluster, keys, staging) if stranger == "copy" else staging.members[0]
    set_flags(twin, initial_cluster=listing(twin, second))
    losses = first.log_file.read_text().count("connection lost")
    twin.start()
    await logs(twin, f"{second.peer_url} rejected the connection")
    later = await cluster.write(first, "later")
    await cluster.serves(keys | later)
    assert first.log_file.read_text().count("connection lost") == losses
    if stranger == "copy":
        await logs(twin, "run `oarlock member recover --force --peer-urls URL` on it")
        await recover(twin, "--peer-urls", twin.peer_url)
        set_flags(twin, initial_cluster=listing(twin))
        twin.start()
        await staging.serves(keys, [twin])
        await cluster.serves(keys | later)


@pytest.mark.sampled(1)
@both_kinds
async def test_a_clone_as_in_the_guide_never_contacts_production(make: Make, kind) -> None:
    cluster, keys = await started(make(kind, 2))
    backup, staging = await back_up(cluster, cluster.members[0]), make(kind, 2)
    await asyncio.gather(*(staging.restore(member, backup) for member in staging.members))
    staging.start()
    await staging.serves(keys | await staging.write(staging.members[0], "staging"))
    await cluster.serves(keys)
    assert not any("rejected" in each.log_file.read_text() for each in (*cluster.members, *staging.members))


@pytest.mark.lengthy
@both_kinds
async def test_a_clone_that_lists_a_wiped_member_of_production_does_not_get_it(make: Make, kind) -> None:
    cluster, keys = await started(make(kind))
    backup, staging, wiped = await back_up(cluster, cluster.members[0]), make(kind, 2), cluster.members[2]
    for member in staging.members:
        set_flags(member, initial_cluster=listing(*staging.members, wiped))
    await asyncio.gather(*(staging.restore(member, backup) for member in staging.members))
    cluster.kill()
    take_data(wiped, "lost")
    staging.start()
    await staging.write(staging.members[0], "staging")
    wiped.start()
    await shows(wiped, lambda status: status["state"] != "starting")

    async def silence() -> float:
        peers = [peer for each in staging.members for peer in (await status_of(each))["peers"]]
        return max((peer["progress"]["heard_age"] for peer in peers if peer["progress"]), default=0)

    redialed = await silence() + 1.5 * BACKOFF_SECONDS_MAX  # only the first rejection is logged

    async def is_redialed() -> None:
        assert "needs a new ID from its cluster" in wiped.log_file.read_text() or await silence() > redialed

    await comes_true(is_redialed)
    await logs(staging.members[0], f"{wiped.peer_url} rejected the connection")
    assert "needs a new ID from its cluster" not in wiped.log_file.read_text()
    for member in cluster.members[:2]:
        member.start()
    await cluster.serves(keys)
    assert not any("rejoins" in each.log_file.read_text() for each in staging.members)


def urls_in(status: dict) -> set[str]:
    return {url for member in status["configuration"]["members"] for url in member["peer_urls"]}


async def test_a_clone_dials_only_the_addresses_that_it_was_given(make: Make) -> None:
    cluster, keys = await started(make(Replicas))
    ids, staging = await ids_of(*cluster.members), make(Replicas, 2)
    cluster.kill()
    for original, clone in zip(cluster.members, staging.members, strict=False):
        put_back(clone, copy_data(original, "copy"))
    cluster.members[2].start()
    for round_ in ("first start", "second start", "after the move is recorded"):
        staging.kill()
        staging.start()
        await staging.write(staging.members[0], round_)
        if round_ == "second start":  # the move waits for the member that was not cloned
            await persist(partial(staging.remove, staging.members[0], cluster.members[2].name))
            for member in staging.members:
                await shows(
                    member, lambda status: urls_in(status) == {each.peer_url for each in staging.members}
                )
        assert cluster.members[2].peer_url not in "".join(
            each.log_file.read_text() for each in staging.members
        )
    for member in cluster.members[:2]:
        member.start()
    await cluster.serves(keys)
    assert await ids_of(*cluster.members) == ids
    assert not any("rejected" in member.log_file.read_text() for member in cluster.members)


# ── moves, and long absences ─────────────────────────────────────────────────────────────────────────────


async def test_a_cluster_of_replicas_records_its_moves(make: Make) -> None:
    cluster, keys = await started(make(Replicas))

    async def move(*members: MemberProcess) -> None:
        cluster.kill()
        for member in members:
            give_new_address(member)
        for member in cluster.members:
            set_flags(member, join=None, initial_cluster=listing(*cluster.members))
        cluster.start()
        for member in cluster.members:
            await shows(
                member, lambda status: all(each.peer_url in str(status["configuration"]) for each in members)
            )

    await move(*cluster.members)
    wipe(cluster.members[2])
    cluster.members[2].start()
    await cluster.serves(keys)
    await grow(cluster, keys)
    await move(*cluster.members[2:])  # the IDs of these two do not follow from their names
    await cluster.serves(keys)


@pytest.mark.lengthy
async def test_doctor_advises_a_member_whose_removal_is_forgotten(make: Make) -> None:
    cluster, keys = await started(make())
    first, _, absent = cluster.members
    old = take_data(absent, "old")
    absent.start()
    await cluster.serves(keys)
    url = unused_url()
    async with Client(first.endpoint, timeout=PATIENCE) as client:
        for _ in range(REMOVED_MAX):
            await client.member_remove((await client.member_add([url])).member.id)
    put_back(absent, old)
    cluster.kill()  # or the others would remember what it has acknowledged
    cluster.start()

    async def advises() -> None:
        assert "oarlock member replace" in await doctor(absent)

    await absent.wait_serving(page="/livez")
    await comes_true(advises)
    await replace(absent)
    await cluster.serves(keys)


# ── other advice, followed to its end ────────────────────────────────────────────────────────────────────


async def test_a_founder_of_two_does_not_serve_an_empty_store_and_its_peer_can_continue(make: Make) -> None:
    cluster, keys = await started(make(Servers, 1))
    await grow(cluster, keys)
    founder, other = cluster.members
    wipe(founder)
    await shows(other, lambda status: not status["leader"])
    founder.start()
    await shows(founder, lambda status: status["state"] == "suspect")
    assert "oarlock member recover" in await doctor(other)
    await recover(other)
    other.start()
    await persist(partial(cluster.add, other, founder))
    await cluster.serves(keys)


async def test_members_are_removed_and_added_again_as_their_messages_advise(make: Make) -> None:
    cluster, keys = await started(make(Servers, 2, "--auto-replace=false"))
    await grow(cluster, keys)
    first, _, last = cluster.members
    await shows(first, lambda status: "m3" in [each["name"] for each in status["configuration"]["members"]])
    for has_data in (False, True):
        (old,) = await ids_of(last)
        if not has_data:
            wipe(last)
            last.start()
            await logs(last, "`oarlock member remove` or `Replica.remove`, then add it again")
        await persist(partial(oarlock, "member", "remove", old, "--endpoints", first.endpoint))
        await asyncio.to_thread(last.wait, PATIENCE)
        if has_data:
            await logs(last, "To rejoin the cluster, delete the data")
            wipe(last)
        await persist(partial(cluster.add, first, last))
        last.start()
        await cluster.serves(keys)


async def test_a_member_with_the_log_of_another_cluster_is_replaced_as_it_advises(make: Make) -> None:
    (cluster, keys), (other, _) = await asyncio.gather(started(make()), started(make(Servers, 1)))
    victim = cluster.members[2]
    victim.kill()
    shutil.rmtree(data_of(victim) / "wal")
    (take_data(other.members[0], "taken") / "wal").rename(data_of(victim) / "wal")
    victim.start()
    await logs(victim, "To replace this member instead, stop it, run `oarlock member replace")
    await replace(victim)
    await cluster.serves(keys)


async def test_a_sole_member_that_was_claimed_by_mistake_gets_its_keys_back_as_it_advises(make: Make) -> None:
    cluster, older_keys = await started(make(Servers, 1))
    await grow(cluster, older_keys, 2)
    sole, *older = cluster.members
    cluster.kill()
    wipe(sole)
    sole.command.append("--auto-replace=false")
    sole.start()
    keys = await cluster.write(sole, "own")
    for member in older:
        member.start()
    await logs(sole, "If it is meant to be a cluster of its own, stop it and run `oarlock member recover`")
    sole.kill()
    await oarlock("member", "recover", "--data-dir", data_of(sole))
    sole.start()
    await shows(sole, lambda status: status["conflicts"])
    await cluster.serves(keys, [sole])
    await cluster.serves(older_keys, older)


@pytest.mark.parametrize(
    ("kind", "write"), [(Servers, "key"), (Servers, "large key"), (Servers, "role"), (Replicas, "key")]
)
async def test_a_sole_member_with_writes_only_pauses_while_another_cluster_claims_it(
    make: Make, kind, write: str
) -> None:
    older, older_keys = await started(make(kind, 1))
    cluster = make(kind, 1)
    (sole,), (other,) = cluster.members, older.members
    set_flags(sole, name="claimed", initial_cluster=f"claimed={sole.peer_url}")  # for another cluster ID
    sole.start()
    key = "k" * (70_000 if write == "large key" else 1)  # that is proposed without a decoded request
    if write == "role":
        await sole.wait_ready()
        async with Client(sole.endpoint, timeout=PATIENCE) as client:
            await client.role_add("reader")
    else:
        await persist(partial(cluster.put, sole, key))
    claimed = older.new_member()
    claimed.name, claimed.peer_url = "claimed", sole.peer_url
    await persist(partial(older.add, other, claimed))
    await logs(sole, "If that cluster is a leftover, stop it")
    for request in (partial(cluster.put, sole, "refused"), partial(cluster.read, sole)):
        with pytest.raises(OarlockError, match=r"an older cluster has a member|too many requests"):
            await request()
    status, page = await http_get(sole.client_port, "/health")
    assert (status, "an older cluster has a member" in page.decode()) == (503, True)
    if write != "key":
        return
    (finding,) = [line for line in (await doctor(sole)).splitlines() if "an older cluster has" in line]
    assert finding.upper().startswith("CRITICAL")
    other.kill()
    await cluster.serves({key})

    sole.kill()
    other.start()
    sole.start()  # it cannot tell now whether it has writes
    await shows(sole, lambda status: status["conflicts"] and "leftover" in status["waiting"])
    await logs(sole, "`oarlock member replace`, and start it with `--join URL`")
    set_flags(sole, initial_cluster=None, join=other.peer_url)
    await replace(sole)
    await older.serves(older_keys, [sole])


@pytest.mark.parametrize("way", ["cancel", "join"])
async def test_a_sole_member_that_is_to_be_replaced_starts_as_it_advises(make: Make, way: str) -> None:
    cluster, keys = await started(make(Servers, 1))
    (sole,) = cluster.members
    await replace(sole)
    await logs(sole, "loses the writes that only it has, or run `oarlock member replace --cancel`")
    await asyncio.to_thread(sole.wait, PATIENCE)
    if way == "cancel":
        await oarlock("member", "replace", "--cancel", "--data-dir", data_of(sole))
    else:
        cluster, keys = await started(make(Servers, 1))
        new = cluster.new_member()
        new.peer_url = sole.peer_url
        await persist(partial(cluster.add, cluster.members[0], new))
        cluster.members[-1] = sole
        set_flags(sole, name=new.name, initial_cluster=None, join=cluster.members[0].peer_url)
    sole.start()
    await cluster.serves(keys)


async def test_a_majority_that_is_to_be_replaced_returns_as_doctor_advises(make: Make) -> None:
    cluster, keys = await started(make())
    *ordered, other = cluster.members
    cluster.kill()
    await asyncio.gather(*map(replace, ordered))
    other.start()
    await shows(other, lambda status: status["state"] == "serving")
    await shows(ordered[0], lambda status: status["state"] == "suspect")
    diagnosis = " ".join((await doctor(other, ordered[0])).split())
    before_recoveries = diagnosis.split("member recover")[:-1]
    assert before_recoveries
    assert all("member replace --cancel" in advice for advice in before_recoveries), diagnosis
    for member in ordered:
        member.kill()
        await oarlock("member", "replace", "--cancel", "--data-dir", data_of(member))
        member.start()
    await cluster.serves(keys)


async def test_a_member_that_has_halted_alone_is_replaced_as_it_advises(make: Make) -> None:
    cluster = make()
    first, _, victim = cluster.members
    correct = victim.command
    victim.command = [sys.executable, poisoned_member.__file__, *correct[len(OARLOCK) :]]
    _, keys = await started(cluster)
    await cluster.lead(first)
    await persist(partial(cluster.put, first, poisoned_member.POISON))
    await logs(victim, "If its peers have applied the entry, see `oarlock member replace --help`")
    victim.command = correct
    await replace(victim)
    await cluster.serves(keys | {poisoned_member.POISON})
