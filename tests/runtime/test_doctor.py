"""Each finding of `diagnose`, from the status of a healthy cluster with one difference."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from oarlock.monitoring.doctor import Finding, Severity, diagnose
from oarlock.runtime.status import (
    AlarmStatus,
    ConfigurationStatus,
    ConnectionStatus,
    Difference,
    DiskStatus,
    MemberStatus,
    PeerProgress,
    PeerReport,
    SnapshotStatus,
    Status,
    VoteStatus,
)

NAMES = {"1": "a", "2": "b", "3": "c", "4": "d"}


def configuration(*voters: str, **fields: Any) -> ConfigurationStatus:
    ids = sorted({*voters, *fields.get("outgoing", ()), *fields.get("learners", ())})
    members = tuple(
        MemberStatus(id=id_, name=NAMES.get(id_, ""), client_urls=(f"http://client-{NAMES[id_]}:1",))
        for id_ in ids
    )
    return ConfigurationStatus(
        **{"index": 5, "committed": True, "joint": False, "voters": voters, "members": members, **fields}
    )


THREE = configuration("1", "2", "3")


def peer(id_: str, **fields: Any) -> PeerReport:
    """Return the leader's view of a follower that does not lag."""
    progress = {
        "state": "replicate",
        "match_index": 100,
        "next_index": 101,
        "inflight_messages": 0,
        "inflight_bytes": 0,
        "heard_age": 0.01,
        **fields,
    }
    return PeerReport(
        id=id_,
        name=NAMES[id_],
        connection=ConnectionStatus(connected=True),
        progress=PeerProgress(**progress),
    )


def status(id_: str, **fields: Any) -> Status:
    """Return the status of a healthy follower of member 1."""
    account = {
        "id": id_,
        "name": NAMES[id_],
        "role": "follower",
        "learner": False,
        "term": 3,
        "leader": "1",
        "voted_for": "1",
        "votes": (),
        "first_index": 1,
        "last_index": 100,
        "stored_index": 100,
        "commit_index": 100,
        "applied_index": 100,
        "log_bytes": 1000,
        "uncommitted_bytes": 0,
        "configuration": THREE,
        "snapshot": SnapshotStatus(),
        "peers": (),
        "disk": DiskStatus(last_write=0.001, median=0.001, p99=0.002),
        "proposals": 0,
        "reads": 0,
        "transferring_to": "",
        "removed": False,
        "election_timeout": 0.5,
        **fields,
    }
    return Status(**account)


def leader(*peers: PeerReport, **fields: Any) -> Status:
    return status("1", **{"role": "leader", "peers": peers or (peer("2"), peer("3")), **fields})


def well(**changed: Status | str) -> dict[str, Status | str]:
    return {"a:1": leader(), "b:1": status("2"), "c:1": status("3"), **changed}


def leaderless(**changed: Any) -> dict[str, Status | str]:
    return {f"{NAMES[id_]}:1": status(id_, leader="", **changed) for id_ in ("1", "2", "3")}


def texts(findings: list[Finding], at_least: Severity = Severity.INFO) -> list[str]:
    return [finding.text for finding in findings if finding.severity >= at_least]


def test_the_guide_shows_the_advice_as_it_is() -> None:
    guide = (Path(__file__).parents[2] / "docs/guide/health.md").read_text()
    silent = {f"http://client-{name}:1": "no answer in time" for name in "bc"}
    findings = diagnose({"a:1": status("1", leader=""), **silent})
    shown = [finding for finding in findings if finding.advice in guide]
    assert [finding.severity for finding in shown] == [Severity.CRITICAL, Severity.WARNING, Severity.WARNING]


@pytest.mark.parametrize(
    ("fields", "verdict"),
    [({}, "has a quorum"), ({"learner": True}, "does not answer"), ({"leader": ""}, "there is no leader")],
)
def test_no_recovery_is_advised_while_a_member_is_connected_to_the_silent_ones(fields, verdict: str) -> None:
    silent = {f"http://client-{name}:1": "no answer in time" for name in "ac"}
    findings = diagnose({"b:1": status("2", peers=(peer("1"), peer("3")), **fields), **silent})
    assert not [finding for finding in findings if "recover" in finding.advice]
    assert any(verdict in text for text in texts(findings))
    assert any("has a quorum" in text for text in texts(findings)) == (not fields)


@pytest.mark.parametrize("frozen", ["1", "13"])
def test_the_quorum_is_lost_although_a_frozen_member_keeps_its_connections(frozen: str) -> None:
    silent = {f"http://client-{name}:1": "no answer in time" for name in "ac"}
    worst = diagnose({"b:1": status("2", leader="", peers=tuple(map(peer, frozen))), **silent})[0]
    assert worst.text.startswith("quorum lost: 1 of 3 voters")
    assert "still connected to a (1)" in worst.advice
    assert "recover" not in worst.advice


