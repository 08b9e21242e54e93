"""Lets members with data find each other through `join`, when the addresses in the log are out of date.

A member at a new address may have moved, or may be a copy. So it first only asks. If it finds another process
with its ID, it stops. If no peer is connected to its ID elsewhere, it *claims* the ID in its further
questions. Its peers then also dial the new address, and it has the leader record the move.

An address is only a hint where to dial. Each connection still has to pass `oarlock.node.vetting`.
"""

import asyncio
import logging
from collections.abc import Callable, Collection

from msgspec.structs import replace

from oarlock.errors import DataDirError, DataLost
from oarlock.node.discovery import Survey
from oarlock.node.history import CONFLICT_SECONDS, HistoryTracker
from oarlock.node.lobby import presence_of
from oarlock.node.planning import is_replaced
from oarlock.node.ports import Environment, NodeSettings, NodeTransport
from oarlock.node.rules import HistoryRelation, LossCause
from oarlock.node.self_adding import is_trusted
from oarlock.node.survey import canonical, is_valid, resolve, survey
from oarlock.node.suspect_data import SuspectData, SuspectDataError
from oarlock.raft import Member, NodeId
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import Step
from oarlock.wire.handshake import HelloRejected, Presence, RejectionCode

_log = logging.getLogger("oarlock.node")

_PAUSE_SECONDS, _PAUSE_SECONDS_MAX = 0.25, CONFLICT_SECONDS / 2
"""The pause between two surveys. The longest one keeps a conflict in the status without a gap."""
_HINT_SECONDS = 15.0
"""How long an address is dialed in vain after a member was last found there."""
_PROMPT_SECONDS = 1.0
"""How long a busy member may delay the answers of the others."""
_OFFER_SECONDS = 3.0
"""How long a voter usually takes at most to promote a learner that has answered it."""


