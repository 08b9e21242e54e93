"""Operators' accidents that mislead several members at once. None of them may destroy data.

The tests with the fixture `kind` also run with programs that have a `Replica`: see
`test_accidents_of_replicas`.
"""

import asyncio
import shutil
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from oarlock.errors import OarlockError
from oarlock.raft.membership import decode_configuration, encode_configuration, planned
from oarlock.raft.types import Entry, EntryKind, HardState, Recovered
from oarlock.runtime.replacement import add_replacement
from oarlock.server.processes import OARLOCK, MemberProcess, http_get, http_status
from oarlock.storage import DiskStorage
from tests.integration import poisoned_member
from tests.integration.accidents import (
    FAILURES,
    Cluster,
    Servers,
    copy_data,
    data_of,
    doctor,
    metric,
    oarlock,
    persist,
    put_back,
    shows,
    take_data,
    term_of,
)
from tests.integration.traffic import status_of
from tests.polling import PATIENCE, comes_true, eventually

pytestmark = pytest.mark.processes

FORCE = {"ETCD_FORCE_NEW_CLUSTER": "true"}


@pytest.fixture
def kind() -> type[Cluster]:
    return Servers


@pytest.fixture
async def cluster(kind: type[Cluster], tmp_path: Path) -> AsyncIterator[Cluster]:
    async with kind(tmp_path) as cluster:
        yield cluster


async def fill(cluster: Cluster) -> set[str]:
    """Return keys that all members have."""
    keys = await cluster.write(cluster.members[0], "first")
    await cluster.serves(keys)
    return keys


async def read_unless_refused(cluster: Cluster, member: MemberProcess) -> set[str] | None:
    """Return a member's linearizable answer; None if it reports a conflict, and has no leader."""

    async def answers() -> set[str] | None:
        status = await status_of(member)
        if status.get("conflicts") and not status["leader"]:
            return None
        assert status["leader"], member.log_tail()
        return await cluster.read(member)

    return await persist(answers, member)


async def keeps(cluster: Cluster, member: MemberProcess, keys: set[str]) -> None:
    """Check a member's own state. After a kill, it may not know that its very last entry is committed."""
    assert keys - {max(keys)} <= await cluster.read(member, linearizable=False) <= keys


async def has_no_quarantine(member: MemberProcess) -> None:
    await shows(member, lambda status: not status["quarantined"])
    assert not list(data_of(member).glob("quarantine/*"))


# ── volumes that are missing at a start ──────────────────────────────────────────────────────────────────


@pytest.mark.sampled(1)
@pytest.mark.parametrize("higher_term", ["second", "original"])
async def test_a_cluster_survives_a_start_without_any_volume(cluster: Cluster, higher_term: str) -> None:
    first = cluster.members[0]
    keys = await fill(cluster)
    await cluster.pass_term(5 if higher_term == "original" else 0)
    term = await term_of(first)
    cluster.kill()
    volumes = [take_data(member, "volume") for member in cluster.members]
    cluster.start()
    # With a shorter log, the second cluster would accept the rest of the original's as its continuation.
    await cluster.write(first, "second", 20 if higher_term == "second" else 2)
    await cluster.pass_term(term if higher_term == "second" else 0)

    answers = []
    for member, volume in zip(cluster.members, volumes, strict=True):
        put_back(member, volume)
        member.start()
        if member is first:
            answers.append(await read_unless_refused(cluster, member))
            diagnosis = await doctor(member)
        else:
            await member.wait_ready()
    await cluster.serves(keys)

    assert answers == [None]
    assert "belongs to another history" in diagnosis
    assert diagnosis.count("(bootstrap at ") >= 2, "it describes both sides"
    assert "oarlock member replace" in diagnosis
    for member in cluster.members:
        await has_no_quarantine(member)


