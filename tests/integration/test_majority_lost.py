"""One member continues after the data of the others were lost, with the commands of the guide."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.server.processes import MemberProcess, ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import agreed_hash, leader_of
from tests.polling import PATIENCE, comes_true
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.processes

EXAMINE, COPY, RECOVER, HEALTH, ADD = blocks(ROOT / "docs/guide/recover.md", "sh")[-1].splitlines(True)


def run(commands: str, survivor: MemberProcess, other: MemberProcess) -> subprocess.CompletedProcess[str]:
    """Run commands of the guide, with the addresses and the data directory of these members."""
    for shown, ours in (
        ("/var/lib/oarlock", str(survivor.directory / survivor.name)),
        ("10.0.0.3:2379", survivor.endpoint),
        ("http://10.0.0.1:2380", other.peer_url),
    ):
        commands = commands.replace(shown, ours)
    script = f'sudo() {{ "$@"; }}\noarlock() {{ "{sys.executable}" -m oarlock.cli "$@"; }}\n{commands}'
    environment = {**os.environ, "OARLOCK_COMMAND_TIMEOUT": f"{PATIENCE}s"}
    command = ["bash", "-ec", script]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=2 * PATIENCE)


async def votes(member: MemberProcess, survivor: MemberProcess) -> None:
    """Wait until a member that was added again votes. Start it, unless it waits already."""

    async def claims() -> None:
        if not member.running:
            member.start()
        async with Client(survivor.endpoint, timeout=PATIENCE) as client:
            members = {each.name: each for each in (await client.members()).members}
        assert member.name in members
        assert not members[member.name].is_learner

    await comes_true(claims)
    await member.wait_ready()


@pytest.mark.lengthy
async def test_a_member_continues_alone_with_all_its_data_and_gets_new_members(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, flags=(*UNSYNCED, "--snapshot-count", "20")) as cluster:
        # As the leader, the second member could append an entry that the last one lacks, and would keep it.
        last = await leader_of(cluster.members)
        first, second = (each for each in cluster.members if each is not last)
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            for number in range(50):
                await client.put(f"k{number}", "acknowledged")
            lease = await client.lease_grant(600)
            await client.user_add("ann", "secret")
            await client.put("leased", "v", lease=lease.id)  # last, as `agreed_hash` waits for a revision
            before = await client.status()
        data = await agreed_hash(cluster.endpoints)
        assert "in use by process" in run(EXAMINE, last, first).stderr
        first.kill()
        last.kill()
        refused = run(RECOVER, last, first)
        assert refused.returncode == 2
        assert f"{second.name} at {second.peer_url} is still reachable" in refused.stderr
        second.kill()
        shutil.rmtree(tmp_path / first.name)  # lost; the data of the second member turn up again later

        shown = run(EXAMINE, last, first)
        assert "Last entry: term" in shown.stdout, shown.stderr
        done = run(COPY + RECOVER, last, first)
        assert "is now the only member" in done.stdout, done.stderr
        last.start()
        await last.wait_ready()
        assert "is healthy" in run(HEALTH, last, first).stdout
        async with Client(last.endpoint, timeout=PATIENCE) as client:
            assert (await client.hash_kv()).hash == data
            assert await client.user_roles("ann") == []
            assert 0 < (await client.lease_time_to_live(lease.id)).ttl <= 600
            after = await client.put("k0", "changed")
            assert after.header.revision == before.header.revision + 1
            assert after.header.cluster_id != before.header.cluster_id

        for old in (first, second):
            old.start()

            async def refused_by_the_new_cluster(old: MemberProcess = old) -> None:
                assert "add it first with `oarlock member add`" in old.log_file.read_text()

            await comes_true(refused_by_the_new_cluster)
        for old in (first, second):
            added = run(ADD, last, old)
            assert added.returncode == 0, added.stderr
            await votes(old, last)
        await agreed_hash(cluster.endpoints)
        last.kill()
        async with Client([first.endpoint, second.endpoint], timeout=PATIENCE) as client:
            assert (await client.get("k", prefix=True)).count == 50


async def test_an_added_member_replays_the_log_of_the_earlier_history(tmp_path: Path) -> None:
    """The first of several batches commits a configuration with the earlier history ID."""
    async with ProcessCluster(tmp_path, size=2, flags=UNSYNCED) as cluster:
        old, survivor = cluster.members

        async def has_history_id() -> None:
            assert json.loads((tmp_path / survivor.name / "HISTORY").read_text())["history"][1]

        await comes_true(has_history_id)
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            for number in range(12):
                await client.put(f"k{number}", bytes(250_000))
        await agreed_hash(cluster.endpoints)
        cluster.kill()
        assert run(RECOVER, survivor, old).returncode == 0
        survivor.start()
        await survivor.wait_ready()
        assert run(ADD, survivor, old).returncode == 0
        await votes(old, survivor)
        await agreed_hash(cluster.endpoints)


async def test_the_flag_of_etcd_does_the_same_once(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, size=2, flags=UNSYNCED) as cluster:
        _, survivor = cluster.members

        async def cluster_id() -> int:
            survivor.start({"ETCD_FORCE_NEW_CLUSTER": "true"})
            await survivor.wait_ready()
            async with Client(survivor.endpoint, timeout=PATIENCE) as client:
                assert (await client.get("k")).kvs[0].value == b"v"
                return (await client.status()).header.cluster_id

        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            old = (await client.put("k", "v")).header.cluster_id
        await agreed_hash(cluster.endpoints)
        cluster.kill()
        new = await cluster_id()
        assert new != old
        survivor.kill()
        assert await cluster_id() == new
