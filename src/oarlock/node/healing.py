"""Keeps up the number of voters in a cluster with `bootstrap_expect`, and evicts the members that are gone.

The leader takes one step at a time. If a voter has been silent for `SILENCE_SECONDS`, it first promotes a
learner, and only then evicts the voter. It evicts a silent learner right away. These are ordinary membership
changes, so a wrong diagnosis loses nothing, and a minority can make none of them. A voter that shuts down
does not wait for that: it gives its vote to a learner itself.

An eviction differs from a removal in that the configuration does not remember the ID. The member keeps its
votes and its log, so the leader can add it again under that ID when it calls.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress

from msgspec.structs import replace

from oarlock.errors import RequestError
from oarlock.node.locator import Locator
from oarlock.raft import Configuration, Member, NodeId, Role
from oarlock.raft.membership import MEMBERS_MAX, REMOVED_MAX
from oarlock.raft.types import Change, Eviction
from oarlock.runtime.addresses import displaced_by
from oarlock.runtime.replacement import is_lost_voter, predecessors
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import Step
from oarlock.wire.handshake import Presence

_log = logging.getLogger("oarlock.node")

SILENCE_SECONDS = 30.0
ABSENCE_SECONDS = 600.0
"""How long a voter without a successor delays a switch of versions. A switch cannot be undone, so it has to
outlast the reboot of a machine that still has the old code."""
_PASSING_SECONDS = 3.0
"""How long a member that shuts down tries to give its vote to a learner."""
_TICK_SECONDS = 0.5


def eviction(configuration: Configuration, gone: Collection[NodeId], voters: int) -> Change | None:
    """Return the change that drops one member that is gone, and leaves at least this many voters."""
    if len(configuration.ids) <= 2 and not configuration.removed:
        return None  # The leader would look as if it had always been alone, and yield to a caller.
    for member in configuration.members:
        is_spare = member.id in configuration.learners or len(configuration.voters) > voters
        if member.id in gone and is_spare:
            return Change(remove=(member.id,)) if is_lost_voter(member) else Eviction(remove=(member.id,))
    return None


def obstacle_to_return(configuration: Configuration, caller: Presence) -> str:
    """Return why a former member must not be added again, or ""."""
    removed = configuration.removed
    if caller.member.id in removed:
        return "it was removed"
    has_entries = caller.history is None or bool(caller.history.landmarks)  # Otherwise, it is as good as new.
    if has_entries and len(removed) >= REMOVED_MAX and caller.last_removed not in removed:
        return "it has been away for so long that its removal may have been forgotten"
    if any(member.name == caller.member.name for member in configuration.members):
        return "another member has its name"
    return ""


class Healer:
    """Heals the cluster whenever this member leads.

    Args:
        voters: how many voters the cluster has at least.
        max_voters: how many it has if there are enough members.
    """

    def __init__(self, runtime: Runtime, locator: Locator, voters: int, max_voters: int) -> None:
        self._runtime = runtime
        self._locator = locator
        self._voters = voters
        self._max_voters = max(voters, max_voters)
        self._silence: dict[NodeId, tuple[float | None, int]] = {}
        """Each peer's latest sign of life, and the ticks since. A pause of this member adds only one tick."""
        self._callers: dict[NodeId, Presence] = {}
        self._reported: set[NodeId] = set()
        self._was_whole = False
        locator.on_claim = self._on_claim

    def was_whole(self) -> bool:
        """Return whether this member has been a voter, or has reached all voters, since its start.

        Until then, a deployment that stops another member could cost the cluster its majority.
        """
        runtime, voters = self._runtime, self._runtime.committed_configuration.voters
        # The configuration on its disk may be from before its eviction.
        is_current = runtime.startup.is_finished(Step.CATCH_UP)
        if not self._was_whole and is_current and runtime.node_id in runtime.committed_configuration.ids:
            # Until it is evicted, the voter that this member replaces still counts towards the majority.
            has_seat = runtime.node_id in voters and len(voters) <= self._voters
            others = (voter for voter in voters if voter != runtime.node_id)
            self._was_whole = has_seat or all(map(runtime.is_connected, others))
        return self._was_whole

    async def run(self) -> None:
        """Take the next step whenever one is due. Runs until cancelled."""
        while True:
            await asyncio.sleep(_TICK_SECONDS)
            self.was_whole()
            self._count_silence()
            gone, self._runtime.gone = self._silent_for(SILENCE_SECONDS), self._silent_for(ABSENCE_SECONDS)
            if self._runtime.role is Role.LEADER:
                with suppress(RequestError):  # The next tick decides anew.
                    await self._readmit()
                with suppress(RequestError):
                    await self._promote(gone)
                    await self._evict(gone)

    async def pass_vote_on(self, *, has_disk: bool) -> None:
        """Exchange roles with a learner, if there is one, because this member may never return.

        Args:
            has_disk: whether this member has a disk. The learner then needs one too, or else stopping all
                members in turn would leave a majority of voters without data.
        """
        runtime = self._runtime
        with suppress(TimeoutError):
            async with asyncio.timeout(_PASSING_SECONDS):
                while runtime.configuration.is_voter(runtime.node_id):
                    if not (spare := await self._successors(needs_disk=has_disk)):
                        return
                    for learner in spare:
                        change = Change(promote=(learner.id,), demote=(runtime.node_id,))
                        with suppress(RequestError):  # It has not caught up, or has got another vote.
                            await runtime.change_membership(change)
                            _log.info("member %s now votes in place of this one", learner.label)
                            return
                    await asyncio.sleep(runtime.raft.config.heartbeat_interval)

    def _count_silence(self) -> None:
        before, self._silence = self._silence, {}
        for peer, heard_at in self._signs_of_life().items():
            heard_before, ticks = before.get(peer, (None, 0))
            self._silence[peer] = heard_at, ticks + 1 if heard_at == heard_before else 0

    def _silent_for(self, seconds: float) -> list[NodeId]:
        seconds = max(seconds, 2 * self._runtime.raft.config.election_timeout)
        return [peer for peer, (_, ticks) in self._silence.items() if ticks * _TICK_SECONDS >= seconds]

    def _signs_of_life(self) -> dict[NodeId, float | None]:
        """Return when each peer has last replied. A follower goes by its connections instead."""
        runtime, now = self._runtime, asyncio.get_running_loop().time()
        if runtime.role is Role.LEADER:
            return {peer: progress.heard_at for peer, progress in runtime.raft.progress.items()}
        return {peer: now if runtime.is_connected(peer) else None for peer in runtime.others}

    async def _promote(self, gone: list[NodeId]) -> None:
        runtime = self._runtime
        configuration, index = runtime.configuration, runtime.configuration_index
        alive = [voter for voter in configuration.voters if voter not in gone]
        if len(alive) >= min(self._max_voters, len(configuration.voters)):
            return
        for learner in await self._successors():
            with suppress(RequestError):  # It has not caught up.
                await runtime.change_membership(Change(promote=(learner.id,), expected_index=index))
                _log.warning("member %s now votes in place of one that is down", learner.label)
                return

    async def _successors(self, *, needs_disk: bool = False) -> list[Member]:
        """Return the running learners that may take the vote of another member, first those with a disk."""
        runtime, configuration = self._runtime, self._runtime.configuration
        # A replacement takes the seat of its own predecessor.
        spare = [
            each
            for each in configuration.learners
            if runtime.is_connected(each) and not predecessors(configuration, each)
        ]
        urls = [url for each in configuration.members if each.id in spare for url in each.peer_urls]
        found = [each for each in await self._locator.ask(urls) if each.has_disk or not needs_disk]
        found.sort(key=lambda each: not each.has_disk)
        return [each.member for each in found if each.expected and each.may_vote and each.member.id in spare]

    async def _evict(self, gone: list[NodeId]) -> None:
        runtime, configuration = self._runtime, self._runtime.configuration
        if change := eviction(configuration, gone, self._voters):
            await runtime.change_membership(replace(change, expected_index=runtime.configuration_index))
            name = next(each.label for each in configuration.members if each.id in change.remove)
            _log.warning("member %s is down, and was evicted; with bootstrap_expect, it can rejoin", name)

    def _on_claim(self, caller: Presence) -> None:
        runtime = self._runtime
        is_outside = caller.member.id not in runtime.configuration.ids
        if runtime.role is Role.LEADER and is_outside and len(self._callers) < MEMBERS_MAX:
            self._callers[caller.member.id] = caller

    async def _readmit(self) -> None:
        runtime = self._runtime
        while self._callers and runtime.role is Role.LEADER:
            _, caller = self._callers.popitem()
            member, configuration = caller.member, runtime.configuration
            if member.id in runtime.raft.progress:
                continue  # The leader is still telling it of its eviction.
            if obstacle := obstacle_to_return(configuration, caller):
                if member.id not in self._reported and len(self._reported) < MEMBERS_MAX:
                    self._reported.add(member.id)
                    _log.warning("member %s can return only without its data: %s", member.label, obstacle)
                continue
            update, index = displaced_by(member, configuration), runtime.configuration_index
            await runtime.change_membership(
                Change((member,), learners=True, update=update, expected_index=index)
            )
            _log.info("member %s has returned", member.label)
