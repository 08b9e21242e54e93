"""Runs the product's `Vetting`, `HistoryTracker`, `Handshaker`, `Incarnations` and `JoinHandler`.

Only their surroundings are stand-ins: the clock, the transport, the runtime, and a view of the Raft core.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import cache
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from msgspec.structs import replace

from oarlock import raft
from oarlock.errors import ChangeRefused, RequestTimeout, Stopped
from oarlock.node import rules
from oarlock.node.history import HistoryTracker
from oarlock.node.instance import MemberInstance
from oarlock.node.replacement import JoinHandler
from oarlock.node.suspect_data import SuspectData, SuspectDataError
from oarlock.node.vetting import Vetting
from oarlock.raft import reconfiguration
from oarlock.raft.log import RaftLog
from oarlock.raft.types import Change
from oarlock.runtime.replacement import add_replacement
from oarlock.storage import Incarnations
from oarlock.transport.handshake import HandshakePolicy, Handshaker
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, History, Join, JoinResponse
from tests.model.world import NAMES, Config, Member, member_at, place_of

_log = logging.getLogger("oarlock.node")


class Context(NamedTuple):
    """What a member knows in a handshake, besides its own state."""

    led: bool = False
    young: bool = False
    reached: int | None = None
    """How many peers it has reached; None while it starts."""
    twin: bool = False
    """Whether it is connected to another process with the ID of the other side."""
    has_dialed: int = 0
    """The ID of the other side, if that only dials back."""
    moved: bool = False
    """Whether its settings have another address for it than its log."""
    pauses: bool = True
    """Whether its release can pause."""
    release: str = ""
    skips_check: bool = False
    """See `Machine`."""
    silent: int = 0
    """The ID of a peer that it has dialed, and that has yet to reply."""


def urls_at(place: int) -> tuple[str, ...]:
    return (f"http://{NAMES[place]}:2380",)


@cache
def place_at(url: str) -> int:
    return next(place for place in range(len(NAMES)) if url in urls_at(place))


@cache
def configuration_of(config: Config) -> raft.Configuration:
    voters, learners = tuple(sorted(config.voters)), tuple(sorted(config.learners))
    members = [
        raft.Member(each, NAMES[place_of(each)], urls_at(config.address(each))) for each in voters + learners
    ]
    return raft.Configuration(
        voters=voters,
        learners=learners,
        members=tuple(members),
        removed=tuple(sorted(config.removed)),
        history=config.history,
    )


@cache
def roster_of(config: Config) -> raft.Configuration:
    """Return a configuration in which each learner has taken the name and the address of a lost voter."""
    plain, members = configuration_of(config), []
    for each in plain.members:
        place = config.address(each.id)
        member, successor = replace(each, name=NAMES[place]), member_at(config, place)
        if successor != each.id:
            (member,) = add_replacement(raft.Configuration(voters=plain.voters), member, successor).update
        members.append(member)
    return replace(plain, members=tuple(members), joining=plain.learners)


class Loop:
    """An event loop whose time passes only on request, and that runs only tasks that never wait."""

    now = 0.0
    runs_tasks = False
    sleeps = 0
    """How many sleeps end at once. The next one raises `TimeoutError`."""

    def create_future(self) -> Coroutine[object, object, None]:
        self.sleeps -= 1
        if self.sleeps < 0:
            raise TimeoutError
        return _nothing()

    def call_later(self, *arguments: object) -> SimpleNamespace:
        return SimpleNamespace(cancel=_ignore)

    def time(self) -> float:
        return self.now

    def create_task(self, coroutine: Coroutine[object, object, object]) -> SimpleNamespace:
        result = None
        if self.runs_tasks:
            try:
                coroutine.send(None)
            except StopIteration as end:
                result = end.value
        coroutine.close()
        return SimpleNamespace(done=lambda: True, result=lambda: result)


@contextmanager
def running() -> Iterator[Loop]:
    """Provide a loop, and silence the log."""
    asyncio._set_running_loop(loop := Loop())
    _log.disabled = True
    try:
        yield loop
    finally:
        _log.disabled = False
        asyncio._set_running_loop(None)


def answer_join(
    join: Join,
    history: History,
    known: Config,
    latest: Config | None,
    connected: Collection[int],
    has_started: bool,
    index: int = 0,
) -> JoinResponse | HelloRejected | Change:
    """Return a member's answer to a repeated request, or the change that it proposes instead.

    Args:
        known: the last configuration that it knows to be committed.
        latest: the one that it has after a read barrier; None if it has no working leader.
        index: the index of `known`, if the leader may have a later one.
    """
    proposed: list[Change] = []

    async def barrier() -> None:
        if latest is None:
            raise RequestTimeout(1.0, False)
        runtime.committed_configuration = roster_of(latest)

    async def change_membership(change: Change) -> None:
        proposed.append(change)
        raise Stopped("the model commits the change")

    runtime = SimpleNamespace(
        committed_configuration=roster_of(known),
        committed_configuration_index=index,
        is_connected=connected.__contains__,
        configuration_barrier=barrier,
        change_membership=change_membership,
    )
    handler = JoinHandler(runtime, lambda learner: has_started, lambda: history)
    with running() as loop:
        loop.runs_tasks = True
        answer = handler.answer(join)
        if isinstance(answer, HelloRejected):
            answer = handler.answer(join)
    return proposed[0] if proposed else answer


def accepts(change: Change, config: Config, index: int) -> bool:
    """Return whether a leader accepts a change, if it has committed this configuration at this index."""
    core = SimpleNamespace(
        configuration=roster_of(config),
        configuration_index=index,
        commit_index=index,
        config=SimpleNamespace(strict_reconfiguration=False),
    )
    leading = SimpleNamespace(transfer=None, first_index=0)
    with patch.multiple(reconfiguration, leading_of=lambda core: leading, _append=_ignore):
        try:
            reconfiguration.change(core, change)
        except ChangeRefused:
            return False
    return True


def choose_history_id(history: History, config: Config, own: int, peers: Collection[int], drawn: int) -> int:
    """Return the ID that a leader with these peers proposes for its history; 0 if it proposes none."""
    proposed: list[Change] = []

    async def change_membership(change: Change) -> None:
        proposed.append(change)

    configuration = roster_of(config)
    runtime = SimpleNamespace(
        node_id=own,
        role=raft.Role.LEADER,
        raft=SimpleNamespace(id=own, committed_configuration=configuration),
        configuration=configuration,
        is_connected=peers.__contains__,
        change_membership=change_membership,
    )
    instance = SimpleNamespace(
        runtime=runtime,
        history=SimpleNamespace(peers=peers, current=lambda: history),
        _environment=SimpleNamespace(random=SimpleNamespace(getrandbits=lambda bits: drawn)),
        _settings=SimpleNamespace(config=SimpleNamespace(heartbeat_interval=0)),
    )
    with closing(MemberInstance._commit_history_id(instance)) as attempts, suppress(StopIteration):
        attempts.send(None)
    return proposed[0].history if proposed else 0


class _Tracker(HistoryTracker):
    """Takes its own landmarks from the model, and reports nothing."""

    def attach(self, raft: raft.Raft) -> None:
        self._raft = raft

    def current(self) -> History:
        return self._history

    def refuse(self, peer: int, theirs: History, relation: rules.HistoryRelation) -> None:
        pass


async def _find_nobody(is_rejected: bool) -> None:
    """The members of the model know their peers' addresses."""


