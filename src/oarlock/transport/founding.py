"""Find out whether a member may take part in its cluster, or has lost its data.

The other members know that. Questions and answers are part of the handshake, so they need no connection of
their own. Until this member may take part, its Raft core receives and sends nothing.

- **A founding member without data** may never have had any, or may have lost them. It takes part when enough
  of the others have confirmed that it is new: `oarlock.raft.founding` explains the rule. If later members
  have taken their places, nobody can confirm that, and it counts as lost.
- **A member with data** may have an old copy: `oarlock.transport.memories` explains how the others notice
  that. Or another member has begun a new cluster without it (`oarlock.storage.survivor`). It waits for their
  answers only while they can be reached, and not longer than an election timeout.

A member that has lost its data fails with `DataLost`. It can then return with a new ID.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Mapping
from typing import Protocol

from oarlock.errors import DataDirError, DataLost, StorageError, UsageError
from oarlock.raft import NOBODY, Configuration, Message, NodeId
from oarlock.raft.founding import RollCall
from oarlock.raft.messages import AppendEntries, InstallSnapshot
from oarlock.transport.addresses import parse_peer_url
from oarlock.transport.introductions import Introductions
from oarlock.transport.memories import Position, is_old_copy
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import Hello, Refusal, RefusalCode, Welcome

_logger = logging.getLogger(__name__)

PATIENCE_SECONDS = 2.0
"""When to first log the missing members. The interval then doubles, up to `PATIENCE_SECONDS_MAX`."""
PATIENCE_SECONDS_MAX = 60.0
OUTLIVED_SECONDS = 5.0
"""How long a founder without data still waits for the other founders once a later member has turned up."""
_SEEKERS_MAX = 16

_REMEMBERS = (RefusalCode.FORGOTTEN, RefusalCode.REMOVED)
"""Refusals which show that a founding member without data was in the cluster before."""


class Record(Protocol):
    """A member's record of the founding members' *incarnations*.

    An incarnation is a random number in a founder's data directory. A founder that has lost its data comes
    back with another one. `oarlock.storage.Incarnations` implements this interface.
    """

    @property
    def unconfirmed(self) -> int: ...

    @property
    def takes_part(self) -> bool: ...

    def begin(self) -> None: ...

    def bind(self, founder: NodeId, incarnation: int) -> bool: ...


class Asking(Protocol):
    """The part of a transport through which a member asks the others about its data."""

    introductions: Introductions

    @property
    def node_id(self) -> NodeId: ...

    def peer_status(self) -> Mapping[NodeId, PeerStatus]: ...

    def ask_founders(self, incarnation: int) -> None:
        """Introduce this member again to all peers, with this incarnation."""


def _memory(answer: Welcome | Refusal) -> tuple[bool, int, int]:
    """Return how much an answer says about this member's past, for comparison."""
    return isinstance(answer, Refusal) and answer.replaced, answer.seen_term, answer.seen_index


def _is_peer_url(url: str) -> bool:
    try:
        parse_peer_url(url)
    except UsageError:
        return False
    return True


