"""Diagnoses a cluster from the statuses of the members that respond.

`oarlock doctor` collects the statuses and prints the findings; this module has no side effects. The checks
run in the order in which an operator would investigate: reachability and quorum, leadership and rejected
votes, uncommitted entries, disks, pauses, membership, and lagging members.
"""

from collections.abc import Iterator, Mapping

from oarlock.host.lookups import HANGS
from oarlock.machine.built_in.tenure import Build
from oarlock.monitoring.cluster_view import ClusterView, would_campaign
from oarlock.monitoring.findings import Finding as Finding
from oarlock.monitoring.findings import Severity as Severity
from oarlock.monitoring.findings import critical, info, warning
from oarlock.monitoring.health import long_command_problem
from oarlock.monitoring.pause_findings import pause_findings
from oarlock.monitoring.ready_findings import member_findings, usage_findings
from oarlock.monitoring.sqlite_findings import MIXED_SQLITE, sqlite_findings
from oarlock.raft.reasons import Reason
from oarlock.runtime.status import (
    AlarmStatus,
    PeerProgress,
    Status,
    history_conflict_advice,
    moment,
)

_LAG = 10_000
"""Replication lag, in entries, above which a follower is reported."""
_APPLY_LAG = 5_000
"""Apply lag, in entries, above which a member is reported."""
_SLOW_WRITE_SHARE = 0.2
"""A disk counts as slow if its p99 write latency exceeds this fraction of the election timeout."""
_RECENT_TIMEOUTS = 10.0
"""A rejected vote is reported for this many election timeouts."""
_BACKLOG_TIMEOUTS = 4
"""A backlog on a link is reported once it has lasted this many election timeouts."""


def diagnose(statuses: Mapping[str, Status | str]) -> list[Finding]:
    """Return the findings, most severe first.

    Args:
        statuses: each endpoint's status, or the error from querying it.
    """
    view = ClusterView(statuses)
    checks = (
        _unreachable,
        _not_queried,
        _stopped,
        _waiting,
        _conflicts,
        _quarantines,
        _quorum_lost,
        _no_leader,
        _alarms,
        _differences,
        _machines,
        sqlite_findings,
        _snapshots,
        _backups,
        _versions,
        _builds,
        _blocked_commits,
        _slow_links,
        _disks,
        _pauses,
        _membership,
        _lagging,
        _lookups,
        _connections,
    )
    findings = [finding for check in checks for finding in check(view)]
    if view.has_ready_members:
        findings += _ready_members(view)
    return sorted(findings, key=lambda finding: -finding.severity)


# ---- Reachability


def _unreachable(view: ClusterView) -> Iterator[Finding]:
    for endpoint, problem in view.silent.items():
        member = view.member_at(endpoint)
        who = f"member {view.name(member.id)} at {endpoint}" if member is not None else endpoint
        yield warning(
            f"{who} does not answer: {problem}",
            "check that it is running, read its log output, and check that this machine can connect to it",
            "" if member is None else member.id,
        )
    clusters = sorted({status.cluster_id for status in view.answers if status.cluster_id})
    if len(clusters) > 1:
        settings = view.words.cluster_settings
        yield critical(
            f"the endpoints belong to {len(clusters)} clusters: {', '.join(clusters)}",
            f"check one cluster at a time. If there should be only one, compare {settings}",
        )


def _not_queried(view: ClusterView) -> Iterator[Finding]:
    if view.not_queried:
        yield info(
            f"not queried, because they have published no client address: {view.names(view.not_queried)}",
            view.words.how_to_query_all,
        )


def _ready_members(view: ClusterView) -> Iterator[Finding]:
    latest_first = sorted(view.participating, key=lambda status: -status.applied_index)
    if usages := [status.ready.usage for status in latest_first if status.ready and status.ready.usage]:
        yield from (finding for _, finding in usage_findings(usages[0]))
    by_tokens: dict[str, list[str]] = {}
    for status in view.by_id.values():
        if status.ready and status.ready.tokens:
            by_tokens.setdefault(status.ready.tokens, []).append(status.id)
    if len(by_tokens) > 1:
        yield warning(
            f"the members accept different tokens: {' / '.join(map(view.names, by_tokens.values()))}",
            "give all their files the same client_tokens and admin_tokens. Until then, a token that was "
            "deleted from some still works",
        )
    for status in view.by_id.values():
        name = view.name(status.id) if status.id in view.members else status.name
        yield from (finding for _, finding in member_findings(status, name))