async def test_a_member_does_not_write_to_a_volume_that_is_mounted_while_it_runs(cluster: Cluster) -> None:
    first = cluster.members[0]
    keys = await fill(cluster)
    cluster.kill()
    volumes = [take_data(member, "volume") for member in cluster.members]
    before = [contents(volume) for volume in volumes]
    cluster.start()
    await cluster.write(first, "second", 20)
    for member, volume in zip(cluster.members, volumes, strict=True):
        data_of(member).rename(member.directory / f"{member.name}.hidden")  # as a mount hides it
        volume.rename(data_of(member))
    for member in cluster.members[1:]:
        await asyncio.to_thread(member.terminate)
    assert await asyncio.to_thread(first.wait, PATIENCE) == 1, "it ends by itself, and is started again"
    assert "another directory was mounted" in first.log_tail()
    after = [contents(data_of(member)) for member in cluster.members]
    cluster.start()
    await cluster.serves(keys)
    assert after == before


def contents(directory: Path) -> dict[Path, tuple[int, int]]:
    """Return the inode and the time of the last change of each file."""
    found = {path.relative_to(directory): path.stat() for path in directory.rglob("*")}
    return {path: (stat.st_ino, stat.st_mtime_ns) for path, stat in found.items()}


async def test_a_sole_founder_returns_to_the_cluster_that_grew_from_it(
    kind: type[Cluster], tmp_path: Path
) -> None:
    async with kind(tmp_path, size=1) as cluster:
        (founder,) = cluster.members
        keys = await fill(cluster)
        for _ in range(2):
            new = cluster.new_member()
            await persist(partial(cluster.add, founder, new))
            new.start()
            await cluster.serves(keys)
        others = cluster.members[1:]
        take_data(founder, "first loss")
        founder.start()
        await cluster.serves(keys)

        take_data(founder, "second loss")
        for member in others:
            member.freeze()
        founder.start()
        await cluster.write(founder, "alone")  # it cannot know better yet
        for member in others:
            member.thaw()
        await cluster.serves(keys)
        await cluster.serves(keys | await cluster.write(founder, "later"))

        (quarantine,) = (await status_of(founder))["quarantined"]
        assert "another cluster has a member at its address" in quarantine["reason"]
        (finding,) = [line for line in (await doctor(founder)).splitlines() if quarantine["path"] in line]
        assert finding.upper().startswith("WARNING")
        assert "writes that it has acknowledged alone are lost to clients" in finding


async def test_a_cluster_waits_for_the_volumes_of_its_logs_and_says_so(cluster: Cluster) -> None:
    keys = await fill(cluster)
    ids = [(await status_of(member))["id"] for member in cluster.members]
    cluster.kill()
    for member in cluster.members:
        (data_of(member) / "wal").rename(member.directory / f"{member.name}.wal")
        (data_of(member) / "wal").mkdir()
    cluster.start()

    async def all_ask() -> bool:
        return all("to join their cluster" in member.log_file.read_text() for member in cluster.members)

    await eventually(all_ask)

    async def pages(member: MemberProcess) -> None:
        assert await http_status(member.client_port, "/livez") == 200, member.log_tail()
        code, why = await http_get(member.client_port, "/readyz")
        assert code == 503
        assert b"wal" in why
        assert (await status_of(member))["state"] == "suspect"

    for member in cluster.members:
        await comes_true(partial(pages, member))
    diagnosis = await doctor(*cluster.members)

    restarted, *_ = cluster.members
    restarted.kill()  # the others notice it while they run
    for member in cluster.members:
        (member.directory / f"{member.name}.wal").rename(data_of(member) / "wal")
    restarted.start()
    await cluster.serves(keys)

    assert all(f"{member.name} does not participate" in diagnosis for member in cluster.members), diagnosis
    assert "if a volume is missing, mount it" in diagnosis
    # A majority may be back, and replace the last member, before that one examines its data again.
    kept = [(await status_of(member))["id"] in ids for member in cluster.members]
    assert sum(kept) >= 2


