"""`ClusterView`: combines the statuses of the members that respond into one picture of their cluster."""

from collections.abc import Iterable, Mapping
from functools import cached_property

from oarlock.host.advice import GENERAL, READY_MEMBER
from oarlock.runtime.status import ConfigurationStatus, MemberStatus, Status

_NO_CONFIGURATION = ConfigurationStatus(index=0, committed=True, joint=False, voters=())


def _are_strangers(one: Status, other: Status) -> bool:
    ids = {status.history.id for status in (one, other) if status.history and status.history.id}
    return one.cluster_id != other.cluster_id or len(ids) > 1


def would_campaign(status: Status) -> bool:
    """Return whether a member forgets a silent leader. A learner does not, nor a voter whose disk hangs."""
    return not (status.learner or status.disk.stalled)


class ClusterView:
    """A cluster's members, configuration and leader, given each endpoint's status or error."""

    def __init__(self, statuses: Mapping[str, Status | str]) -> None:
        answers = [status for status in statuses.values() if isinstance(status, Status)]
        self.silent = {endpoint: error for endpoint, error in statuses.items() if isinstance(error, str)}
        self.answers = answers
        self.has_ready_members = any(
            status.ready is not None or status.certificate_days is not None for status in answers
        )
        self.words = READY_MEMBER if self.has_ready_members else GENERAL
        serving = [status for status in answers if status.state == "serving"]
        self.strangers = [status for status in serving if _are_strangers(status, serving[0])]
        """The members of other histories than the first endpoint's. Their IDs and terms mean nothing here."""
        self.by_id = {status.id or status.name: status for status in answers if status not in self.strangers}
        """The members that responded."""
        participating = [
            status
            for status in self.by_id.values()
            if status.state in ("serving", "bootstrapping") and not (status.removed or status.failed)
        ]
        known = [status.configuration for status in participating if status.configuration.voters]
        self.configuration = max(known, key=lambda each: each.index, default=_NO_CONFIGURATION)
        self.halves = [half for half in (self.configuration.voters, self.configuration.outgoing) if half]
        """The voter sets in which a majority is required; there are two during joint consensus."""
        self.members = {member.id: member for member in self.configuration.members}
        self._of_url = {url: member for member in self.members.values() for url in member.client_urls}
        leaders = [status for status in participating if status.role == "leader"]
        self.leader: Status | None = max(leaders, key=lambda status: status.term, default=None)
        self.participating = participating
        """The statuses of the participating members."""

    def member_at(self, endpoint: str) -> MemberStatus | None:
        """Return the member that has this client address."""
        of_url = self._of_url
        return of_url.get(endpoint) or of_url.get(f"http://{endpoint}") or of_url.get(f"https://{endpoint}")

    @cached_property
    def not_queried(self) -> list[str]:
        """The members that were not queried, because they have published no client address."""
        if any(self.member_at(endpoint) is None for endpoint in self.silent):
            return []  # one of these addresses may be theirs
        return [
            id_ for id_, member in self.members.items() if not member.client_urls and id_ not in self.by_id
        ]

    def name(self, member_id: str) -> str:
        member = self.members.get(member_id)
        return f"{member.name} ({member_id})" if member is not None and member.name else member_id

    def names(self, ids: Iterable[str]) -> str:
        return ", ".join(self.name(member_id) for member_id in ids)

    def follower_of_silent_leader(self) -> Status | None:
        """Return a member that is in contact with a leader whose own status is missing.

        That proves a quorum: a leader without one steps down, and its followers then forget it.
        """
        term = max((status.term for status in self.participating), default=0)
        for status in self.participating:
            if (
                would_campaign(status)
                and status.term == term
                and status.leader in self.silent_peers_of(status)
            ):
                return status
        return None

    def silent_peers_of(self, status: Status) -> set[str]:
        """Return the members whose status is missing, although this member is connected to them."""
        connected = {peer.id for peer in status.peers if peer.connection and peer.connection.connected}
        return connected - self.by_id.keys()

    def progressing(self) -> bool:
        """Return whether there is a leader in contact with a quorum."""
        leader = self.leader
        if leader is None:
            return False
        limit = 2 * leader.election_timeout
        heard = {peer.id for peer in leader.peers if peer.progress and peer.progress.heard_age < limit}
        heard.add(leader.id)
        return all(2 * sum(voter in heard for voter in half) > len(half) for half in self.halves)