def _stopped(view: ClusterView) -> Iterator[Finding]:
    for status in view.by_id.values():
        if status.failed:
            yield warning(
                f"{view.name(status.id)} has stopped: {status.failed}",
                "stop its process, fix the cause, and restart it",
                status.id,
            )


_WAITING = {
    "suspect": "if a volume is missing, mount it. A replacement needs a majority of the other members. "
    "Without one, stop any member whose replacement was requested, and run `oarlock member replace "
    "--cancel`, which loses nothing. Otherwise, see `oarlock member recover --help`, which loses the writes "
    "that only the others have",
    "bootstrapping": "start the members that it waits for, and check that it can connect to them",
    "halted": "start the member with a release that can apply the entry: its data is intact",
}
"""Advice for the operator, for each life cycle state in which a member does not participate in Raft."""


def _waiting(view: ClusterView) -> Iterator[Finding]:
    advice = _WAITING | {"serving": history_conflict_advice(view.words)}
    for status in view.by_id.values():
        if status.waiting and not status.failed:
            state = "" if status.state == "serving" else f" ({status.state})"
            yield Finding(
                Severity.WARNING if view.progressing() and status is not view.leader else Severity.CRITICAL,
                f"{status.name or status.id} does not participate{state}: {status.waiting}",
                advice.get(status.state, "wait, and check that the other members run"),
                status.id,
            )


def _conflicts(view: ClusterView) -> Iterator[Finding]:
    advice = history_conflict_advice(view.words)
    for status in view.strangers:
        if status.history is not None:
            text = f"{status.name} ({status.id}) belongs to another history: it has {status.history.text}"
            yield critical(text, advice, status.id)
    for status in view.by_id.values():
        for conflict in status.conflicts:
            yield critical(f"{view.name(status.id)} reports that {conflict.text}", advice, status.id)


def _quarantines(view: ClusterView) -> Iterator[Finding]:
    for status in view.by_id.values():
        for data in status.quarantined:
            # A member that ran apart from its cluster may have acknowledged writes that are only here.
            yield (warning if data.cause == "split" else info)(
                f"{view.name(status.id)} keeps {data.bytes >> 20} MiB in quarantine since "
                f"{moment(data.since)}, in {data.path}: {data.reason}",
                "the member deletes it if it can prove that the cluster has everything in it. Otherwise, "
                "look at it with `oarlock inspect`, and delete that directory when you no longer need it: "
                "that loses the writes that only it has",
                status.id,
            )


def _quorum_lost(view: ClusterView) -> Iterator[Finding]:
    if view.progressing() or view.strangers:  # with two histories, the advice is to choose one
        return
    if (follower := view.follower_of_silent_leader()) is not None:
        if view.silent:
            yield info(
                f"{view.name(follower.id)} hears from its leader, {view.name(follower.leader)}, so the "
                "cluster has a quorum",
                "check the way from this machine to the members that do not answer: firewalls, addresses and "
                "certificates",
            )
        return
    working = {status.id for status in view.participating}
    connected = {id_ for status in view.participating for id_ in view.silent_peers_of(status)}
    for half in view.halves:
        absent = [voter for voter in half if voter not in working and voter not in view.not_queried]
        here, needed = sum(voter in working for voter in half), len(half) // 2 + 1
        if (lacking := needed - (len(half) - len(absent))) <= 0:
            continue
        # A connection shows that a member is not lost, but not that it works: its process may be frozen.
        running = [voter for voter in absent if voter in connected]
        if len(running) < lacking:
            advice = _advice_about_lost_members(view)
        elif any(map(would_campaign, view.participating)):
            advice = (
                f"a member is still connected to {view.names(running)}: check whether a process hangs or is "
                "paused, and start the members that are down"
            )
        else:
            continue  # The members that answer cannot tell whether the others have a quorum.
        which = "" if len(view.halves) == 1 else " (of one half of a membership change)"
        yield critical(
            f"quorum lost: {here} of {len(half)} voters{which} answer, and {needed} are needed; "
            f"missing: {view.names(absent)}",
            advice,
        )


