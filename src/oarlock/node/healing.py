"""Keeps up the number of voters in a cluster with `bootstrap_expect`, and evicts the members that are gone.

The leader watches the other members, and makes one of the changes of `oarlock.node.planning` at a time.
"""

import asyncio
import logging
from contextlib import suppress

from oarlock.errors import RequestError
from oarlock.node.locator import Locator
from oarlock.node.planning import ClusterFacts, healing_changes, obstacle_to_return
from oarlock.node.ports import NodeTransport
from oarlock.raft import Configuration, NodeId, Role
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.raft.types import Change
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import AWAITS_VOTE, Step
from oarlock.wire.handshake import Presence

_log = logging.getLogger("oarlock.node")

EXIT_SECONDS = 5.0
"""How long a voter whose process has exited keeps its vote. That is enough for a supervisor's restart."""
SILENCE_SECONDS = 30.0
ABSENCE_SECONDS = 600.0
"""How long a voter without a successor delays a switch of versions. A switch cannot be undone, so it has to
outlast the reboot of a machine that still has the old code."""
_TICK_SECONDS = 0.5


class Healer:
    """Heals the cluster whenever this member leads.

    Args:
        voters: how many voters the cluster has at least.
        max_voters: how many it has if there are enough members.

    Attributes:
        gone: see `Owner.gone`.
    """

    def __init__(
        self, runtime: Runtime, transport: NodeTransport, locator: Locator, voters: int, max_voters: int
    ) -> None:
        self.gone: list[NodeId] = []
        self._runtime = runtime
        self._transport = transport
        self._locator = locator
        self._voters = voters
        self._max_voters = max_voters
        self._silence: dict[NodeId, tuple[float | None, int]] = {}
        """Each peer's latest sign of life, and the ticks since. A pause of this member adds only one tick."""
        self._ticks_since_exit: dict[NodeId, int] = {}
        self._callers: dict[NodeId, Presence] = {}
        self._reported: set[NodeId] = set()
        self._was_whole = False
        locator.claim_observers.append(self._on_claim)

    def problem(self) -> str:
        """Return a reason for `health()` until this member has once been a voter, or reached all voters.

        Until then, a deployment that stops another member could cost the cluster its majority.
        """
        runtime, committed = self._runtime, self._runtime.committed_configuration
        voters = committed.voters
        # The configuration on its disk may be from before its eviction.
        is_current = runtime.startup.is_finished(Step.CATCH_UP)
        # In a joint configuration, the old voters still need a majority without this member.
        if not self._was_whole and is_current and runtime.node_id in committed.ids and not committed.joint:
            # Until it is evicted, the voter that this member replaces still counts towards the majority.
            has_seat = runtime.node_id in voters and len(voters) <= self._voters
            others = (voter for voter in voters if voter != runtime.node_id)
            self._was_whole = has_seat or all(map(runtime.is_connected, others))
        return "" if self._was_whole else AWAITS_VOTE

    async def run(self) -> None:
        """Take the next step whenever one is due. Runs until cancelled."""
        while True:
            await asyncio.sleep(_TICK_SECONDS)
            self.problem()
            self._count_silence()
            self.gone = self._silent_for(ABSENCE_SECONDS)
            if self._runtime.role is Role.LEADER:
                await self._heal()

    async def _heal(self) -> None:
        facts = await self._facts()
        for change in healing_changes(facts):
            for member in change.add:
                self._callers.pop(member.id, None)  # It calls again if this attempt fails.
            with suppress(RequestError):  # For example, a learner has not caught up.
                await self._runtime.change_membership(change)
                return _log_change(change, facts.configuration)

    async def _facts(self) -> ClusterFacts:
        runtime, found = self._runtime, list[Presence]()
        if any(map(runtime.configuration.is_voter, (*self._exited(), *self._silent_for(SILENCE_SECONDS)))):
            found, _ = await self._locator.ask_members(runtime.configuration.learners)
        return ClusterFacts(
            self._locator.own,
            runtime.configuration,
            runtime.configuration_index,
            found,
            self._max_voters,
            exited=self._exited(),
            gone=self._silent_for(SILENCE_SECONDS),
            callers=self._returning(),
        )

    def _count_silence(self) -> None:
        before, self._silence = self._silence, {}
        for peer, heard_at in self._signs_of_life().items():
            heard_before, ticks = before.get(peer, (None, 0))
            self._silence[peer] = heard_at, ticks + 1 if heard_at == heard_before else 0
        exited = [peer for peer, status in self._transport.peer_status().items() if status.has_exited]
        self._ticks_since_exit = {peer: self._ticks_since_exit.get(peer, 0) + 1 for peer in exited}

    def _exited(self) -> list[NodeId]:
        return [
            peer for peer, ticks in self._ticks_since_exit.items() if ticks * _TICK_SECONDS >= EXIT_SECONDS
        ]

    def _silent_for(self, seconds: float) -> list[NodeId]:
        seconds = max(seconds, 2 * self._runtime.raft.config.election_timeout)
        return [peer for peer, (_, ticks) in self._silence.items() if ticks * _TICK_SECONDS >= seconds]

    def _signs_of_life(self) -> dict[NodeId, float | None]:
        """Return when each peer has last replied. A follower goes by its connections instead."""
        runtime, now = self._runtime, asyncio.get_running_loop().time()
        if runtime.role is Role.LEADER:
            return {peer: progress.heard_at for peer, progress in runtime.raft.progress.items()}
        return {peer: now if runtime.is_connected(peer) else None for peer in runtime.others}

    def _on_claim(self, caller: Presence) -> None:
        runtime = self._runtime
        is_outside = caller.member.id not in runtime.configuration.ids
        if runtime.role is Role.LEADER and is_outside and len(self._callers) < MEMBERS_MAX:
            self._callers[caller.member.id] = caller

    def _returning(self) -> list[Presence]:
        """Forget the callers that cannot be added now, and return the others."""
        runtime = self._runtime
        for member_id, caller in list(self._callers.items()):
            if member_id in runtime.raft.progress:  # The leader is still telling it of its eviction.
                del self._callers[member_id]
            elif obstacle := obstacle_to_return(runtime.configuration, caller):
                del self._callers[member_id]
                if member_id not in self._reported and len(self._reported) < MEMBERS_MAX:
                    self._reported.add(member_id)
                    _log.warning(
                        "member %s can return only without its data: %s", caller.member.label, obstacle
                    )
        return list(self._callers.values())


def _log_change(change: Change, before: Configuration) -> None:
    for member in change.add:
        _log.info("member %s has returned", member.label)
    for member in before.members:
        if member.id in change.promote:
            _log.warning("member %s now votes in place of one that is down", member.label)
        elif member.id in change.remove:
            _log.warning(
                "member %s is down, and was evicted; with bootstrap_expect, it can rejoin", member.label
            )