class Locator:
    """Answers the surveys of others, and makes those of one running member.

    Attributes:
        own: what this member's settings say about it.
        claim_observers: called with each member of this history that claims its ID.
    """

    def __init__(
        self,
        settings: NodeSettings,
        environment: Environment,
        runtime: Runtime,
        transport: NodeTransport,
        history: HistoryTracker,
    ) -> None:
        self.claim_observers: list[Callable[[Presence], None]] = []
        self._settings = settings
        self._environment = environment
        self._runtime = runtime
        self._transport = transport
        self._history = history
        self.own = presence_of(settings, runtime.node_id)
        self._url = self.own.member.peer_urls[0]
        self._is_only_one = not settings.join
        """Whether the latest survey has shown that no other process has this member's ID."""
        self._is_surveying = False
        self._hints: dict[NodeId, tuple[Member, float]] = {}
        self._questions: dict[NodeId, asyncio.Task[Survey]] = {}
        self._clock = asyncio.get_running_loop().time
        self._collected_at = self._clock()
        runtime.configuration_observers.append(lambda configuration: self._use_hints())

    def answer(self, caller: Presence) -> HelloRejected:
        """Reply to another process's survey."""
        own = self._presence()
        if is_valid(caller) and self._is_ours(caller):
            self._meet(caller)
            own = replace(own, connected=self._connected(), replaces_caller=self._has_replaced(caller))
            has_vote_to_give = caller.is_stopping or caller.member.id == self._runtime.leader_id
            if has_vote_to_give and own.may_vote and not self._runtime.raft.may_stand():
                self._runtime.departure.note_offer(self._clock() + _OFFER_SECONDS)
        return HelloRejected("it is a member", RejectionCode.BUSY, presence=own)

    async def prepare(self, is_rejected: bool) -> None:
        """Find the peers that can tell a starting member whether its data is stale.

        Args:
            is_rejected: whether a peer has rejected this member as removed.

        Raises:
            DataDirError, DataLost: this member is a copy, or was replaced.
        """
        if self._runtime.addresses.moved or is_rejected:
            await self._look()

    async def run(self, *, has_joined: bool = False) -> None:
        """Survey until cancelled: at first often, because members that start together need several rounds.

        Args:
            has_joined: whether this member was started with the addresses of a join response. It drops those
                once it has caught up. A peer only counts as exited if all its addresses refuse connections,
                and one that the peer has left since may be silent, or belong to another member.
        """
        self._is_surveying = True
        pause = _PAUSE_SECONDS
        while not (self._runtime.removed.done() or self._runtime.failed.done()):
            await asyncio.sleep(pause)
            pause = min(pause + _PAUSE_SECONDS, _PAUSE_SECONDS_MAX)
            if has_joined and self._runtime.startup.is_finished(Step.CATCH_UP):
                self._runtime.addresses.forget_given()
            try:
                await self._look()
            except (DataDirError, DataLost) as error:
                return self._runtime.fail(error)
            self._runtime.own_entry.wake()

    async def survey_all(self) -> Survey:
        """Ask every address in `join`."""
        urls, failures = await resolve(self._settings.join, self._environment)
        result = await survey(urls, self._presence(), self._environment)
        return result._replace(silent={**failures, **result.silent})

    async def ask_members(self, members: Collection[NodeId]) -> tuple[list[Presence], list[NodeId]]:
        """Return the prompt answers of these members, and the silent ones that may still be running.

        An unanswered question stays open for the next call, because all members may be slow.
        """
        if self._clock() - self._collected_at > _PROMPT_SECONDS:
            self._forget_answers()  # They may be out of date.
        for each in self._connected():
            if each.id in members and each.id not in self._questions:
                asking = survey(each.peer_urls, self._presence(), self._environment)
                self._questions[each.id] = asyncio.create_task(asking)
        asked = {peer: task for peer, task in self._questions.items() if peer in members}
        if asked:
            await asyncio.wait(asked.values(), timeout=_PROMPT_SECONDS)
        results = {peer: task.result() for peer, task in asked.items() if task.done()}
        self._collected_at = self._clock()
        self._forget_answers()
        found = [each for result in results.values() for each in result.found.values() if self._is_ours(each)]
        silent = [peer for peer in members if peer not in results or results[peer].silent]
        return found, [*filter(self._runtime.may_be_running, silent)]

    def close(self) -> None:
        for task in self._questions.values():
            task.cancel()

    def _forget_answers(self) -> None:
        self._questions = {peer: task for peer, task in self._questions.items() if not task.done()}

    async def _ask(self, urls: list[str]) -> list[Presence]:
        """Return the members of this history at these addresses, and report those of any other."""
        result = await survey(urls, self._presence(), self._environment)
        return [each for each in result.found.values() if self._is_ours(each)]

    async def _look(self) -> None:
        runtime = self._runtime
        is_lost = self._has_unrecorded_address() or not self._has_leader()
        has_all = bool(runtime.others) and all(map(runtime.is_connected, runtime.others))
        if has_all and not is_lost and not self._settings.bootstrap_expect:
            return
        urls, _ = await resolve(self._settings.join, self._environment)
        known = [] if is_lost else [each.peer_urls[0] for each in self._connected()]
        found = await self._ask([url for url in urls if url not in (self._url, *known)])
        if is_lost:  # `join` need not list the leader.
            further = {peer.peer_urls[0] for each in found for peer in each.connected}
            found += await self._ask(sorted(further - {self._url, *urls}))
        entry = runtime.configuration.member(runtime.node_id)
        if entry is not None and self._has_unrecorded_address() and not self._is_only_one:
            # The original may be neither in `join` nor connected to a member that is.
            found += [each for each in await self._ask([*entry.peer_urls]) if each.member.id == entry.id]
        self._check_for_original(found)
        if any(each.replaces_caller for each in found):
            reason = "this member's data is stale: its name has passed to another ID since"
            raise SuspectDataError(SuspectData(reason, cause=LossCause.REPLACED))
        for each in found:
            self._meet(each)
        self._use_hints()

    def _check_for_original(self, found: list[Presence]) -> None:
        own = self.own.member
        for each in found:
            if each.member.id == own.id and self._has_unrecorded_address():
                raise DataDirError(
                    f"{self._settings.data_dir}: this is a copy of member {own.label}, which is running at "
                    f"{each.member.peer_urls[0]}: stop that member first, or use an empty data directory"
                )
        places = {peer.peer_urls for each in found for peer in each.connected if peer.id == own.id}
        self._is_only_one = bool(found) and places <= {own.peer_urls}

    def _is_ours(self, other: Presence) -> bool:
        if other.history is None or other.process == self._transport.handshaker.process:
            return False
        if not is_trusted(self._runtime.configuration, other.member.peer_urls, self._settings.callers):
            return False
        return self._history.meet(other.member.id, other.history, learn=False) is HistoryRelation.SAME

    def _meet(self, other: Presence) -> None:
        member = other.member
        if member.id == self._runtime.node_id or not (other.claims_id and self._claims_id()):
            return
        has_room = member.id in self._hints or len(self._hints) < MEMBERS_MAX
        if has_room and not self._runtime.is_connected(member.id):
            self._hints[member.id] = member, self._clock()
        self._use_hints()
        for observer in self.claim_observers:
            observer(other)

    def _use_hints(self) -> None:
        self._hints = {key: hint for key, hint in self._hints.items() if self._is_useful(*hint)}
        self._runtime.addresses.locate([member for member, _ in self._hints.values()])

    def _is_useful(self, hint: Member, found_at: float) -> bool:
        runtime = self._runtime
        if self._clock() - found_at > _HINT_SECONDS and not runtime.is_connected(hint.id):
            return False
        entry = runtime.configuration.member(hint.id)
        if entry is None:  # This member's own configuration may be out of date.
            is_behind = self._has_unrecorded_address() or not self._has_leader()
            return is_behind and hint.id not in runtime.configuration.removed
        return runtime.addresses.moved or entry.peer_urls != hint.peer_urls

    def _has_replaced(self, caller: Presence) -> bool:
        if not caller.expected or caller.has_leader or caller.last_index is None:
            return False
        runtime = self._runtime
        # A leader that was deposed without noticing lacks entries that the caller has.
        is_current = runtime.leads(runtime.term) and 0 < caller.last_index <= runtime.commit_index
        return is_replaced(runtime.committed_configuration, caller, is_current=is_current)

    def claimed_urls(self) -> tuple[str, ...]:
        """Return the URLs that this member's entry should get. It claims none before `run` has begun."""
        return self._claimed_urls() if self._is_surveying else ()

    def _claimed_urls(self) -> tuple[str, ...]:
        is_claimed = self._is_only_one and self._has_unrecorded_address()
        return tuple(map(canonical, self._settings.peer_urls)) if is_claimed else ()

    def _presence(self) -> Presence:
        history, removed = self._history.current(), self._runtime.committed_configuration.removed
        is_stopping = self._runtime.departure.is_near
        return replace(
            self.own,
            member=self._own_entry(),
            history=replace(history, landmarks=history.landmarks[-1:]),
            process=self._transport.handshaker.process,
            has_leader=self._has_leader(),
            claims_id=self._claims_id(),
            may_vote=self.own.may_vote and not self._runtime.is_faulty and not is_stopping,
            is_stopping=is_stopping,
            may_stay=is_stopping and not self._runtime.departure.has_begun,
            last_index=self._runtime.raft.log.last_index,
            last_removed=removed[-1] if removed else 0,
        )

    def _own_entry(self) -> Member:
        """Return the entry that the leader adds if this member was evicted."""
        wanted, member = self._settings.own, self.own.member
        known = self._runtime.configuration.member(member.id) or member
        return replace(
            member,
            client_urls=known.client_urls if wanted.client_urls is None else wanted.client_urls,
            priority=known.priority if wanted.priority is None else wanted.priority,
        )

    def _connected(self) -> tuple[Member, ...]:
        statuses = self._transport.peer_status().items()
        return tuple(Member(peer, "", (status.address,)) for peer, status in statuses if status.connected)

    def _claims_id(self) -> bool:
        return not self._runtime.removed.done() and (self._is_only_one or not self._has_unrecorded_address())

    def _has_unrecorded_address(self) -> bool:
        """Return whether this member's log does not have it at its present address."""
        entry = self._runtime.configuration.member(self._runtime.node_id)
        return entry is None or self._url not in map(canonical, entry.peer_urls)

    def _has_leader(self) -> bool:
        runtime = self._runtime
        is_over = runtime.removed.done() or runtime.failed.done()
        return bool(runtime.leader_id) and not (runtime.is_cut_off or is_over)