def _advice_about_lost_members(view: ClusterView) -> str:
    undo = ""
    if any(status.state == "suspect" for status in view.by_id.values()):
        undo = (
            "stop members whose replacement was requested, and run `oarlock member replace --cancel`. Then "
        )
    return (
        f"{undo}start the missing members with their data directories. If these are lost for good, continue "
        "with a member that is left: see `oarlock member recover --help`. That loses the writes that only "
        "the missing members have"
    )


# ---- The leader


def _no_leader(view: ClusterView) -> Iterator[Finding]:
    of_term: dict[int, set[str]] = {}
    for status in view.participating:
        if status.leader:
            of_term.setdefault(status.term, set()).add(status.leader)
    for term, leaders in sorted(of_term.items()):
        if len(leaders) > 1:
            yield critical(
                f"two leaders in term {term}: {view.names(sorted(leaders))}",
                "this is a bug in Oarlock: stop all writes, keep the data directories, and report it",
            )
    if view.leader is not None or not view.participating:
        return
    known = sorted({status.leader for status in view.participating if status.leader})
    if known and all(status.leader for status in view.participating):
        return  # the leader was not asked
    yield critical(
        "there is no leader: "
        + (f"only some members follow {view.names(known)}" if known else "no responding member knows one"),
        "see the findings below. If there are none, try again in a second: an election may be in progress",
    )
    for status in view.participating:
        yield from _vote_rejections(view, status)


def _vote_rejections(view: ClusterView, status: Status) -> Iterator[Finding]:
    for vote in status.votes:
        if vote.granted or vote.age > _RECENT_TIMEOUTS * status.election_timeout:
            continue
        asked = "would not vote" if vote.pre else "did not vote"
        yield warning(
            f"{view.name(vote.member)} {asked} for {view.name(status.id)} in term {vote.term}: "
            f"{vote.reason or 'no reason given'}",
            _advice_about_vote(Reason.of_rejection(vote.reason)),
            status.id,
        )


def _advice_about_vote(reason: Reason | None) -> str:
    if reason is Reason.LOG_BEHIND:
        return "only a member with a more recent log can win: make sure that these members run"
    if reason in (Reason.LEADER_ALIVE, Reason.LEASE_HELD):
        return "the voter is still in contact with a leader: check the network between the two"
    return "the next election will settle this"


# ---- Alarms

_ALARMS = {
    "NOSPACE": (
        "is out of space, so the cluster refuses puts",
        "delete keys that are not needed, and compact the history with `oarlock compaction REVISION`; or "
        "raise --quota-backend-bytes, or free space on its disk. The alarm then ends automatically",
    ),
    "CORRUPT": (
        "has data that differs from the majority's, so the cluster refuses all changes",
        "remove this member, delete its data and add it again, which loses whatever only it has. Then run "
        "`oarlock alarm disarm`",
    ),
}


_DISPUTED = AlarmStatus("CORRUPT", "0")


def _alarms(view: ClusterView) -> Iterator[Finding]:
    for alarm in sorted({alarm for status in view.participating for alarm in status.alarms}, key=str):
        text, advice = _ALARMS.get(alarm.name, ("has an alarm", "see `oarlock alarm list`"))
        if alarm == _DISPUTED:
            yield critical(
                "CORRUPT: the members' data differs without a majority, so the cluster refuses all changes",
                "find out which member is right, remove the others and add them again, with empty data "
                "directories, which loses whatever only they have. Then run `oarlock alarm disarm`",
            )
            continue
        yield critical(f"{alarm.name}: {view.name(alarm.member)} {text}", advice, alarm.member)


def _differences(view: ClusterView) -> Iterator[Finding]:
    found = [status.difference for status in view.participating if status.difference is not None]
    advice = (
        "a command must do the same on every member: correct it, and change its code only with "
        "a new build or a declared version. Tables can also differ after a disk fault, or after a change of "
        "SQLite while the cluster was running"
    )
    for text in sorted({each.text for each in found}):
        if all(each.settled for each in found if each.text == text):
            yield info(f"the replicas are equal again, but {text}", advice)
        else:
            yield warning(f"the replicas of the state machine differ: {text}", advice)


