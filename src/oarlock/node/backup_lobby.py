"""The `Lobby` of a member with scheduled backups, which must not bootstrap an empty cluster beside them."""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec.structs import replace

from oarlock.errors import DataDirError
from oarlock.node import backup_bootstrap, rules
from oarlock.node.backup_bootstrap import Offer
from oarlock.node.discovery import Decision, Survey
from oarlock.node.lobby import Lobby
from oarlock.node.ports import BackupSource, Environment, NodeSettings
from oarlock.raft import Member, NodeId
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected

LINGER_SECONDS = 3.0
"""How long a member that refuses to start still answers, so that the others get to refuse, too."""


class BackupLobby(Lobby):
    """Acts on `oarlock.node.backup_bootstrap`. Its `look` may restore a backup, or raise `StorageError`."""

    def __init__(
        self, settings: NodeSettings, environment: Environment, member_id: NodeId, source: BackupSource
    ) -> None:
        super().__init__(settings, environment, member_id)
        self._source = source
        self._initial = () if settings.bootstrap is None else settings.bootstrap.configuration.members
        self._clock = asyncio.get_running_loop().time
        self._began = self._clock()
        self._called_at = self._led_at = -math.inf
        """When a member with data has last dialed this address, and when a voter with a leader has."""

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        async with super().listening(), self._source.watching():
            yield

    def answer(self, hello: Hello, usual: HelloAccepted | HelloRejected) -> HelloRejected:
        if hello.history is not None and hello.history.id:
            self._called_at = self._clock()
            if hello.has_leader and not hello.learner:
                self._led_at = self._called_at
        return super().answer(hello, usual)

    async def look(self) -> Decision:
        offer, settings = self._source.offer, self._settings
        if offer == Offer():
            return await self._as_usual()
        fellows = [url for each in self._initial for url in each.peer_urls if url not in settings.peer_urls]
        survey = await self._survey((*settings.join, *fellows))
        if not self._initial:
            decision = backup_bootstrap.decide(self._own, survey, offer)
        elif (
            survey.unrecognized
            or any(each.has_leader for each in survey.found.values())
            or self._is_claimed()
        ):
            return await self._as_usual()  # That cluster gives this member a new ID.
        else:
            decision = self._decide_as_initial(self._initial, survey, offer)
        if offer.needs_replay and decision.initial_voters:
            offer = await self._source.replay(offer)
            if offer.needs_replay:
                return Decision(waits_for=f"another attempt to replay the log after {offer.path}")
            if self._initial and not offer.refusal:
                return Decision(
                    waits_for=f"all initial members to confirm the state at index {offer.log_index}"
                )
        if offer.refusal and (decision.initial_voters or decision.is_unanimous):
            await asyncio.sleep(LINGER_SECONDS if survey.found else 0)
            raise DataDirError(f"{settings.data_dir} has no data, and bootstraps no cluster: {offer.refusal}")
        self._own = replace(self._own, agreed=decision.agreed)
        if decision.initial_voters:
            self.has_restored = await self._source.restore(offer)
            return decision if self.has_restored else Decision(waits_for=f"a restore of {offer.path}")
        if decision.waits_for and offer.name:
            return decision._replace(waits_for=f"{decision.waits_for}; the newest backup is {offer.path}")
        return decision

    async def _as_usual(self) -> Decision:
        return await super().look() if self._settings.join else Decision(initial_voters=self._initial)

    def _is_claimed(self) -> bool:
        return self._clock() < self._led_at + rules.CLAIM_SECONDS

    def _decide_as_initial(self, initial: tuple[Member, ...], survey: Survey, offer: Offer) -> Decision:
        decision = backup_bootstrap.decide_as_initial(initial, survey, offer)
        # The cluster may have outgrown its initial members, and the others are only known once they call.
        if (
            decision.initial_voters
            and self._clock() < max(self._began, self._called_at) + rules.CLAIM_SECONDS
        ):
            is_called = self._called_at > -math.inf
            what = (
                f"the member that dials it {backup_bootstrap.WITH_DATA}"
                if is_called
                else "a call of its cluster"
            )
            return decision._replace(initial_voters=(), waits_for=what)
        return decision