def test_a_healthy_cluster_has_no_findings() -> None:
    assert diagnose(well()) == []
    assert diagnose({}) == []


def test_the_worst_comes_first_and_each_finding_has_advice() -> None:
    sick = well(
        **{"b:1": status("2", disk=DiskStatus(stalled=True, oldest_write_age=3.0))}, **{"x:1": "refused"}
    )
    findings = diagnose(sick)
    assert [finding.severity for finding in findings] == sorted(
        (finding.severity for finding in findings), reverse=True
    )
    assert len(findings) == 2
    assert all(finding.advice for finding in findings)


CASES: list[tuple[str, dict[str, Status | str], Severity, str]] = [
    (
        "unreachable",
        well(**{"c:1": "connection refused"}),
        Severity.WARNING,
        "c:1 does not answer: connection refused",
    ),
    (
        "unreachable, by its client URL",
        {"a:1": leader(), "http://client-c:1": "timed out"},
        Severity.WARNING,
        "member c (3) at http://client-c:1 does not answer: timed out",
    ),
    (
        "two clusters",
        well(**{"b:1": status("2", cluster_id="aa"), "c:1": status("3", cluster_id="bb")}),
        Severity.CRITICAL,
        "the endpoints belong to 2 clusters: aa, bb",
    ),
    (
        "quorum lost",
        {"a:1": status("1", leader=""), "b:1": "refused", "c:1": "refused"},
        Severity.CRITICAL,
        "quorum lost: 1 of 3 voters answer, and 2 are needed; missing: b (2), c (3)",
    ),
    (
        "quorum lost in one half",
        {
            f"{NAMES[id_]}:1": status(
                id_, leader="", configuration=configuration("1", "2", outgoing=("3", "4"), joint=True)
            )
            for id_ in ("1", "2")
        },
        Severity.CRITICAL,
        "quorum lost: 0 of 2 voters (of one half of a membership change) answer, and 2 are needed; missing: "
        "c (3), d (4)",
    ),
    ("no leader", leaderless(), Severity.CRITICAL, "there is no leader: no responding member knows one"),
    (
        "a vote refused",
        {
            **leaderless(),
            "b:1": status(
                "2",
                leader="",
                role="candidate",
                votes=(
                    VoteStatus(
                        member="1", term=4, granted=False, pre=False, reason="the log is behind: x", age=1.0
                    ),
                ),
            ),
        },
        Severity.WARNING,
        "a (1) did not vote for b (2) in term 4: the log is behind: x",
    ),
    (
        "a pre-vote refused",
        {
            **leaderless(),
            "b:1": status(
                "2",
                leader="",
                votes=(
                    VoteStatus(
                        member="3", term=4, granted=False, pre=True, reason="a leader is alive", age=1.0
                    ),
                ),
            ),
        },
        Severity.WARNING,
        "c (3) would not vote for b (2) in term 4: a leader is alive",
    ),
    (
        "two leaders",
        well(**{"c:1": status("3", leader="2")}),
        Severity.CRITICAL,
        "two leaders in term 3: a (1), b (2)",
    ),
    (
        "a leader without a quorum",
        {
            "a:1": leader(peer("2", heard_age=2.0), peer("3", heard_age=4.0)),
            "b:1": status("2"),
            "c:1": status("3"),
        },
        Severity.CRITICAL,
        "the leader a (1) has no contact with a quorum, so nothing is committed: b (2) (silent for 2.0 s), "
        "c (3) (silent for 4.0 s)",
    ),
    (
        "commit is held back",
        well(
            **{
                "a:1": leader(
                    peer("2", match_index=100),
                    peer("3", match_index=90),
                    last_index=120,
                    uncommitted_bytes=5000,
                )
            }
        ),
        Severity.INFO,
        "20 entries are not committed yet; not acknowledged by b (2) (20 entries behind), "
        "c (3) (30 entries behind)",
    ),
    (
        "a silent follower",
        well(**{"a:1": leader(peer("2"), peer("3", heard_age=7.0))}),
        Severity.WARNING,
        "lagging followers: c (3) (silent for 7.0 s)",
    ),
    (
        "a transfer",
        well(**{"a:1": leader(transferring_to="2")}),
        Severity.INFO,
        "a (1) is transferring leadership to b (2)",
    ),
    (
        "a disk that is nearly full",
        well(**{"b:1": status("2", disk=DiskStatus(full=True))}),
        Severity.WARNING,
        "the disk of b (2) is nearly full",
    ),
    (
        "a disk that is full",
        well(**{"b:1": status("2", disk=DiskStatus(full=True, blocked=True))}),
        Severity.CRITICAL,
        "the disk of b (2) is out of space: the member is paused until space is freed",
    ),
    (
        "a disk that hangs",
        well(**{"b:1": status("2", disk=DiskStatus(stalled=True, oldest_write_age=3.04))}),
        Severity.CRITICAL,
        "the disk of b (2) hangs: a write has not finished for 3.0 s",
    ),
    (
        "a slow disk",
        well(**{"b:1": status("2", disk=DiskStatus(last_write=0.2, median=0.05, p99=0.25))}),
        Severity.WARNING,
        "the disk of b (2) is slow: one write in a hundred takes 250 ms or more (median 50 ms)",
    ),
    (
        "applying lags",
        well(**{"b:1": status("2", commit_index=9000, applied_index=100)}),
        Severity.WARNING,
        "b (2) has yet to apply 8900 committed entries",
    ),
    (
        "removed",
        well(**{"d:1": status("4", removed=True, leader="")}),
        Severity.WARNING,
        "4 was removed from the cluster and still runs",
    ),
    (
        "a stranger",
        well(**{"d:1": status("4", configuration=configuration("4", index=1), leader="1")}),
        Severity.WARNING,
        "d (4) is not a member of this cluster's configuration",
    ),
    (
        "a joint change",
        well(
            **{
                "a:1": leader(
                    configuration=configuration("1", "2", "3", outgoing=("1", "2"), joint=True, index=9)
                )
            }
        ),
        Severity.INFO,
        "a membership change is in progress: it needs a majority of the old voters, a (1), b (2), and of the "
        "new ones, a (1), b (2), c (3)",
    ),
    (
        "a change that is not committed",
        well(**{"a:1": leader(configuration=configuration("1", "2", "3", committed=False, index=9))}),
        Severity.INFO,
        "the membership change at index 9 is not committed yet: no other can begin",
    ),
    (
        "an even number of voters",
        {
            "a:1": leader(peer("2"), configuration=configuration("1", "2")),
            "b:1": status("2", configuration=configuration("1", "2")),
        },
        Severity.INFO,
        "2 voters tolerate no more failures than 1",
    ),
    (
        "a learner that is silent",
        well(
            **{
                "a:1": leader(
                    peer("2"),
                    peer("3"),
                    peer("4", heard_age=60.0, match_index=0),
                    configuration=configuration("1", "2", "3", learners=("4",), index=9),
                )
            }
        ),
        Severity.WARNING,
        "the leader has no contact with the learner d (4)",
    ),
    (
        "a learner behind",
        well(
            **{
                "a:1": leader(
                    peer("2"),
                    peer("3"),
                    peer("4", match_index=10),
                    commit_index=50_000,
                    last_index=50_000,
                    applied_index=50_000,
                    configuration=configuration("1", "2", "3", learners=("4",), index=9),
                )
            }
        ),
        Severity.INFO,
        "the learner d (4) is 49990 entries behind",
    ),
    (
        "a snapshot on its way",
        well(
            **{"a:1": leader(peer("2"), peer("3", state="snapshot", snapshot_received=40, snapshot_size=100))}
        ),
        Severity.INFO,
        "the follower c (3) receives a snapshot: 40 of 100 bytes",
    ),
    (
        "a snapshot that has arrived",
        well(**{"a:1": leader(peer("2"), peer("3", state="snapshot", snapshot_received=9, snapshot_size=9))}),
        Severity.INFO,
        "the follower c (3) receives a snapshot: it has all 9 bytes, and installs them and the later entries",
    ),
    (
        "a snapshot that has to be written first",
        well(**{"a:1": leader(peer("2"), peer("3", state="snapshot"))}),
        Severity.INFO,
        "the follower c (3) receives a snapshot: another member still has to write it",
    ),
    (
        "a member that has stopped in a process that runs",
        well(**{"b:1": status("2", leader="", failed="the disk failed")}),
        Severity.WARNING,
        "b (2) has stopped: the disk failed",
    ),
    (
        "too many members that have stopped",
        {
            "a:1": status("1", leader=""),
            **{f"{NAMES[id_]}:1": status(id_, leader="", failed="the disk failed") for id_ in ("2", "3")},
        },
        Severity.CRITICAL,
        "quorum lost: 1 of 3 voters answer, and 2 are needed; missing: b (2), c (3)",
    ),
    (
        "slow link",
        well(**{"a:1": leader(peers=(peer("2"), peer("3", backlog_seconds=25.0)))}),
        Severity.WARNING,
        "the link between a (1) and c (3) is too slow for the writes: it has had a backlog for 25 s",
    ),
    (
        "no connection",
        well(
            **{
                "b:1": status(
                    "2",
                    peers=(
                        PeerReport(
                            id="3",
                            name="c",
                            connection=ConnectionStatus(
                                connected=False, address="http://c:2", last_error="connection refused"
                            ),
                        ),
                    ),
                )
            }
        ),
        Severity.WARNING,
        "b (2) has no connection to c (3) at http://c:2: connection refused",
    ),
]


