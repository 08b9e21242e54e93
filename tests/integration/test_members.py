"""etcdctl changes the members and moves the leader, as in etcd.

The tests run with both versions of etcdctl. Exit codes and texts of refusals are compared with etcd's.
"""

import asyncio
import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from oarlock.server.processes import MemberProcess, ProcessCluster, http_get
from oarlock.sync import Client
from tests.integration.conftest import UNSYNCED, run_program
from tests.polling import PATIENCE, eventually
from tests.unused import unused_url

pytestmark = pytest.mark.processes

Etcdctl = Callable[..., subprocess.CompletedProcess[str]]

GIVEN_UP = "leader transfer took too long"
"""Errors after which nothing was done, because a member was suspended. An operator would try again."""


@pytest.fixture
def three(tmp_path: Path) -> Iterator[ProcessCluster]:
    """Three members for one test, which changes them."""
    cluster = ProcessCluster(tmp_path, flags=UNSYNCED)
    try:
        cluster.start()
        asyncio.run(cluster.wait_ready())
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def ctl(three: ProcessCluster, etcdctl: str) -> Etcdctl:
    """Run etcdctl on all current members. Repeat it if a transfer of leadership was aborted."""

    def run(*arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        endpoints = [member.endpoint for member in three.members if member.running]
        if arguments == ("member", "list"):  # version 3.4 asks any member for its own view, which may lag
            for endpoint in endpoints:
                with Client(endpoint, timeout=PATIENCE) as client:
                    client.members()
        command = ("env", "ETCDCTL_API=3", etcdctl, "--endpoints", ",".join(endpoints), *arguments)
        deadline = time.monotonic() + PATIENCE
        while True:
            done = run_program(*command, check=False)
            if GIVEN_UP not in done.stderr or time.monotonic() > deadline:
                break
        assert not check or done.returncode == 0, f"{arguments}: {done.stderr}"
        return done

    return run


def listed(ctl: Etcdctl) -> dict[str, list[str]]:
    """Peer URL → the fields of its line: id, status, name, peer URL, client URL, learner."""
    lines = [line.split(", ") for line in ctl("member", "list").stdout.splitlines()]
    return {fields[3]: fields for fields in lines}


def start_and_wait(member: MemberProcess, ctl: Etcdctl) -> None:
    """Start a member, and wait until it is a voter and reports that it is ready."""
    member.start()
    asyncio.run(member.wait_ready())

    async def votes() -> bool:
        fields = (await asyncio.to_thread(listed, ctl))[member.peer_url]
        return fields[1] == "started" and fields[5] == "false"

    async def ready() -> bool:
        return (await http_get(member.client_port, "/readyz"))[0] == 200

    asyncio.run(eventually(votes))
    asyncio.run(eventually(ready))


@pytest.mark.sampled(1)
def test_a_member_is_added_becomes_leader_and_is_removed(three: ProcessCluster, ctl: Etcdctl) -> None:
    ctl("put", "before", "1")
    new = three.new_member(asks=three.members[1])
    added = ctl("member", "add", new.name, f"--peer-urls={new.peer_url}").stdout
    assert re.match(r"Member +[0-9a-f]+ added to cluster +[0-9a-f]+\n", added)
    assert f'ETCD_NAME="{new.name}"\n' in added
    assert 'ETCD_INITIAL_CLUSTER_STATE="existing"\n' in added
    member_id, status, name, _, client_url, learner = listed(ctl)[new.peer_url]
    assert (status, name, client_url, learner) == ("unstarted", "", "", "true")
    start_and_wait(new, ctl)
    assert listed(ctl)[new.peer_url] == [
        *(member_id, "started", new.name, new.peer_url, f"http://{new.endpoint}", "false")
    ]
    got = run_program("env", "ETCDCTL_API=3", *_on(ctl, new, "get", "before", "--print-value-only"))
    assert got.stdout == "1\n"

    moved = ctl("move-leader", member_id)
    assert re.fullmatch(rf"Leadership transferred from [0-9a-f]+ to {member_id}\n", moved.stdout)

    async def followed() -> bool:
        statuses = json.loads(ctl("endpoint", "status", "--cluster", "-w", "json").stdout)
        leaders = {f"{status['Status'].get('leader', 0):x}" for status in statuses}
        if len(leaders) == 1 and not leaders & {"0", member_id}:
            ctl("move-leader", member_id)  # it was suspended, and lost its leadership again
        return len(statuses) == 4 and leaders == {member_id}

    asyncio.run(eventually(followed))
    healthy = ctl("endpoint", "health", "--cluster")
    assert (healthy.stdout + healthy.stderr).count("is healthy: successfully committed proposal") == 4

    removed = ctl("member", "remove", member_id)
    assert re.fullmatch(rf"Member +{member_id} removed from cluster +[0-9a-f]+\n", removed.stdout)
    assert new.wait(PATIENCE) == 0
    assert "is no longer in the cluster" in new.log_tail(5)
    assert "Traceback" not in new.log_tail(50)
    assert new.peer_url not in listed(ctl)
    ctl("put", "after", "1")
    new.start()
    assert new.wait(PATIENCE) == 0, (
        "it is told again, and a supervisor that restarts what fails leaves it alone"
    )


def _on(ctl: Etcdctl, member: MemberProcess, *arguments: str) -> tuple[str, ...]:
    program = ctl("version").args[2]
    return (program, "--endpoints", member.endpoint, *arguments)


def test_a_learner_does_not_vote_until_it_is_promoted(three: ProcessCluster, ctl: Etcdctl) -> None:
    new = three.new_member()
    ctl("member", "add", new.name, f"--peer-urls={new.peer_url}", "--learner")
    member_id = listed(ctl)[new.peer_url][0]
    early = ctl("member", "promote", member_id, check=False)
    assert early.returncode == 1
    assert "can only promote a learner member which is in sync with leader" in early.stderr
    new.start()
    asyncio.run(new.wait_ready())

    async def promoted() -> bool:
        done = await asyncio.to_thread(ctl, "member", "promote", member_id, check=False)
        return done.returncode == 0

    asyncio.run(eventually(promoted))
    assert listed(ctl)[new.peer_url][5] == "false"


def test_a_member_can_change_its_address(three: ProcessCluster, ctl: Etcdctl) -> None:
    """As in etcd, the others are told first, and then the member is started at the new address."""
    member, elsewhere = three.members[2], three.new_member()
    member_id = listed(ctl)[member.peer_url][0]
    assert member.terminate() == 0
    updated = ctl("member", "update", member_id, f"--peer-urls={elsewhere.peer_url}")
    assert re.fullmatch(rf"Member +{member_id} updated in cluster +[0-9a-f]+\n", updated.stdout)
    three.members.remove(elsewhere)
    member.command = [part.replace(member.peer_url, elsewhere.peer_url) for part in member.command]
    member.start()
    asyncio.run(member.wait_ready())
    ctl("put", "k", "v")
    got = run_program("env", "ETCDCTL_API=3", *_on(ctl, member, "get", "k", "--print-value-only"))
    assert got.stdout == "v\n"


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """A cluster of one member, which refuses all changes but the first."""
    flags = (*UNSYNCED, "--max-learners", "1")
    cluster = ProcessCluster(tmp_path_factory.mktemp("alone"), size=1, flags=flags)
    try:
        cluster.start()
        asyncio.run(cluster.wait_ready())
        yield cluster
    finally:
        cluster.close()


@pytest.mark.sampled(1)
def test_refusals_have_the_same_exit_codes_and_texts_as_in_etcd(
    alone: ProcessCluster, real_etcd: ProcessCluster, etcdctl: str
) -> None:
    """Run the same commands on one member of Oarlock and one of etcd."""
    urls = unused_url(), unused_url()
    ours, theirs = [
        [told_by(etcdctl, cluster.endpoints[0], *command) for command in refused(etcdctl, cluster, *urls)]
        for cluster in (alone, real_etcd)
    ]
    assert ours == theirs
    assert {code for code, _ in ours} == {1, 128}, "128 is the exit code for wrong arguments"


def refused(etcdctl: str, cluster: ProcessCluster, url: str, other: str) -> Iterator[tuple[str, ...]]:
    """Run commands that are refused. In between, a learner is added and removed."""
    own, peer_url = members(etcdctl, cluster)["m1"]
    yield ("member", "remove", own)
    yield ("member", "remove", "123")
    yield ("member", "promote", "123")
    yield ("member", "promote", own)
    yield ("member", "update", "123", f"--peer-urls={other}")
    yield ("member", "add", "x", f"--peer-urls={peer_url}")
    yield ("member", "add", "x")
    yield ("member", "remove", "xyz")
    yield ("move-leader", "123")
    told_by(etcdctl, cluster.endpoints[0], "member", "add", "x", "--learner", f"--peer-urls={url}")
    learner, _ = members(etcdctl, cluster)[""]
    yield ("member", "add", "y", "--learner", f"--peer-urls={other}")
    yield ("member", "update", own, f"--peer-urls={url}")
    yield ("member", "promote", learner)
    yield ("move-leader", learner)
    told_by(etcdctl, cluster.endpoints[0], "member", "remove", learner)
    yield ("member", "remove", learner)
    yield ("member", "update", learner, f"--peer-urls={other}")


def members(etcdctl: str, cluster: ProcessCluster) -> dict[str, tuple[str, str]]:
    """Return name → ID and peer URL."""
    done = run_program("env", "ETCDCTL_API=3", etcdctl, "--endpoints", cluster.endpoints[0], "member", "list")
    lines = [line.split(", ") for line in done.stdout.splitlines()]
    return {fields[2]: (fields[0], fields[3]) for fields in lines}


def told_by(etcdctl: str, endpoint: str, *arguments: str) -> tuple[int, str]:
    """Return the exit code and the last line that is not a log line, without IDs."""
    command = ("env", "ETCDCTL_API=3", etcdctl, "--endpoints", endpoint, *arguments)
    done = run_program(*command, check=False)
    lines = [line for line in done.stderr.splitlines() if not line.startswith("{")]
    return done.returncode, re.sub("[0-9a-f]{15,16}", "ID", lines[-1] if lines else "")
