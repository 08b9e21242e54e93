"""Keeps the transport's peer list in sync with the configuration.

The transport connects to the members of the configuration in effect. While a change of the configuration is
not committed, the previous members stay connected, too, because the change may be reverted. Removed members
stay connected for two election timeouts, so that they learn of their removal. A lost voter is the exception:
it is dropped as soon as its removal is committed. The transport also tries the addresses from the startup
settings, which are the only addresses known to a member with an empty log.

If the settings give this member itself a new address, which neither its log nor its previous start had, it
has moved, or is a copy. It then uses only the addresses in the settings, until its cluster has recorded the
move. In either case, it also dials the addresses at which `oarlock.node.locator` has found its peers.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Sequence

from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.host.addresses import parse_peer_url
from oarlock.raft import Configuration, Member, NodeId, Raft
from oarlock.raft.types import Change
from oarlock.runtime.out_of_band import out_of_band_group
from oarlock.runtime.ports import Transport
from oarlock.runtime.replacement import is_lost_voter, replacement_of

_log = logging.getLogger("oarlock.runtime")

_GRACE_TIMEOUTS = 2
"""Number of election timeouts for which a removed member stays connected, unless it is a lost voter."""


def _given(member: Member, peers: Sequence[Member]) -> tuple[str, ...]:
    """Return the URLs that the settings have for a member's name, which outlasts its ID."""
    return next((peer.peer_urls for peer in peers if member.name and peer.name == member.name), ())


def _canonical(url: str) -> str:
    try:
        return str(parse_peer_url(url))
    except UsageError:
        return url  # a custom transport has its own kind of URLs


def has_moved(member: Member | None, peers: Sequence[Member]) -> bool:
    """Return whether the settings have only other addresses for a member than the configuration."""
    if member is None or not (given := _given(member, peers)):
        return False
    return {*map(_canonical, given)}.isdisjoint(map(_canonical, member.peer_urls))


def _listed(member: Member) -> set[str]:
    return {f"{member.name}={_canonical(url)}" for url in member.peer_urls}


def settle(
    peers: Sequence[Member], settled: tuple[str, ...] | None, committed: Configuration
) -> tuple[str, ...]:
    """Return the addresses in the settings that announce no move, each as `name=url`.

    An address is new until the cluster has recorded it. If the log has another one later, the settings are
    merely out of date, or spell the address differently.

    Args:
        settled: the previous result. If there is none, only a list that differs throughout is new.
    """
    given = {each for peer in peers for each in _listed(peer)}
    if settled is None:
        listed = [member for member in committed.members if _given(member, peers)]
        settled = () if listed and all(has_moved(member, peers) for member in listed) else tuple(given)
    return tuple(sorted(given & set(settled).union(*map(_listed, committed.members))))


def news(peers: Sequence[Member], settled: Collection[str]) -> list[Member]:
    """Return the members for which the settings announce a move."""
    return [peer for peer in peers if _listed(peer).isdisjoint(settled)]


def urls_of(
    member: Member, peers: Sequence[Member], settled: Collection[str], *, moved: bool
) -> tuple[str, ...]:
    """Return the URLs at which to dial a member. `moved` says whether the dialing member has moved."""
    if moved:
        return _given(member, peers)
    # A name outlasts its ID, but the address of an earlier member with this name may be a stranger's by now.
    by_id = (url for peer in peers if peer.id == member.id for url in peer.peer_urls)
    return tuple(dict.fromkeys((*member.peer_urls, *_given(member, news(peers, settled)), *by_id)))


def move(
    configuration: Configuration, own: NodeId, peers: Sequence[Member], is_connected: Callable[[NodeId], bool]
) -> Change | None:
    """Return the change that records a member's move, or None if that has to wait.

    If all listed members have moved, they may be copies, whose originals run beside the unlisted members. The
    move then waits until each of those has dialed this member, is listed, or is removed.
    """
    listed = [member for member in configuration.members if _given(member, peers)]
    is_majority = 2 * sum(member.id in configuration.voters for member in listed) > len(configuration.voters)
    together = is_majority and all(has_moved(member, peers) for member in listed)
    unlisted = [member for member in configuration.members if member not in listed and member.peer_urls]
    if together and not all(is_connected(member.id) for member in unlisted):
        return None
    moving = [member for member in listed if together or member.id == own]
    return Change(update=tuple(replace(member, peer_urls=_given(member, peers)) for member in moving))


def displaced_by(arrival: Member, configuration: Configuration) -> tuple[Member, ...]:
    """Return the entries of the members whose address has passed to another one, without that address."""
    urls = set(map(_canonical, arrival.peer_urls))
    return tuple(
        replace(member, peer_urls=())
        for member in configuration.members
        if member.id != arrival.id and not urls.isdisjoint(map(_canonical, member.peer_urls))
    )