def _machines(view: ClusterView) -> Iterator[Finding]:
    for status in view.participating:
        name, machine = view.name(status.id), status.machine
        if machine is None:
            continue
        if machine.halted:
            advice = "fix the cause on each halted member. Meanwhile, use a healthy one, if there is one"
            yield critical(f"{name} applies nothing: {machine.halted}", advice, status.id)
        if machine.long_command:
            yield critical(
                f"on {name}, {long_command_problem(machine)}",
                "that member's log has its stack. It is undone once it has kept others waiting for "
                "RuntimeLimits.command_timeout",
                status.id,
            )
        for text in machine.warnings:
            if not text.startswith(MIXED_SQLITE):
                yield warning(f"on {name}, {text}", "correct the class", status.id)
        if machine.quarantined:
            text = f"{name} keeps diverged states in quarantine: {', '.join(machine.quarantined)}"
            yield info(text, "they are backups: remove them if you do not need them", status.id)


def _snapshots(view: ClusterView) -> Iterator[Finding]:
    for status in view.participating:
        machine = status.machine
        if machine is not None and machine.halted:
            continue
        if problem := (machine and machine.snapshot_problem) or status.snapshot.problem:
            text = f"{view.name(status.id)} cannot write a snapshot: {problem}"
            yield warning(text, "fix the cause: the log grows until a snapshot succeeds", status.id)


def _backups(view: ClusterView) -> Iterator[Finding]:
    known = {it.id: it.machine.backups for it in view.participating if it.machine and it.machine.backups}
    for member, backups in known.items():
        if backups.overdue and (backups.problem or not backups.conflict):
            cause = backups.problem or "one is overdue: it is still being written, or no member can take it"
            state = f"the backups have been unfit for a restore for {backups.overdue:.0f} s"
            text = f"on {view.name(member)}, {state}: {cause}"
            yield warning(text, "fix the cause, and use `oarlock replica backup` meanwhile", member)
        elif backups.problem:
            text = f"{view.name(member)} has a problem with the backups: {backups.problem}"
            yield info(text, "a restore does not depend on it yet: fix the cause", member)
    if conflict := max((each.conflict for each in known.values()), default=""):
        advice = "give each cluster a location of its own, and move the other one's files away"
        yield warning(f"no automatic restore is possible, because {conflict}", advice)


def _builds(view: ClusterView) -> Iterator[Finding]:
    builds = [each.machine.build for each in view.participating if each.machine and each.machine.build]
    if not builds:
        return
    for why in dict.fromkeys(each.unprotected for each in builds if each.unprotected):
        advice = "correct that before you deploy an edited command"
        if any(Build(each.own).is_named for each in builds):
            yield warning(f"build= does not protect this cluster: {why}", advice)
        elif any(Build(each.own).is_of_version for each in builds):
            yield info(f"no build is in force: {why}", "correct that before you deploy a new version")
        else:
            yield info(f"all members execute the commands: {why}", advice)
    if uncovered := max(each.uncovered for each in builds):
        yield info(uncovered, "until then, stop your callers and all members for such a change")
    build = max(builds, key=lambda each: len(each.members))
    if all(each.outage for each in builds):
        yield critical("no member executes commands", build.outage)
    elif refused := max(each.refused for each in builds):
        yield warning(f"the build {build.in_force!r} stays in force", refused)
    elif build.in_force and build.in_force not in build.members.values():
        advice = "check again in a few seconds: unless the cluster switches, that build has to run once more"
        yield warning(f"no running member has the build {build.in_force!r}, which is in force", advice)
    elif others := [name for name, each in build.members.items() if build.in_force not in ("", each)]:
        text = f"the build {build.in_force!r} is in force, and these members stand by: {', '.join(others)}"
        if differences := "; ".join(sorted({each.difference for each in builds} - {""})):
            text += f". Their code differs in {differences}"
        yield info(text, "complete the deployment, or roll it back")


def _versions(view: ClusterView) -> Iterator[Finding]:
    machine = None if view.leader is None else view.leader.machine
    if machine is None or max(machine.members.values(), default=0) <= machine.version:
        return
    members = ", ".join(
        f"{name} has {version or 'not announced one'}" for name, version in sorted(machine.members.items())
    )
    text = f"the state machine is at version {machine.version}: {members}"
    if machine.build is not None and machine.build.in_force and not machine.manual:
        return  # The version changes together with the build.
    if machine.held_back_by:
        yield info(text, f"for the switch, deploy the new code to {', '.join(machine.held_back_by)}")
    elif machine.manual:
        yield info(text, f"to switch, {view.words.how_to_upgrade}, after which there is no rollback")


