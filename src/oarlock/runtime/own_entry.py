"""Keeps a member's own entry in the configuration up to date: its address, its attributes and its vote.

`wanted_changes` decides, and `OwnEntry` proposes. `oarlock.node.planning` has the changes that concern other
members.
"""

import asyncio
import enum
import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import asdict, replace

from oarlock.errors import ChangeReason, ChangeRefused, RequestError, Stopped
from oarlock.raft import Configuration, Index, Member, NodeId, Raft
from oarlock.raft.types import Change
from oarlock.runtime.addresses import PeerAddresses, displaced_by, move
from oarlock.runtime.changes import ChangeRequests
from oarlock.runtime.owner import Owner
from oarlock.runtime.replacement import (
    complete_replacement,
    former_name,
    is_lost_voter,
    predecessors,
    replacement_of,
)
from oarlock.runtime.settings import MemberAttributes
from oarlock.runtime.startup import AWAITS_VOTE

_log = logging.getLogger("oarlock.runtime")

_ATTEMPT_TIMEOUTS = 4
"""How many election timeouts one attempt may take."""
_SOON_OVER = (ChangeReason.OUTDATED, ChangeReason.NOT_CAUGHT_UP)


class Purpose(enum.Enum):
    """Why a member changes its entry. The values complete the words "this member cannot"."""

    MOVE = "record its new address"
    REPLACE = "take the voter slot of its lost ID"
    PUBLISH = "publish its name and addresses"
    PROMOTE = "become a voter"


class EntryFacts(NamedTuple):
    """What a member knows about its entry, and what it wants there."""

    own: NodeId
    configuration: Configuration
    configuration_index: Index
    is_applied: bool = True
    """Whether it has applied that configuration. It stores entries before it applies them, so a member whose
    name is published has had data."""
    first_urls: tuple[str, ...] = ()
    """Its peer URLs at its start, according to its log. They are out of date if it has `claimed_urls`."""
    unpublished: MemberAttributes | None = None
    claimed_urls: tuple[str, ...] = ()
    """Its new peer URLs, once a survey has shown that it is no copy."""
    listed: Sequence[Member] = ()
    """The members in its settings, if these announce its move."""
    connected: Collection[NodeId] = ()
    max_voters: int = 0
    """The number of voters below which it promotes itself."""


def wanted_changes(facts: EntryFacts) -> dict[Purpose, Change]:
    """Return the changes that a member's entry needs, the most urgent first."""
    configuration = facts.configuration
    if (entry := configuration.member(facts.own)) is None:
        return {}
    wanted = {Purpose.MOVE: _move(facts, entry)}
    if facts.is_applied:
        wanted[Purpose.REPLACE] = _replacement(facts)
        wanted[Purpose.PUBLISH] = _publication(entry, facts.unpublished)
    if has_free_seat(configuration, facts.own, facts.max_voters):
        wanted[Purpose.PROMOTE] = Change(promote=(facts.own,))
    # An operator may be changing the same entry, and other learners may want the same seat.
    return {
        purpose: replace(change, expected_index=facts.configuration_index)
        for purpose, change in wanted.items()
        if change is not None
    }


def has_free_seat(configuration: Configuration, learner: NodeId, max_voters: int) -> bool:
    """Return whether a member is a learner, and its cluster has room for another voter."""
    if configuration.joint or learner not in configuration.learners:
        return False
    return len(configuration.voters) + len(configuration.joining) < max_voters


def _move(facts: EntryFacts, entry: Member) -> Change | None:
    if is_lost_voter(entry) and replacement_of(facts.configuration, entry) is None:
        # This voter's replacement is gone, so no other member would ever take its slot.
        entry = replace(entry, name=former_name(entry))
    if facts.claimed_urls and not is_lost_voter(entry):
        moved = replace(entry, peer_urls=facts.claimed_urls)
        return Change(update=(moved, *displaced_by(moved, facts.configuration)))
    if facts.listed:
        return move(facts.configuration, facts.own, facts.listed, lambda peer: peer in facts.connected)
    return None


def _replacement(facts: EntryFacts) -> Change | None:
    # The peers let a former volume keep its ID because of where it runs now, not where its log has it.
    return complete_replacement(facts.configuration, facts.own, facts.claimed_urls or facts.first_urls)


def _publication(entry: Member, attributes: MemberAttributes | None) -> Change | None:
    fields = {} if attributes is None else asdict(attributes)
    changed = replace(entry, **{field: value for field, value in fields.items() if value is not None})
    return None if changed == entry else Change(update=(changed,))