class PeerAddresses:
    """Keeps the transport's list of members and their addresses up to date, for one Raft group.

    Args:
        peers: the members, with their addresses from the startup settings.
        settled: the last result of `settle` in the previous start, if it is known.
    """

    def __init__(
        self,
        raft: Raft,
        transport: Transport,
        group: int,
        peers: Sequence[Member],
        settled: tuple[str, ...] | None = None,
    ) -> None:
        self._raft = raft
        self._transport = transport
        self._group = group
        self._peers = peers
        self._settled = settle(peers, settled, raft.committed_configuration)
        self.moved = self._is_unrecorded()
        """Whether this member was started at an address that its cluster has yet to record."""
        self._known: dict[NodeId, Member] = {}
        """The members in the transport's list."""
        self._initialized = False
        """Whether the transport has a member list. The transport cannot reply to a leader until it has a
        member list, which may be empty."""
        self._leaving: dict[NodeId, asyncio.TimerHandle] = {}
        self._removed: tuple[NodeId, ...] = ()
        self._located: list[Member] = []

    def locate(self, members: list[Member]) -> None:
        """Also dial these members at these addresses, instead of those of the previous call."""
        if members != self._located:
            self._located = members
            self.update()

    def forget_given(self) -> None:
        """Stop dialing the addresses that this member was started with, unless they are in the log."""
        if self._peers:
            self._peers = ()
            self.update()

    def update(self) -> None:
        """Update the transport's peer list after the current or the committed configuration has changed."""
        raft = self._raft
        members = {member.id: member for member in raft.committed_configuration.members}
        members.update((member.id, member) for member in raft.configuration.members)
        if raft.id not in members and not raft.removed:
            # A new member has no log, or replays configurations whose addresses may belong to others by now.
            members = {peer.id: peer for peer in self._peers if peer.id not in (0, raft.id)} or members
        members = members | {each.id: each for each in self._located if each.id not in members}
        self._settled = settle(self._peers, self._settled, raft.committed_configuration)
        self.moved = self.moved and self._is_unrecorded()
        for node_id, member in self._known.items():
            if node_id in members or node_id in self._leaving:
                continue
            # If a lost voter's volume returns, it only takes a new ID if it is rejected during its start.
            if is_lost_voter(member):
                continue
            seconds = _GRACE_TIMEOUTS * raft.config.election_timeout
            self._leaving[node_id] = asyncio.get_running_loop().call_later(seconds, self._forget, node_id)
        for node_id in [node_id for node_id in self._leaving if node_id in members]:
            self._leaving.pop(node_id).cancel()
        known = {node_id: self._with_given_urls(member) for node_id, member in members.items()}
        known.update((node_id, self._known[node_id]) for node_id in self._leaving)
        if known != self._known or not self._initialized:
            self._known, self._initialized = known, True
            self._set_members(known.values())
        removed = raft.committed_configuration.removed
        if removed != self._removed:
            self._removed = removed
            self._transport.set_removed(self._group, removed)

    def close(self) -> None:
        for timer in self._leaving.values():
            timer.cancel()
        self._leaving.clear()

    def _with_given_urls(self, member: Member) -> Member:
        if is_lost_voter(member):
            return replace(member, peer_urls=self._urls_of_lost(member))
        if member.id == self._raft.id and not self.moved:
            return member
        urls = urls_of(member, self._peers, self._settled, moved=self.moved)
        found = (url for each in self._located if each.id == member.id for url in each.peer_urls)
        return replace(member, peer_urls=tuple(dict.fromkeys((*urls, *found))))

    def _urls_of_lost(self, lost: Member) -> tuple[str, ...]:
        """Return the address of a lost voter's replacement, if the voter itself was found there.

        Its peers would not dial it otherwise, because it does not announce an address that its log lacks.
        """
        found = [each.peer_urls for each in self._located if each.id == lost.id]
        new = replacement_of(self._raft.configuration, lost)
        return new.peer_urls if new is not None and new.peer_urls in found else ()

    def _is_unrecorded(self) -> bool:
        raft = self._raft
        configurations = raft.configuration, raft.committed_configuration
        new = news(self._peers, self._settled)
        return any(has_moved(each.member(raft.id), new) for each in configurations)

    def _forget(self, node_id: NodeId) -> None:
        self._leaving.pop(node_id, None)
        self._known.pop(node_id, None)
        self._set_members(self._known.values())

    def _set_members(self, members: Iterable[Member]) -> None:
        """Give the transport the peers' usable addresses, for both Raft and out-of-band messages."""
        self._transport.set_members(out_of_band_group(self._group), self._set_usable(list(members)))

    def _set_usable(self, members: list[Member]) -> list[Member]:
        """Pass the members with usable addresses to the transport, and return them."""
        try:
            self._transport.set_members(self._group, members)
            return members
        except UsageError:
            pass  # one of them is unusable: find out which, so that the others stay connected
        usable: list[Member] = []
        for member in members:
            try:
                self._transport.set_members(self._group, [*usable, member])
                usable.append(member)
            except UsageError as error:
                name = member.name or f"{member.id:x}"
                _log.error("member %s cannot be reached from here: %s", name, error)
        self._transport.set_members(self._group, usable)
        return usable