# ---- Commits and disks


def _blocked_commits(view: ClusterView) -> Iterator[Finding]:
    """Find followers that block commits by failing to acknowledge entries."""
    leader = view.leader
    if leader is None:
        return
    behind = []
    for peer in leader.peers:
        progress = peer.progress
        if progress is None or peer.id not in {*view.configuration.voters, *leader.configuration.outgoing}:
            continue
        if progress.heard_age >= leader.election_timeout:
            behind.append(f"{view.name(peer.id)} (silent for {progress.heard_age:.1f} s)")
        elif progress.backlog_seconds:
            continue  # the cause is the link, not the member
        elif progress.match_index < leader.last_index and leader.commit_index < leader.last_index:
            missing = leader.last_index - progress.match_index
            behind.append(f"{view.name(peer.id)} ({missing} entries behind)")
    if not view.progressing():
        yield critical(
            f"the leader {view.name(leader.id)} has no contact with a quorum, so nothing is committed: "
            + (", ".join(behind) or "no follower answers"),
            "check these members, and the network between them and the leader",
            leader.id,
        )
    elif leader.commit_index < leader.last_index and leader.uncommitted_bytes and behind:
        yield info(
            f"{leader.last_index - leader.commit_index} entries are not committed yet; not acknowledged by "
            f"{', '.join(behind)}",
            "this is normal under load. If the number does not change, check the disks of these members",
            leader.id,
        )
    elif behind:
        yield warning(
            f"lagging followers: {', '.join(behind)}",
            "check these members: if another one fails, the cluster may stop",
            leader.id,
        )
    if leader.transferring_to:
        yield info(
            f"{view.name(leader.id)} is transferring leadership to {view.name(leader.transferring_to)}",
            "wait a moment",
            leader.id,
        )


def _slow_links(view: ClusterView) -> Iterator[Finding]:
    leader = view.leader
    if leader is None:
        return
    for peer in leader.peers:
        progress = peer.progress
        if progress is not None and progress.backlog_seconds >= _BACKLOG_TIMEOUTS * leader.election_timeout:
            yield warning(
                f"the link between {view.name(leader.id)} and {view.name(peer.id)} is too slow for the "
                f"writes: it has had a backlog for {progress.backlog_seconds:.0f} s",
                "this passes after a single large write. Otherwise, write less, or give these members more "
                "bandwidth",
                peer.id,
            )


def _disks(view: ClusterView) -> Iterator[Finding]:
    for status in view.participating:
        disk = status.disk
        if disk.blocked or disk.full:
            state = (
                "out of space: the member is paused until space is freed" if disk.blocked else "nearly full"
            )
            yield Finding(
                Severity.CRITICAL if disk.blocked else Severity.WARNING,
                f"the disk of {view.name(status.id)} is {state}",
                "free some space, or use a larger disk. The member then continues automatically",
                status.id,
            )
        elif disk.stalled:
            yield critical(
                f"the disk of {view.name(status.id)} hangs: a write has not finished for "
                f"{disk.oldest_write_age or 0.0:.1f} s",
                "check the disk and its controller. The member cannot lead until its disk responds",
                status.id,
            )
        elif disk.p99 is not None and disk.p99 > _SLOW_WRITE_SHARE * status.election_timeout:
            yield warning(
                f"the disk of {view.name(status.id)} is slow: one write in a hundred takes "
                f"{disk.p99 * 1000:.0f} ms or more (median {(disk.median or 0.0) * 1000:.0f} ms)",
                "use a faster disk, or one only for the log, or raise the election timeout on all members",
                status.id,
            )
        lag = status.commit_index - status.applied_index
        stands_by = status.machine and status.machine.build and status.machine.build.stands_by
        if lag > _APPLY_LAG and not stands_by:
            yield warning(
                f"{view.name(status.id)} has yet to apply {lag} committed entries",
                "this is normal after a start. Otherwise, its disk or processor is too slow",
                status.id,
            )