async def append_to_log(
    data: Path, make: Callable[[Recovered], tuple[HardState | None, list[Entry]]]
) -> None:
    """Put a stopped member into a state that a running one is in for too short a time to kill it then."""
    log = DiskStorage(data / "wal")
    durable: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
    log.append(*make(log.load()), durable.set_result)
    assert await durable is None
    await log.close()


async def test_a_member_whose_volume_came_just_after_it_asked_takes_its_seat_back(cluster: Cluster) -> None:
    """The others carry out its request for a new ID while it runs with the old one, and it restarts."""
    keys = await fill(cluster)
    late = int((await status_of(cluster.members[2]))["id"], 16)

    async def logs_are_final() -> None:
        statuses = [await status_of(member) for member in cluster.members]
        assert len({status[index] for status in statuses for index in ("stored_index", "commit_index")}) == 1

    await comes_true(logs_are_final)
    cluster.kill()

    def add_successor(stored: Recovered) -> tuple[None, list[Entry]]:
        last = stored.entries[-1]
        before = decode_configuration(
            [e for e in stored.entries if e.kind == EntryKind.CONFIGURATION][-1].data
        )
        after = planned(before, add_replacement(before, before.member(late), 99), lambda learner: False)
        entry = Entry(
            last.index + 1, last.term, EntryKind.CONFIGURATION, encode_configuration(after), last.time
        )
        return None, [entry]

    for member in cluster.members:
        await append_to_log(data_of(member), add_successor)
    cluster.start()
    await cluster.serves(keys)
    assert "has taken its own voter slot back" in cluster.members[2].log_file.read_text()


# ── stale copies ─────────────────────────────────────────────────────────────────────────────────────────


def long_tail(term: int, stored: Recovered) -> tuple[HardState, list[Entry]]:
    """Give a leader an uncommitted tail, and let it learn of a later term that has yet to truncate it."""
    last = stored.entries[-1]
    tail = [Entry(last.index + 1 + each, last.term, EntryKind.NOOP, b"", last.time) for each in range(100)]
    return HardState(term, commit_index=stored.hard_state.commit_index), tail


async def test_a_stale_copy_is_noticed_although_its_log_is_longer(cluster: Cluster) -> None:
    leader, _, victim = cluster.members
    keys = await fill(cluster)
    await cluster.lead(victim)
    old_id = (await status_of(victim))["id"]
    copy = copy_data(victim, "copy")
    await cluster.lead(leader)
    victim.start()
    keys |= await cluster.write(victim, "later")
    await cluster.serves(keys)
    victim.kill()
    await append_to_log(copy, partial(long_tail, await term_of(leader)))
    put_back(victim, copy)
    victim.start()
    status = await shows(victim, lambda status: status["leader"])
    assert status["id"] != old_id, "it participates, although it has forgotten what it acknowledged"
    await cluster.serves(keys)

    await has_no_quarantine(victim)
    assert "the cluster has committed everything that was in it" in victim.log_file.read_text()
    assert await metric(victim, "oarlock_quarantines") == 0


async def restore_machines(cluster: Cluster) -> tuple[set[str], set[str]]:
    """Restore all members from snapshots of their disks, of which the last member's is the newest.

    Returns:
        The keys of the last member, and those of the others, which have continued without it.
    """
    *older, newest = cluster.members
    keys = await fill(cluster)
    cluster.kill()
    copies = [copy_data(member, "copy") for member in older]
    cluster.start()
    lost = await cluster.write(newest, "lost")
    await cluster.serves(keys | lost)
    cluster.kill()
    for member, copy in zip(older, copies, strict=True):
        put_back(member, copy)
        member.start()
    later = await cluster.write(older[0], "later", 20)
    newest.start()
    return keys | lost, keys | later


