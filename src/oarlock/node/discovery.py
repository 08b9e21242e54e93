"""Decides what a member without data does about the processes that it finds at the addresses in `join`.

Such an *empty member* has a random ID, which ends with its process. In each round, it asks every address, and
publishes a digest of the list of empty members that it has found. If it finds a member with data, it joins
that cluster. Otherwise, once all publish the same list, the first member in the list bootstraps the cluster,
with the first few as voters. Those get their seats by joining, like all others. If too many of them crash
before that, all begin again.

Two empty members that see each other cannot both bootstrap a cluster: each needs the other to publish a list
in which it comes first, and neither publishes another list between collecting those replies and acting on
them.

These functions are pure. `oarlock.node.lobby` acts on them, and `tests/model/discovery.py` explores them.
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.raft.quorum import majority
from oarlock.raft.types import Member, NodeId
from oarlock.wire.handshake import Presence

_ASKED_MAX = 3
"""How many members an empty member asks to add it. Each of them proposes the same change."""


class Survey(NamedTuple):
    """The outcome of asking some addresses who runs there, by URL."""

    found: Mapping[str, Presence]
    silent: Mapping[str, str]
    """Why an address has given no answer, or a name no address."""
    unrecognized: tuple[str, ...] = ()
    """The addresses with any other answer. They count as having data, which prevents a second bootstrap."""


class Decision(NamedTuple):
    """The outcome of an empty member's round. One of the first three fields is set."""

    join: tuple[str, ...] = ()
    """The members to ask for an ID."""
    initial_voters: tuple[Member, ...] = ()
    """The voters of the cluster that this member bootstraps now."""
    waits_for: str = ""
    agreed: int = 0
    """The digest to publish during the next round."""
    is_unanimous: bool = False
    """Whether all members agree, so that this one is only waiting for another to bootstrap the cluster."""


def decide(own: Presence, survey: Survey, backup: int = 0) -> Decision:
    """Decide for an empty member with `bootstrap_expect`.

    Args:
        own: what the member has published during this survey.
        backup: a digest of the backup that it has found, on which all have to agree as well.
    """
    if decision := _join_or_wait(survey):
        return decision._replace(agreed=own.agreed)  # One late answer must not undo the agreement of all.
    by_id = {each.member.id: each for each in survey.found.values()}
    if own.member.id not in by_id:  # The others would not find its cluster.
        return Decision(waits_for="`join` to list this member")
    empty = [by_id[member_id] for member_id in sorted(by_id)]
    if problem := _mismatch(own, empty):
        return Decision(waits_for=problem)
    voters = [each.member for each in empty if each.may_vote]
    if len(voters) < own.expected:
        return Decision(waits_for=f"{own.expected - len(voters)} more of {own.expected} members")
    digest = _digest(empty) ^ backup
    if differing := [each.member.label for each in empty if each.agreed != digest]:
        what = "members and the same backup" if backup else "members"
        return Decision(waits_for=f"{listed(differing)} to find the same {what}", agreed=digest)
    if voters[0].id != own.member.id:
        return Decision(
            waits_for=f"{voters[0].label} to bootstrap the cluster", agreed=digest, is_unanimous=True
        )
    return Decision(initial_voters=tuple(voters[: own.expected]))


def decide_as_initial(cluster_id: int, initial: tuple[Member, ...], survey: Survey) -> Decision:
    """Decide for an initial member that also has `join`. Its fellows may have begun their bootstrap."""

    def is_fellow(presence: Presence) -> bool:
        history = presence.history
        is_blank = history is not None and history.cluster_id == cluster_id and not history.landmarks
        return is_blank and any(each.id == presence.member.id for each in initial)

    found = {url: each for url, each in survey.found.items() if not is_fellow(each)}
    return _join_or_wait(survey._replace(found=found)) or Decision(initial_voters=initial)


def is_blank(presence: Presence) -> bool:
    """Return whether a process has no data, or only that of a bootstrap from before the first election."""
    if presence.history is None:
        return True
    return not presence.history.id and presence.last_index in (0, BOOTSTRAP_INDEX)


def bootstrap_has_failed(own: Presence, voters: Sequence[NodeId], survey: Survey) -> bool:
    """Return whether a blank member has to give up its ID, because its cluster can never elect a leader.

    Such a member has acknowledged no entry, so a wrong verdict loses nothing.

    Args:
        voters: the voters in its log, if it has one.
    """
    found = {each.member.id: each for each in survey.found.values()}
    if survey.silent or survey.unrecognized or not all(map(is_blank, found.values())):
        return False
    if own.member.id not in found or len(found) < own.expected:
        return False  # DNS may omit those that are down.
    if not voters:
        return not any(each.last_index for each in found.values())  # Only a member with a log campaigns.
    return sum(voter in found for voter in voters) < majority(len(voters))


def _join_or_wait(survey: Survey) -> Decision | None:
    """Return a decision, unless every address has answered and none has data."""
    clusters = {url: each.history.cluster_id for url, each in survey.found.items() if each.history}
    serving = {cluster: url for url, cluster in clusters.items() if survey.found[url].has_leader}
    if len(serving) > 1:
        return Decision(waits_for=f"an operator: {listed(sorted(serving.values()))} are different clusters")
    led = [url for url in clusters if survey.found[url].has_leader]
    if members := led[:_ASKED_MAX] or [*survey.unrecognized, *clusters]:
        return Decision(join=tuple(members))
    if survey.silent:
        return Decision(waits_for=listed([f"{url} ({why})" for url, why in sorted(survey.silent.items())]))
    return None


def _mismatch(own: Presence, empty: Sequence[Presence]) -> str:
    """Return what these empty members need before they can form one cluster, or ""."""
    others = [each.member.label for each in empty if (each.expected, each.token) != (own.expected, own.token)]
    if others:
        return f"{listed(others)} to get the same bootstrap_expect and cluster_token as this member"
    names = {each.member.name for each in empty}
    urls = {each.member.peer_urls for each in empty}
    if min(len(names), len(urls)) < len(empty):
        return "each member to get a name and a peer URL of its own"
    return ""


def _digest(empty: Sequence[Presence]) -> int:
    ids = b"".join(each.member.id.to_bytes(8) for each in empty)
    return int.from_bytes(hashlib.blake2b(ids, digest_size=7).digest()) or 1


def listed(words: Sequence[str]) -> str:
    """Join one or more words as in "a, b and c"."""
    *first, last = words
    return f"{', '.join(first)} and {last}" if first else last