def _pauses(view: ClusterView) -> Iterator[Finding]:
    for status in view.participating:
        yield from pause_findings(status, view.name(status.id))


# ---- Membership and connections


def _membership(view: ClusterView) -> Iterator[Finding]:
    for status in view.by_id.values():
        if status.removed:
            yield warning(
                f"{view.name(status.id)} was removed from the cluster and still runs",
                "stop it. To use it again, add it as a new member with an empty data directory",
                status.id,
            )
        elif view.members and status.id not in view.members and not status.waiting:
            yield warning(
                f"{status.name or status.id} ({status.id}) is not a member of this cluster's configuration",
                f"it was replaced or removed: stop it. To bring it back, add it if {view.words.list_members} "
                "lacks its address, run `oarlock member replace --data-dir DIR`, and start it again",
                status.id,
            )
    configuration = view.configuration
    if configuration.joint:
        yield Finding(
            Severity.INFO if view.progressing() else Severity.CRITICAL,
            "a membership change is in progress: it needs a majority of the old voters, "
            f"{view.names(configuration.outgoing)}, and of the new ones, {view.names(configuration.voters)}",
            "it completes automatically when the leader reaches both: start the members that are missing",
        )
    elif not configuration.committed and view.leader is not None:
        yield info(
            f"the membership change at index {configuration.index} is not committed yet: no other can begin",
            "wait. If this does not change, the leader does not reach a quorum of the new voters",
        )
    voters = len(configuration.voters)
    if voters and voters % 2 == 0 and not view.silent and view.progressing():
        yield info(
            f"{voters} voters tolerate no more failures than {voters - 1}", "add a voter, or remove one"
        )


def _lagging(view: ClusterView) -> Iterator[Finding]:
    leader = view.leader
    if leader is None or not view.halves:
        return
    for peer in leader.peers:
        progress = peer.progress
        if progress is None or progress.heard_age >= leader.election_timeout:
            if peer.id in view.configuration.learners:
                yield warning(
                    f"the leader has no contact with the learner {view.name(peer.id)}",
                    "start it, and check that the leader can reach its peer URL",
                    peer.id,
                )
            continue
        kind = "learner" if peer.id in view.configuration.learners else "follower"
        missing = leader.commit_index - progress.match_index
        if progress.state == "snapshot":
            yield info(
                f"the {kind} {view.name(peer.id)} receives a snapshot: {_share(progress)}",
                "wait. If there is no progress, read that member's log messages",
                peer.id,
            )
        elif missing > _LAG:
            yield info(
                f"the {kind} {view.name(peer.id)} is {missing} entries behind",
                "wait. If the number grows, that member or its disk is too slow for the load",
                peer.id,
            )


def _share(progress: PeerProgress) -> str:
    if not progress.snapshot_size:
        return "another member still has to write it"
    if progress.snapshot_received == progress.snapshot_size:
        return f"it has all {progress.snapshot_size} bytes, and installs them and the later entries"
    return f"{progress.snapshot_received} of {progress.snapshot_size} bytes"


def _lookups(view: ClusterView) -> Iterator[Finding]:
    """Find the names whose lookups hang on a member, even those of peers that are down."""
    for status in view.by_id.values():
        for peer in status.peers:
            if peer.connection is not None and peer.connection.last_error.endswith(HANGS):
                yield warning(
                    f"on {view.name(status.id)}, {peer.connection.last_error}",
                    "check that host's name servers, or add the name to its /etc/hosts. If "
                    f"{view.name(peer.id)} is gone for good, remove it from the cluster",
                    status.id,
                )


def _connections(view: ClusterView) -> Iterator[Finding]:
    """Find missing connections between members, ignoring members already reported as unreachable."""
    dead = {finding.member for finding in _unreachable(view)}
    for status in view.participating:
        for peer in status.peers:
            link = peer.connection
            if link is None or link.connected or link.last_error.endswith(HANGS):
                continue
            if peer.id in view.members and peer.id not in dead:
                yield warning(
                    f"{view.name(status.id)} has no connection to {view.name(peer.id)} at "
                    f"{link.address or 'no address'}: {link.last_error or 'not tried yet'}",
                    "check that the member runs, that its peer URL is right, and that no firewall blocks it",
                    peer.id,
                )