@pytest.mark.parametrize(
    ("statuses", "severity", "text"), [case[1:] for case in CASES], ids=[c[0] for c in CASES]
)
def test_a_finding(statuses: dict[str, Status | str], severity: Severity, text: str) -> None:
    assert text in [finding.text for finding in diagnose(statuses) if finding.severity is severity]


@pytest.mark.parametrize("name", ["NOSPACE", "CORRUPT"])
def test_an_alarm_that_all_members_know_is_reported_once(name: str) -> None:
    alarms = (AlarmStatus(name, "2"),)
    found = diagnose(well(**{"a:1": leader(alarms=alarms), "b:1": status("2", alarms=alarms)}))
    assert [finding.severity for finding in found] == [Severity.CRITICAL]
    assert found[0].text.startswith(f"{name}: b (2) ")


def test_without_a_majority_no_member_is_named_corrupt() -> None:
    alarms = (AlarmStatus("CORRUPT", "0"),)
    (text,) = texts(diagnose(well(**{"a:1": leader(alarms=alarms), "b:1": status("2", alarms=alarms)})))
    assert "differs without a majority" in text


def test_replicas_that_differ_are_reported_once() -> None:
    found = Difference(command="draw", index=7, state=False, members=(("a", "c"), ("b",)), wrong=False)
    statuses = well(**{"a:1": leader(difference=found), "b:1": status("2", difference=found)})
    (text,) = texts(diagnose(statuses))
    assert "draw had different results at index 7 on these members: a, c | b" in text