async def test_the_newest_of_restored_machines_keeps_what_only_it_has(cluster: Cluster) -> None:
    *older, newest = cluster.members
    own, theirs = await restore_machines(cluster)
    assert await read_unless_refused(cluster, newest) is None
    await persist(partial(keeps, cluster, newest, own))
    with pytest.raises(FAILURES):
        await cluster.read(newest)
    await cluster.serves(theirs, older)
    assert all(conflict["forked"] for conflict in (await status_of(newest))["conflicts"])
    assert "acknowledged writes are missing on one side" in await doctor(*older)


async def test_a_leader_whose_writes_were_lost_keeps_them_and_reports_it(cluster: Cluster) -> None:
    leader, stale, lagging = cluster.members
    keys = await fill(cluster)
    copy = copy_data(stale, "copy")
    stale.start()
    await cluster.serves(keys)
    await cluster.lead(leader)
    lagging.kill()
    lost = await cluster.write(leader, "lost")
    leader.freeze()
    put_back(stale, copy)
    stale.start()
    lagging.start()
    later = await cluster.write(stale, "later", 20)

    async def reports() -> None:
        assert leader.running, leader.log_tail()
        assert (await status_of(leader)).get("conflicts"), leader.log_tail()
        await keeps(cluster, leader, keys | lost)
        code, why = await http_get(leader.client_port, "/readyz")
        assert code == 503
        assert b"acknowledged writes" in why

    leader.thaw()
    await persist(reports)
    leader.kill()
    leader.start()
    await persist(reports)
    assert "acknowledged writes are missing on one side" in await doctor(leader)
    await cluster.serves(keys | later, (stale, lagging))


# ── what an operator does then ───────────────────────────────────────────────────────────────────────────


async def test_an_operator_chooses_a_side_and_can_still_use_the_other(cluster: Cluster) -> None:
    *_, newest = cluster.members
    own, theirs = await restore_machines(cluster)
    await shows(newest, lambda status: status["conflicts"])
    newest.kill()
    await oarlock("member", "replace", "--data-dir", data_of(newest))
    newest.start()
    await cluster.serves(theirs)

    (quarantine,) = data_of(newest).glob("quarantine/*")
    diagnosis, shown = await asyncio.gather(doctor(newest), oarlock("inspect", quarantine))
    assert str(quarantine) in diagnosis
    assert "delete that directory" in diagnosis
    assert "Member m3" in shown.stdout
    assert "Last entry: term" in shown.stdout
    assert await metric(newest, "oarlock_quarantines") == 1
    assert await metric(newest, "oarlock_quarantine_bytes") > 0

    saved = quarantine.rename(cluster.directory / "saved")
    await has_no_quarantine(newest)
    cluster.kill()
    await oarlock("member", "recover", "--data-dir", saved)
    put_back(newest, saved)
    newest.start()
    await cluster.serves(own, [newest])


async def test_without_automatic_replacement_a_member_waits_for_an_order(
    kind: type[Cluster], tmp_path: Path
) -> None:
    async with kind(tmp_path, flags=("--auto-replace=false",)) as cluster:
        first, _, victim = cluster.members
        keys = await fill(cluster)
        members = (await status_of(first))["configuration"]["members"]
        take_data(victim, "lost")
        victim.start()
        order = f"oarlock member replace --data-dir {data_of(victim)}"
        await shows(victim, lambda status: order in status["waiting"])

        async def doctor_names_the_order() -> None:
            assert order in await doctor(first)

        await comes_true(doctor_names_the_order)
        assert [each["id"] for each in (await status_of(first))["configuration"]["members"]] == [
            each["id"] for each in members
        ]
        victim.kill()
        await oarlock(*order.split()[1:])
        victim.start()
        await cluster.serves(keys)
        for member in cluster.members:
            assert "choose a side" not in member.log_file.read_text(), "a lost directory is no conflict"


# ── backups, and --force-new-cluster ─────────────────────────────────────────────────────────────────────


async def back_up(cluster: Cluster, member: MemberProcess) -> Path:
    backup = cluster.directory / "backup"
    await persist(partial(cluster.back_up, member, backup))
    return backup