class OwnEntry:
    """Proposes the changes that one member's entry needs. A refused change blocks no other.

    Args:
        peers: the members with their addresses from the startup settings.

    Attributes:
        unpublished: the attributes that the entry has yet to get. Afterwards, an operator may change them.
    """

    def __init__(
        self,
        raft: Raft,
        changes: ChangeRequests,
        addresses: PeerAddresses,
        peers: Sequence[Member],
        attributes: MemberAttributes | None,
        is_connected: Callable[[NodeId], bool],
        owner: Owner,
    ) -> None:
        self.unpublished = attributes
        self._owner = owner
        self._attributes = attributes
        self._was_lost = False
        self._raft = raft
        self._changes = changes
        self._addresses = addresses
        self._peers = peers
        self._is_connected = is_connected
        # A lost voter has no address in the log, so fall back to the settings.
        entries = (member for member in (*raft.configuration.members, *peers) if member.id == raft.id)
        self._first_urls = next((member.peer_urls for member in entries if member.peer_urls), ())
        self._changed = asyncio.Event()
        self._clock = asyncio.get_running_loop().time
        self._retry_at: dict[Purpose, float] = {}
        self._warning = ""

    def wake(self) -> None:
        """Plan again now, because a fact has changed."""
        self._changed.set()

    def role_problem(self) -> str:
        """Return a reason for `health()` while this member is neither a voter nor a permanent learner."""
        own, configuration = self._raft.id, self._raft.configuration
        is_joining = own not in configuration.ids or own in configuration.joining
        # Until the last step is committed, a majority may still have to do without this member.
        committed = self._raft.committed_configuration
        is_unfinished = own in committed.joining or bool(predecessors(committed, own))
        is_replacing = _replacement(self._facts()) is not None
        return AWAITS_VOTE if is_joining or is_unfinished or is_replacing else ""

    async def run(self) -> None:
        """Make each change that becomes due, until the member stops."""
        config = self._raft.config
        if self._addresses.moved:
            self._warn_of_move()
        with suppress(Stopped):
            while True:
                self._changed.clear()
                self._republish_after_return()
                facts = self._facts()
                wanted = wanted_changes(facts)
                if facts.is_applied and Purpose.PUBLISH not in wanted:
                    self.unpublished = None
                for purpose, change in wanted.items():
                    if self._clock() >= self._retry_at.get(purpose, 0.0) and await self._try(purpose, change):
                        break
                is_busy = wanted or facts.listed or not facts.is_applied
                with suppress(TimeoutError):
                    async with asyncio.timeout(
                        config.heartbeat_interval if is_busy else config.election_timeout
                    ):
                        await self._changed.wait()

    def _republish_after_return(self) -> None:
        """Publish again once this member has its slot back, because a lost voter's entry is emptied."""
        raft = self._raft
        entries = (each.member(raft.id) for each in (raft.configuration, raft.committed_configuration))
        is_lost = any(entry is not None and is_lost_voter(entry) for entry in entries)
        if self._was_lost and not is_lost:
            self.unpublished = self._attributes
        self._was_lost = is_lost

    def _facts(self) -> EntryFacts:
        raft, moved = self._raft, self._addresses.moved
        has_entry = raft.configuration.member(raft.id) is not None
        return EntryFacts(
            raft.id,
            raft.configuration,
            raft.configuration_index,
            is_applied=has_entry and self._changes.has_applied(raft.configuration_index),
            first_urls=self._first_urls,
            unpublished=self.unpublished,
            claimed_urls=self._owner.claimed_urls(),
            listed=self._peers if moved else (),
            connected=[*filter(self._is_connected, raft.configuration.ids)] if moved else (),
            max_voters=self._owner.max_voters(),
        )

    async def _try(self, purpose: Purpose, change: Change) -> bool:
        """Propose a change, and return whether it was made. Raises `Stopped`."""
        timeout = self._raft.config.election_timeout
        try:
            await self._changes.change(change, _ATTEMPT_TIMEOUTS * timeout)
        except Stopped:
            raise
        except RequestError as error:
            _log.debug("this member cannot %s yet: %s", purpose.value, error)
            if isinstance(error, ChangeRefused) and error.reason not in _SOON_OVER:
                self._retry_at[purpose] = self._clock() + timeout
                if purpose is Purpose.PUBLISH and str(error) != self._warning:
                    self._warning = str(error)
                    _log.warning("cannot publish this member's name and addresses: %s", error)
            return False
        if purpose is Purpose.MOVE:
            _log.info("the cluster has recorded this member's new address")
        elif purpose is Purpose.REPLACE:
            own, other = "its own voter slot back", "the voter slot of its lost predecessor"
            _log.info("this member is now a voter: it has taken %s", own if change.update else other)
        return True

    def _warn_of_move(self) -> None:
        dialed = "the members that it finds through join, provided that it has add_self or bootstrap_expect"
        if any(peer.id and peer.name for peer in self._peers):  # Only initial members have both.
            dialed = (
                "the addresses in initial_cluster, so every member's initial_cluster has to list all members"
            )
        _log.warning(
            "this member has a new address. Until its cluster has recorded that, it dials only %s", dialed
        )