class _Vetting(Vetting):
    waits = False

    async def _wait_until(self, done: Callable[[], bool], seconds: float) -> bool:
        self.waits = self.waits or not done()
        return True  # the replies are later steps


class Process:
    """A running member, as far as handshakes are concerned. Use it within `running`.

    Args:
        history: with its landmarks.
    """

    def __init__(self, member: Member, history: History, log: RaftLog, context: Context) -> None:
        self._member = member
        self.extends_log = False
        disk = member.disk
        own, configuration = disk.member, configuration_of(disk.config)
        committed = disk.committed_config
        others = {url for each in configuration.members if each.id != own for url in each.peer_urls}
        self.handshaker = Handshaker(
            history.cluster_id,
            own,
            disk.config.removed.__contains__,
            lambda urls: not others.isdisjoint(urls),
            lambda peer: context.twin,
        )
        self.handshaker.process = 2
        self._dropped: list[int] = []
        dialed = {context.has_dialed: PeerStatus(True, "", "", 0, 0)} if context.has_dialed else {}
        if context.silent:
            dialed[context.silent] = PeerStatus(False, *urls_at(place_of(context.silent)), "", 0, 0)
        transport = SimpleNamespace(
            node_id=own,
            handshaker=self.handshaker,
            peer_status=lambda: dialed,
            disconnect=self._dropped.append,
            ask_founders=lambda incarnation: setattr(self.handshaker, "incarnation", incarnation),
        )
        core = SimpleNamespace(
            id=own,
            term=disk.wal.term,
            voted_for=disk.wal.vote,
            leader_id=own if member.role is raft.Role.LEADER else raft.NOBODY,
            configuration=configuration,
            defer_election=_ignore,
            extend_log=lambda: setattr(self, "extends_log", True),
            committed_configuration=configuration_of(committed),
            removed=own in committed.removed,
            log=log,
        )
        chance = SimpleNamespace(getrandbits=lambda bits: disk.unconfirmed)
        self._record = record = Incarnations(None, dict(disk.bound), chance)
        for founder, incarnation in disk.bound:
            if incarnation is not None:
                record.bind(founder, incarnation)
        if not disk.unconfirmed:
            record.begin()
        self._tracker = tracker = _Tracker(own, history, transport.disconnect)
        vetted = SimpleNamespace(
            find_peers=_find_nobody,
            hold=lambda reason: True,
            on_admitted=_ignore,
            has_writes=lambda: context.pauses and not member.unused,
            pause=lambda reason, seconds: setattr(self, "_member", member.but(paused=True)),
        )
        self.vetting = vetting = _Vetting(
            record,
            transport,
            tracker,
            vetted,
            patience=0,
            skip=context.skips_check,
            peer_urls=urls_at(member.place),
            bootstraps=context.young,
        )
        self._lost: list[SuspectDataError] = []
        with suppress(StopIteration):
            vetting.begin(
                lambda: configuration,
                position=lambda: (disk.wal.term, log.last_index),
                take_part=_ignore,
                fail=self._lost.append,
                has_leader=lambda: context.led,
                raft=core,
            ).send(None)
        # What the process has learned in earlier steps.
        vetting.fork, vetting._fork_ends_with = "forked" if member.forked else "", member.fork_ends_with
        vetting._missing -= member.confirmed_by
        vetting._marks._known.update(member.marks)
        vetting._has_asked = context.reached is not None
        tracker.peers = dict.fromkeys(range(-(context.reached or 0), 0), history)
        if context.release == "0.1":
            self.handshaker.guard = HandshakePolicy()  # it knows nothing of histories

    def dial(self, peer: Process, to: int, urls: tuple[str, ...]) -> HelloAccepted | HelloRejected:
        """Return the answer of a peer on which this member acts."""
        hello: Hello = self.handshaker.hello(to, urls)
        return self.handshaker.guard.review(to, peer.handshaker.answer(hello))

    @property
    def suspicion(self) -> SuspectData | None:
        return self._lost[0].suspicion if self._lost else None

    def commit(self, peers: Mapping[int, History]) -> tuple[int, ...]:
        """Report a commit, given the accepted peers by place. Return the places that are disconnected."""
        self._tracker.peers = {-1 - place: history for place, history in peers.items()}
        self.vetting.committed()
        return tuple(-1 - each for each in self._dropped)

    def has_met(self, peer: int) -> bool:
        return peer in self._tracker.peers

    def member(self) -> Member:
        """Return the member with what it has learned, apart from a suspicion."""
        vetting, content = self.vetting, self._record._content
        member = self._member.but(forked=bool(vetting.fork), fork_ends_with=vetting._fork_ends_with)
        disk = member.disk.but(history=replace(self._tracker.current(), landmarks=()))
        if content is not None:
            bound = (
                (int(each, 16), int(value, 16) if value else None) for each, value in content.bound.items()
            )
            disk = disk.but(bound=tuple(bound))
        if not disk.unconfirmed or self._lost:
            return member.but(disk=disk)
        if missing := vetting._missing:
            return member.but(disk=disk, confirmed_by=disk.config.voters - missing - {disk.member})
        return member.but(disk=disk.but(unconfirmed=0), state=rules.State.SERVING, confirmed_by=frozenset())


async def _nothing() -> None:
    pass


def _ignore(*arguments: object) -> None:
    pass