async def restore(cluster: Cluster, backup: Path, *members: MemberProcess) -> None:
    """Replace the data of members with a backup."""
    for member in members:
        member.kill()
        shutil.rmtree(data_of(member))
    await asyncio.gather(*(cluster.restore(member, backup) for member in members))


async def test_a_restored_cluster_serves_beside_a_member_of_the_old_one(cluster: Cluster) -> None:
    *restored, old = cluster.members
    keys = await fill(cluster)
    backup = await back_up(cluster, old)
    take_data(restored[0], "lost")  # the old cluster removes the ID that follows from the flags
    restored[0].start()
    await cluster.serves(keys)
    await restore(cluster, backup, *restored)
    for member in restored:
        member.start()
    await cluster.serves(keys, restored)
    keys |= await cluster.write(restored[0], "later")

    await shows(restored[0], lambda status: status["conflicts"])
    await restore(cluster, backup, old)
    old.start()
    await cluster.serves(keys)


async def test_a_forgotten_force_flag_does_not_split_a_restored_cluster(cluster: Cluster) -> None:
    first, *others = cluster.members
    keys = await fill(cluster)
    backup = await back_up(cluster, first)
    await restore(cluster, backup, *cluster.members)
    first.start(FORCE)
    status = await shows(first, lambda status: status["configuration"]["voters"])
    assert len(status["configuration"]["voters"]) == 3
    for member in others:
        member.start()
    await cluster.serves(keys | await cluster.write(first, "later"))
    assert "--force-new-cluster has no effect" in first.log_file.read_text()


async def test_the_force_flag_on_all_members_leaves_one_cluster(cluster: Cluster) -> None:
    keys = await fill(cluster)
    cluster.kill()
    for member in cluster.members:
        member.start(FORCE)
    await cluster.serves(keys | await cluster.write(cluster.members[0], "later"))
    for member in cluster.members:
        assert "is still reachable" in member.log_file.read_text()


async def test_a_member_without_data_refuses_a_backup(cluster: Cluster) -> None:
    empty, backup = cluster.members[0], cluster.directory / "backup.db"
    await fill(cluster)
    cluster.kill()
    take_data(empty, "lost")
    empty.start()
    await persist(partial(cluster.read, empty, linearizable=False))

    async def refusal() -> str:
        try:
            await cluster.back_up(empty, backup)
        except OarlockError as error:
            return str(error)
        return ""

    refused = await persist(refusal)
    assert not backup.exists()
    assert cluster.NO_BACKUP in refused


# ── a bug ────────────────────────────────────────────────────────────────────────────────────────────────


async def test_fixed_software_applies_an_entry_that_has_halted_all_members(tmp_path: Path) -> None:
    cluster = Servers(tmp_path)
    correct = [member.command for member in cluster.members]
    for member in cluster.members:
        member.command = [sys.executable, poisoned_member.__file__, *member.command[len(OARLOCK) :]]
    async with cluster:
        keys = await fill(cluster)

        async def has_given_up(member: MemberProcess) -> bool:
            _, page = await http_get(member.client_port, "/status")
            return b'"halted"' in page or (data_of(member) / "LOST").exists()

        async def majority_has_given_up() -> bool:
            with suppress(*FAILURES):
                await cluster.put(cluster.members[0], poisoned_member.POISON)
            return sum([await has_given_up(member) for member in cluster.members]) > 1

        await eventually(majority_has_given_up)
        diagnosis = await doctor(*cluster.members)
        cluster.kill()
        for member, command in zip(cluster.members, correct, strict=True):
            member.command = command
        cluster.start()
        await cluster.serves(keys | {poisoned_member.POISON})

    assert "does not participate (halted): entry " in diagnosis
    assert "start the member with a release that can apply the entry" in diagnosis
    assert not any((data_of(member) / "quarantine").exists() for member in cluster.members)