def test_a_member_that_does_not_answer_is_reported_once() -> None:
    """The missing connections of the other members to it are not reported in addition."""
    cut = msgspec.structs.replace(peer("3"), connection=ConnectionStatus(connected=False))
    statuses = well(**{"a:1": leader(peer("2"), cut), "b:1": status("2", peers=(cut,))})
    assert [text for text in texts(diagnose(statuses)) if "no connection" in text]
    del statuses["c:1"]
    found = texts(diagnose({**statuses, "http://client-c:1": "Connection refused"}))
    assert len(found) == 1
    assert "member c (3) at http://client-c:1 does not answer" in found[0]


def test_a_member_without_a_client_address_does_not_count_as_lost() -> None:
    """It may be in a program of its own, and serve no pages that others can reach."""
    members = tuple(MemberStatus(id=id_, name=NAMES[id_]) for id_ in "123")
    hidden = msgspec.structs.replace(THREE, members=members)
    [finding] = diagnose({"b:1": status("2", configuration=hidden)})
    assert finding.severity is Severity.INFO
    assert finding.text.endswith("published no client address: a (1), c (3)")
    silent = diagnose(
        {"b:1": status("2", leader="", configuration=hidden), "a:1": "refused", "c:1": "refused"}
    )
    assert "quorum lost: 1 of 3 voters answer" in silent[0].text


def test_a_cluster_of_two_thousand_is_diagnosed_in_time() -> None:
    """That is, before the test's time limit."""
    ids = tuple(f"{number:04x}" for number in range(1, 2001))
    members = tuple(MemberStatus(id=id_, name="", client_urls=(f"http://{id_}:1",)) for id_ in ids)
    large = msgspec.structs.replace(THREE, voters=ids, members=members)
    silent = {f"http://{id_}:1": "refused" for id_ in ids[1:]}
    found = diagnose({"a:1": status("1", id=ids[0], leader="", configuration=large), **silent})
    assert "quorum lost: 1 of 2000 voters answer" in found[0].text


def test_old_votes_are_ignored() -> None:
    vote = VoteStatus(member="1", term=4, granted=False, pre=False, reason="x", age=60.0)
    findings = diagnose({**leaderless(), "b:1": status("2", leader="", votes=(vote,))})
    assert not any("did not vote" in text for text in texts(findings))


def test_a_leader_that_was_not_asked_is_not_reported_as_missing() -> None:
    assert texts(diagnose({"b:1": status("2"), "c:1": status("3")}), Severity.CRITICAL) == []


def test_a_status_can_be_encoded_as_json() -> None:
    account = leader(votes=(VoteStatus(member="2", term=1, granted=True, pre=True, reason="", age=1.0),))
    assert msgspec.json.decode(msgspec.json.encode(account), type=Status) == account