class Founding:
    """Asks the other members whether this one may take part, and answers them when they ask.

    Args:
        patience: seconds that a member waits for answers before it takes part with its data.
        skip: whether to take part without waiting. This is unsafe if this member has lost its data.
    """

    def __init__(
        self, record: Record, transport: Asking, *, patience: float = 0.5, skip: bool = False
    ) -> None:
        self._record = record
        self._transport = transport
        self._patience = patience
        self._skip = skip
        self._answers: dict[NodeId, Welcome | Refusal | None] = {}
        """The latest answer of each member that was asked; None if it could not be reached."""
        self._early: dict[NodeId, Welcome | Refusal] = {}
        """Each member's answer before `begin` that remembers most. The member may be gone since."""
        self._configuration: Callable[[], Configuration] = Configuration
        self._position: Callable[[], Position] | None = None
        self._has_leader: Callable[[], bool] = lambda: False
        self._fail: Callable[[BaseException], None] | None = None
        """Handles the loss of data. None while `begin` waits, which raises the error itself."""
        self._lost: DataLost | None = None
        self._caller: NodeId = NOBODY
        """The latest member that connected to this one and takes part."""
        self._roll: RollCall | None = None
        self._outlived_at = math.inf
        """When this member stops expecting that the other founders will confirm it."""
        self._seekers: dict[NodeId, tuple[str, ...]] = {}
        """The peer URLs of the members that look for a later member at this one's address."""
        self._news = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        transport.introductions.bind = self._bind
        transport.introductions.on_answer = self._answered
        transport.introductions.on_misdirected = self._sought
        if record.unconfirmed and not skip:
            transport.ask_founders(record.unconfirmed)

    async def begin(
        self,
        configuration: Callable[[], Configuration],
        *,
        position: Callable[[], Position],
        take_part: Callable[[], None],
        fail: Callable[[BaseException], None],
        has_leader: Callable[[], bool] = lambda: False,
    ) -> None:
        """Call `take_part` as soon as this member may take part, which may be long after this method returns.

        Args:
            configuration: returns the one in effect.
            position: returns this member's term, and the last index of its log.
            fail: gets the error if this member turns out later to have lost its data.
            has_leader: returns whether this member follows a leader, or leads.

        Raises:
            DataLost: this member has lost its data, or has an old copy.
        """
        self._configuration = configuration
        self._position = position
        self._has_leader = has_leader
        has_data = position() > (1, 1)
        roll = None if has_data or self._skip or not self._record.unconfirmed else self._start_roll()
        self._check_caller()
        for member, answer in list(self._answers.items()):
            self._answered(member, answer)
        if not self._skip:
            for member, early in self._early.items():
                self._compare(member, early)
        await self._ask(lambda: roll is not None and roll.complete)
        if self._lost is not None:
            raise self._lost
        self._fail = fail
        if roll is None or roll.complete:
            self._confirmed(take_part)
        else:
            self._task = asyncio.get_running_loop().create_task(self._wait(roll, take_part, fail))

    def heard(self, messages: list[Message]) -> None:
        """Handle messages for this member's group while it waits."""
        if self._roll is None:
            return
        for message in messages:
            self._roll.heard(message)
        self._news.set()
        # A leader shows that the others had a majority a moment ago. They need one to give it a new ID.
        if any(isinstance(message, AppendEntries | InstallSnapshot) for message in messages):
            self._lose_if_outlived()

    async def close(self) -> None:
        """Stop waiting. Idempotent."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def _start_roll(self) -> RollCall:
        self._roll = RollCall(self._transport.node_id, self._configuration().voters)
        return self._roll

    async def _ask(self, enough: Callable[[], bool]) -> None:
        """Wait for an answer of each member that can be reached, but only for a limited time."""
        if self._skip:
            return
        try:
            async with asyncio.timeout(self._patience):
                while self._lost is None and not enough():
                    ways = self._transport.peer_status()
                    # A member that was lost has no address until another one takes its seat.
                    if all(peer in self._answers for peer, way in ways.items() if way.address):
                        return
                    self._news.clear()
                    await self._news.wait()
        except TimeoutError:
            pass

    def _confirmed(self, take_part: Callable[[], None]) -> None:
        self._roll = None
        self._record.begin()
        self._transport.ask_founders(0)
        take_part()

    async def _wait(
        self, roll: RollCall, take_part: Callable[[], None], fail: Callable[[BaseException], None]
    ) -> None:
        patience = PATIENCE_SECONDS
        clock = asyncio.get_running_loop().time
        tell_at = clock() + patience
        try:
            while self._lost is None and not roll.complete:
                if roll.hopeless:
                    raise DataDirError(
                        "this member has no data, and the others run a release that cannot tell whether it "
                        "ever had any. If it had, upgrade another founding member, and start this one again: "
                        "it then returns to the cluster. If it never ran, start it with "
                        "`--unsafe-skip-founding-check` or `unsafe_skip_founding_check=True`"
                    )
                try:
                    async with asyncio.timeout_at(tell_at):
                        await self._news.wait()
                except TimeoutError:
                    self._log_missing(roll)
                    patience = min(2 * patience, PATIENCE_SECONDS_MAX)
                    tell_at = clock() + patience
                self._news.clear()
            if self._lost is None:  # the last founder's answer may also have revealed an old copy
                self._confirmed(take_part)
        except Exception as error:
            fail(error)

    def _log_missing(self, roll: RollCall) -> None:
        ways = self._transport.peer_status()
        missing = []
        for founder in roll.missing:
            member = self._configuration().member(founder)
            name = f"{founder:x}" if member is None else member.label
            way = ways.get(founder)
            why = "" if way is None else way.last_error or ("its release is older" if way.connected else "")
            missing.append(f"{name} at {way.address if way else '?'}" + (f" ({why})" if why else ""))
        _logger.warning(
            "this member has no data yet, and takes part once the other founding members confirm that it "
            "never had any. It waits for %s. If they cannot be started, see --unsafe-skip-founding-check",
            ", ".join(missing),
        )

    def _answered(self, member: NodeId, answer: Welcome | Refusal | None) -> None:
        self._answers[member] = answer
        self._news.set()
        if answer is not None and self._position is None:
            self._early[member] = max(self._early.get(member, answer), answer, key=_memory)
        if answer is not None and self._position is not None and not self._skip:
            self._compare(member, answer)
        if isinstance(answer, Welcome):
            if self._roll is not None and answer.bound:
                self._roll.bound(member, answer.takes_part)
            elif self._roll is not None:
                self._roll.unaware(member)
        elif answer is not None and answer.code == RefusalCode.SUPERSEDED:
            # With a leader, its own cluster still has a majority.
            if not self._skip and not self._has_leader():
                self._lose("this member's cluster was replaced by a new one, after a majority was lost")
        elif answer is not None and self._roll is not None and answer.code in _REMEMBERS:
            if member in self._configuration().voters:
                self._lose("this member was in the cluster before and has lost its data, including its votes")
            else:
                # A member that joined later refuses every founder, because it was not there at the founding.
                self._later_member_exists()

    def _sought(self, hello: Hello) -> None:
        """Handle a member that looks for another ID here: this founder may have had that ID before a loss."""
        if self._roll is None or hello.incarnation or hello.to in self._configuration().voters:
            return
        if len(self._seekers) < _SEEKERS_MAX:
            self._seekers[hello.sender] = tuple(filter(_is_peer_url, hello.urls))
        self._later_member_exists()
        if len(self._seekers) > 1:  # a single one may be left over from an earlier cluster
            self._lose_if_outlived()

    def _later_member_exists(self) -> None:
        self._outlived_at = min(self._outlived_at, asyncio.get_running_loop().time() + OUTLIVED_SECONDS)

    def _lose_if_outlived(self) -> None:
        waits = self._roll is not None and not self._roll.complete
        if waits and asyncio.get_running_loop().time() >= self._outlived_at:
            self._lose("this member has no data, and too few founders are left to confirm that it is new")

    def _compare(self, member: NodeId, answer: Welcome | Refusal) -> None:
        own = (0, 0) if self._position is None else self._position()
        remembered = answer.seen_term, answer.seen_index
        if isinstance(answer, Refusal) and answer.replaced:
            self._lose("this member's data are lost or an old copy: it has had another ID since")
        elif is_old_copy(own, remembered):
            self._lose(
                f"this member's data are an old copy: they end at index {own[1]} in term {own[0]}, but "
                f"member {member:x} remembers its index {remembered[1]} in term {remembered[0]}"
            )

    def _lose(self, what: str) -> None:
        if self._lost is not None:
            return
        urls = [status.address for status in self._transport.peer_status().values() if status.address]
        urls += [url for each in self._seekers.values() for url in each]
        self._lost = DataLost(what, tuple(urls))
        self._news.set()
        if self._fail is not None:
            self._fail(self._lost)

    def _check_caller(self) -> None:
        """End this member if its data names no other member, but another one has connected.

        A member that founds its cluster alone has no other member to ask. But no member can be added without
        it, so as long as it has its data, it knows them all.
        """
        configuration = self._configuration()
        alone = configuration.ids == (self._transport.node_id,) and not configuration.removed
        if alone and self._caller != NOBODY:
            # Soon, because the caller's address is only known after its handshake.
            asyncio.get_running_loop().call_soon(
                self._lose,
                f"member {self._caller:x} of this cluster connected, but this member's data names no other: "
                "it was lost, or replaced by an old copy",
            )

    def _bind(self, founder: NodeId, incarnation: int) -> Refusal | bool:
        if not incarnation:
            self._caller = founder
            self._check_caller()
        try:
            if self._record.bind(founder, incarnation):
                return self._record.takes_part
        except StorageError as error:
            return Refusal(f"cannot store its incarnation: {error}", RefusalCode.BUSY)
        return Refusal(
            f"member {founder:x} was in the cluster before and has lost its data", RefusalCode.FORGOTTEN
        )
