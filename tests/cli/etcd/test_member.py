"""`oarlock member`, `endpoint` and `move-leader` print what etcdctl prints, for three real members."""

import asyncio
import json
import re
import subprocess
from collections.abc import Callable, Iterator

import pytest

from oarlock.client import Client
from oarlock.server.processes import ProcessCluster
from tests.cli.conftest import TIME_ENOUGH, UNSYNCED, Oarlock, running
from tests.polling import PATIENCE, insist
from tests.unused import unused_address, unused_url

pytestmark = pytest.mark.processes

Both = Callable[..., str]


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    yield from running(ProcessCluster(tmp_path_factory.mktemp("members"), flags=UNSYNCED))


@pytest.fixture
def ours(three: ProcessCluster, oarlock: Oarlock) -> Oarlock:
    """Run an Oarlock command against all three members."""

    def run(*arguments: str) -> tuple[int, str, str]:
        return oarlock(*arguments, "--endpoints", ",".join(three.endpoints))

    return run


@pytest.fixture
def both(three: ProcessCluster, etcdctl_binary: str, ours: Oarlock) -> Both:
    """Run a command line with both programs, and compare their output."""

    def run(*arguments: str) -> str:
        command = [etcdctl_binary, TIME_ENOUGH, "--endpoints", ",".join(three.endpoints), *arguments]
        printed = ""

        def equal() -> None:
            nonlocal printed
            theirs = subprocess.run(command, capture_output=True, text=True, timeout=120)
            code, printed, err = ours(*arguments)
            assert (code, err) == (0, ""), theirs
            assert theirs.returncode == 0, theirs.stderr
            assert comparable(printed) == comparable(theirs.stdout)

        insist(equal)  # the cluster's state may have changed between the two
        return printed

    return run


def comparable(text: str) -> str:
    """The text without what differs from call to call, and without what etcdctl 3.5 does not know."""
    text = re.sub(r',"storageVersion":"[0-9.]+","dbSizeQuota":[0-9]+,"downgradeInfo":{}', "", text)
    text = re.sub(r'"member_id":[0-9]+', "", text)
    return re.sub(r"[0-9.]+ms", "T", text)


def ids(three: ProcessCluster) -> dict[str, str]:
    async def ask() -> dict[str, str]:
        async with Client(three.endpoints, timeout=PATIENCE) as client:
            return {member.name: f"{member.id:x}" for member in (await client.members()).members}

    return asyncio.run(ask())


@pytest.mark.parametrize("form", ["simple", "table", "json"])
def test_member_list_prints_what_etcdctl_prints(both: Both, form: str) -> None:
    assert "m2" in both("member", "list", "-w", form)


@pytest.mark.parametrize("form", ["simple", "table", "json"])
@pytest.mark.parametrize("cluster", [(), ("--cluster",)])
def test_endpoint_status_prints_what_etcdctl_prints(both: Both, form: str, cluster: tuple[str, ...]) -> None:
    both("endpoint", "status", *cluster, "-w", form)


@pytest.mark.parametrize("form", ["simple", "table", "json"])
def test_endpoint_health_prints_etcdctls_format(ours: Oarlock, three: ProcessCluster, form: str) -> None:
    """etcdctl prints endpoints in the order of their answers, so the outputs are not compared."""
    code, out, err = ours("endpoint", "health", "-w", form)
    assert (code, err) == (0, "")
    if form == "simple":
        pattern = r"{} is healthy: successfully committed proposal: took = [0-9.]+ms"
        expected = "\n".join(pattern.format(re.escape(endpoint)) for endpoint in three.endpoints)
        assert re.fullmatch(expected + "\n", out)
    elif form == "table":
        assert [line.split("|")[2].strip() for line in out.splitlines() if "|" in line] == [
            "HEALTH",
            *("true",) * 3,
        ]
    else:
        rows = json.loads(out)
        assert [(row["endpoint"], row["health"]) for row in rows] == [
            (endpoint, True) for endpoint in three.endpoints
        ]


@pytest.mark.parametrize("command", ["status", "health"])
def test_an_endpoint_that_does_not_answer_is_reported_at_once(
    oarlock: Oarlock, three: ProcessCluster, command: str
) -> None:
    nowhere = unused_address()
    code, out, err = oarlock("endpoint", command, "--endpoints", f"{three.endpoints[0]},{nowhere}")
    assert code == 1
    assert three.endpoints[0] in out
    assert nowhere not in out
    assert nowhere in err
    assert "Connection refused" in err


