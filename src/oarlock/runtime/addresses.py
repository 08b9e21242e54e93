"""Keeps the transport's peer list in sync with the configuration.

The transport connects to the members of the configuration in effect. While a change of the configuration is
not committed, the previous members stay connected, too, because the change may be reverted. Removed members
stay connected for two election timeouts, so that they learn of their removal. The transport also tries the
addresses from the startup settings, which are the only addresses known to a member with an empty log.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.raft import Member, NodeId, Raft
from oarlock.runtime.out_of_band import out_of_band_group
from oarlock.runtime.ports import Transport
from oarlock.runtime.replacement import is_lost_voter

_log = logging.getLogger("oarlock.runtime")

_GRACE_TIMEOUTS = 2
"""Number of election timeouts for which a removed member stays connected."""


class PeerAddresses:
    """Keeps the transport's list of members and their addresses up to date, for one Raft group.

    Args:
        peers: the other members, with their addresses from the startup settings.
    """

    def __init__(self, raft: Raft, transport: Transport, group: int, peers: Sequence[Member]) -> None:
        self._raft = raft
        self._transport = transport
        self._group = group
        self._peers = {member.id: member for member in peers if member.id != raft.id}
        self._known: dict[NodeId, Member] = {}
        """The members in the transport's list."""
        self._initialized = False
        """Whether the transport has a member list. The transport cannot reply to a leader until it has a
        member list, which may be empty."""
        self._leaving: dict[NodeId, asyncio.TimerHandle] = {}
        self._removed: tuple[NodeId, ...] = ()

    def update(self) -> None:
        """Update the transport's peer list after the current or the committed configuration has changed."""
        raft = self._raft
        members = {member.id: member for member in raft.committed_configuration.members}
        members.update((member.id, member) for member in raft.configuration.members)
        if not members:
            members = dict(self._peers)
        for node_id in self._known:
            if node_id in members or node_id in self._leaving:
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
        """Add the addresses from the startup settings, unless the member is being replaced."""
        given = self._peers.get(member.id)
        if given is None or is_lost_voter(member):
            return member
        others = tuple(url for url in given.peer_urls if url not in member.peer_urls)
        return replace(member, peer_urls=member.peer_urls + others)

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