def test_add_prints_how_to_start_the_member_and_remove_removes_it(
    ours: Oarlock, three: ProcessCluster
) -> None:
    url = unused_url()
    code, out, err = ours("member", "add", "m9", "--peer-urls", url, "--learner")
    assert (code, err) == (0, "")
    match = re.match(r"Member +([0-9a-f]+) added as learner to cluster +[0-9a-f]+\n\n", out)
    assert match
    settings = dict(re.findall(r'^(OARLOCK_\w+)="(.*)"$', out, re.MULTILINE))
    cluster = {f"{member.name}={member.peer_url}" for member in three.members}
    assert set(settings.pop("OARLOCK_INITIAL_CLUSTER").split(",")) == cluster | {f"m9={url}"}
    assert settings == {
        "OARLOCK_NAME": "m9",
        "OARLOCK_INITIAL_ADVERTISE_PEER_URLS": url,
        "OARLOCK_INITIAL_CLUSTER_STATE": "existing",
    }
    assert "oarlock serve --name m9 --join http://127.0.0.1:" in out
    new = match[1]
    _, out, _ = ours("member", "list")
    assert f"{new}, unstarted, , {url}, , true\n" in out
    code, out, err = ours("member", "promote", new)
    assert (code, out) == (1, "")
    assert "can only promote a learner member which is in sync with leader" in err
    code, out, _ = ours("member", "update", new, "--peer-urls", unused_url())
    assert (code, re.sub(" +[0-9a-f]{8,16}", " ID", out)) == (0, "Member ID updated in cluster ID\n")
    code, out, _ = ours("member", "remove", new)
    assert (code, re.sub(" +[0-9a-f]{8,16}", " ID", out)) == (0, "Member ID removed from cluster ID\n")
    code, _, err = ours("member", "remove", new)
    assert (code, err) == (1, "oarlock: NOT_FOUND: etcdserver: member not found\n")


def test_a_change_prints_etcdctls_json(ours: Oarlock) -> None:
    url = unused_url()
    _, out, _ = ours("member", "add", "m9", "--peer-urls", url, "-w", "json")
    added = json.loads(out)
    assert added["member"] == {"ID": added["member"]["ID"], "peerURLs": [url]}
    new = f"{added['member']['ID']:x}"
    assert len(added["members"]) == 4
    _, out, _ = ours("member", "remove", new, "-w", "json")
    assert {member["name"] for member in json.loads(out)["members"]} == {"m1", "m2", "m3"}


def test_the_leader_moves_to_the_named_member_and_back_to_a_higher_priority(
    ours: Oarlock, three: ProcessCluster
) -> None:
    by_name = ids(three)

    def leader() -> str:
        _, out, _ = ours("endpoint", "status")
        leading = [line.split(", ")[1] for line in out.splitlines() if line.split(", ")[4] == "true"]
        return leading[0] if leading else ""  # none during an election

    target = ""

    def moves() -> None:
        """May fail if a member is stalled at this moment."""
        nonlocal target
        before = leader()
        target = next(node_id for node_id in by_name.values() if node_id != before)
        moved = ours("move-leader", target)
        assert moved == (0, f"Leadership transferred from {before} to {target}\n", "")
        assert leader() == target
        assert ours("move-leader") == (0, f"Leadership transferred from {target}\n", "")
        assert leader() != target

    def leads() -> None:
        assert leader() == target

    insist(moves)
    assert ours("member", "update", target, "--priority", "5")[0] == 0
    insist(leads)


def test_a_voter_can_be_demoted_and_promoted_again(ours: Oarlock, three: ProcessCluster) -> None:
    target = ids(three)["m3"]
    code, out, err = ours("member", "change", "--demote", target)
    assert (code, err) == (0, ""), out
    _, out, _ = ours("member", "list")
    assert re.search(rf"^{target}, started, m3, .*, true$", out, re.MULTILINE)

    def promoted() -> None:
        code, _, err = ours("member", "promote", target)
        assert (code, err) == (0, "")

    insist(promoted)  # once it has caught up


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("member", "remove", "xyz"), "bad member ID arg ('xyz'), expecting ID in Hex"),
        (("member", "remove"), "Missing argument 'ID'"),
        (("member", "add", "x"), "Missing option '--peer-urls'"),
        (("member", "update", "1"), "nothing to change"),
        (("member", "change"), "nothing to change"),
        (("member", "update", "1", "--priority", "-1"), "-1 is not in the range"),
        (("move-leader", "11112222333344445"), "expecting ID in Hex"),
    ],
)
def test_wrong_usage_is_reported_in_one_line(ours: Oarlock, arguments: tuple[str, ...], message: str) -> None:
    code, out, err = ours(*arguments)
    assert (code, out) == (1 if "--priority" in arguments else 128, "")
    assert message in err
    assert err.count("\n") == 1


def test_move_leader_has_to_reach_the_leader(oarlock: Oarlock, three: ProcessCluster) -> None:
    def refused() -> None:
        _, out, _ = oarlock("endpoint", "status", "--endpoints", ",".join(three.endpoints))
        follower = next(line.split(", ")[0] for line in out.splitlines() if line.split(", ")[4] == "false")
        code, _, err = oarlock("move-leader", "--endpoints", follower)
        assert code == 128
        assert f"no leader endpoint given at [{follower}]" in err

    insist(refused)  # unless the follower has just become the leader
