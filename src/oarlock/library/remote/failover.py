"""`FailoverLink`: keeps a remote client connected to a member that can reach a quorum.

It makes the connections that `oarlock.library.remote.protocol.failover` asks for, and learns the other
members' endpoints from the heartbeats. A busy client moves to the leader, which saves the forwarding of its
calls. The process's blocking calls follow the link, so that all its calls agree on the member.
"""

import asyncio
import logging
import math
import ssl
from contextlib import suppress
from functools import partial

from oarlock.errors import OarlockError, UsageError, WireError
from oarlock.host.addresses import Address
from oarlock.host.blocking_streams import Broken, Stream
from oarlock.host.clock import monotonic
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.endpoints import Endpoints, describe_problem
from oarlock.library.remote.failures import FindClass
from oarlock.library.remote.messages import REQUEST_BYTES_MAX, Heartbeat, WaitForLeader
from oarlock.library.remote.pool import PooledLink
from oarlock.library.remote.protocol.conversation import Conversation
from oarlock.library.remote.protocol.failover import (
    CALLS_PER_CONNECTION,
    Failover,
    Superseded,
    as_heartbeat,
    objection,
)
from oarlock.library.remote.protocol.seen import Seen
from oarlock.library.remote.protocol.survey import HEAD_START_SECONDS, Survey

_log = logging.getLogger("oarlock.library")

_CONNECT_SECONDS = 5.0
_REJECTED_SECONDS = 1.0
"""How long calls fail at once after a rejection, before they wait for the next round."""


class FailoverLink(PooledLink):
    """A remote client's connection to one member at a time."""

    request_bytes_max = REQUEST_BYTES_MAX
    has_other_members = True

    def __init__(self, endpoints: Endpoints, find_class: FindClass, seen: Seen) -> None:
        super().__init__(find_class, seen)
        self.endpoints = endpoints
        self.failover = Failover(seen, endpoints.random, self.loop.time())
        self._urls: tuple[str, ...] | None = None
        self._leader: Address | None = None
        """The leader, if the current member is a follower."""
        self._forwarded = 0
        self._moving_to: Address | None = None
        self._attempts: dict[Address, asyncio.Task[None]] = {}
        self._standby: dict[Address, tuple[Channel, Heartbeat]] = {}
        """The usable connections that wait for the end of a survey, or for the move to the leader."""
        self._survey: Survey | None = None
        self._survey_timer: asyncio.TimerHandle | None = None
        self._checking: asyncio.Task[None] | None = None

    def obstacle(self) -> str:
        return self.failover.obstacle(self.endpoints.all)

    # ---- Connections

    async def _stay_connected(self) -> None:
        failover = self.failover
        try:
            while True:
                if failover.conflict is not None and self._survey is None:
                    self._begin_survey()
                for address in (addresses := failover.order(self.endpoints.all)):
                    if not self.is_connected and (attempt := self._try(address)) and failover.head_start:
                        await asyncio.wait([attempt], timeout=failover.head_start)
                if not (self.is_connected or failover.head_start):
                    await self._await_attempts()
                if self.channel is not None and self.is_connected:
                    await asyncio.wait([self.channel.closed])
                    if failover.lose(self.loop.time()) and failover.conflict is None:
                        continue
                elif error := failover.end_round(addresses, self.loop.time(), is_trying=bool(self._attempts)):
                    self._reject(error)
                    await asyncio.sleep(_REJECTED_SECONDS)
                    if not self.is_connected:
                        self._resume()
                await asyncio.sleep(_REJECTED_SECONDS if failover.conflict else failover.pause())
        finally:
            self._end_survey()
            tasks = [*self._attempts.values(), *filter(None, [self._checking])]
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks)

    async def _await_attempts(self) -> None:
        """Give attempts that have started together the time that one of them would get."""
        if self._attempts:
            await asyncio.wait(self._attempts.values(), timeout=HEAD_START_SECONDS)

    def _try(self, address: Address) -> asyncio.Task[None] | None:
        """Start to connect to an endpoint. Return None if there is a connection or an attempt already."""
        if address in self._attempts or self.is_closing:
            return None
        attempt = self._attempts[address] = self.loop.create_task(self._use(address))
        return attempt

    async def _use(self, address: Address) -> None:
        """Connect to a member, and watch its heartbeats until the connection ends."""
        channel, failover = None, self.failover
        try:
            channel = Channel(self.endpoints.greeting(), partial(self._on_notice, address))
            async with asyncio.timeout(_CONNECT_SECONDS):
                await self.endpoints.dial(address, channel)
            while not channel.is_closed:
                await asyncio.wait([channel.closed], timeout=channel.conversation.silent_at() - self.time())
                await channel.abort_if_silent()
            error = channel.closed.result() or ConnectionError("it closed the connection")
        except (OSError, UsageError) as failure:
            error = failure
        finally:
            del self._attempts[address]
            self._standby.pop(address, None)
            in_use = failover.address == address and address not in failover.problems
            if channel is not None:
                self._disconnected(channel)
        interrupted = isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError)
        rejects = isinstance(error, UsageError | WireError | ssl.SSLError) and not interrupted and not in_use
        failover.end_attempt(address, error, describe_problem(error), rejects=rejects)
        if in_use:
            _log.info("failing over from the member at %s: %s", address, describe_problem(error))
        if self._survey is not None:
            self._survey.record(address, None)
            self._judge_survey()

    def _on_notice(self, address: Address, channel: Channel, notice: object) -> None:
        heartbeat, endpoints = as_heartbeat(notice, self.find_class), self.endpoints
        if isinstance(heartbeat, Exception):
            return channel.abort(heartbeat)
        if (reason := self.failover.objection(heartbeat, endpoints.all)) is not None:
            if (
                self.seen.cluster_id in (0, heartbeat.cluster_id)
                and heartbeat.problem
                and not endpoints.learned
            ):
                endpoints.learn(address, heartbeat.endpoints)
            channel.abort(reason)
        elif channel is self.channel:
            self._adopt(address, channel, heartbeat)
        elif self.is_connected:
            if address == self._moving_to and not heartbeat.leader:
                self._standby[address] = channel, heartbeat
                self._finish_move()
            else:
                channel.abort(Superseded("another member responded first"))
        elif self.failover.needs_survey(heartbeat):
            self._standby[address] = channel, heartbeat
            if self._survey is None or self._survey_timer is None:
                self._begin_survey()
        else:
            self._end_survey()  # The client's own cluster is back, so it adopts no other.
            self._adopt(address, channel, heartbeat)
        if self._survey is not None:
            self._survey.record(address, heartbeat)
            self._judge_survey()

    def _adopt(self, address: Address, channel: Channel, heartbeat: Heartbeat) -> None:
        """Use a member, or continue to use it."""
        endpoints, is_behind = self.endpoints, heartbeat.index < self.seen.index
        if heartbeat.endpoints != self._urls:
            self._urls = heartbeat.endpoints
            endpoints.learn(address, heartbeat.endpoints)
        self._leader = next((each for each in endpoints.learned if str(each) == heartbeat.leader), None)
        self._forwarded = 0
        if self.failover.hear(heartbeat):
            self._after_restore()
        if channel is self.channel:
            return
        self._standby.pop(address, None)
        self._drop_standby(Superseded("another member responded first"))
        self._moving_to = None
        self.failover.use(address, self.loop.time())
        self._accept(channel)
        if is_behind and (self._checking is None or self._checking.done()):
            self._checking = self.loop.create_task(self._check_index())

    def _drop_standby(self, error: Exception) -> None:
        standby, self._standby = self._standby, {}
        for channel, _ in standby.values():
            channel.abort(error)

    async def _check_index(self) -> None:
        """Find out now whether the cluster was rolled back, because the writes of others will hide that."""
        with suppress(OarlockError):
            await self.ask(lambda left: WaitForLeader(left, self.seen.index), _CONNECT_SECONDS, repeat=True)

    # ---- Lanes

    def open_lane(self, model: Channel) -> tuple[Stream, Conversation]:
        address, endpoints = self.failover.address, self.endpoints
        if model.peer is None or address is None:
            raise Broken("the link has no socket")
        stream = Stream(*model.peer, endpoints.context if address.tls else None, address.host)
        stream.write(endpoints.greeting(optional=True))
        return stream, Conversation(monotonic())

    def approves(self, model: Channel, notice: object) -> bool:
        heartbeat = as_heartbeat(notice, self.find_class)
        return not isinstance(heartbeat, Exception) and objection(self.seen, heartbeat) is None

    def after_lane_call(self) -> None:
        if self._note_call():
            self.loop.call_soon_threadsafe(self.move_to_leader)

    # ---- Surveys

    def _begin_survey(self) -> None:
        self._end_survey()
        addresses, thorough = self.failover.order(self.endpoints.all), self.failover.conflict is not None
        self._survey = survey = Survey(addresses, self.loop.time(), thorough=thorough)
        for address in addresses:
            self._try(address)
        when = min(survey.deadline, self.loop.time() + 2 * _CONNECT_SECONDS)
        self._survey_timer = self.loop.call_at(when, self._judge_survey, math.inf)

    def _judge_survey(self, now: float | None = None) -> None:
        """Refuse all calls, or choose a member, as soon as the answers allow."""
        if (survey := self._survey) is None:
            return
        conflict, is_decided = survey.conflict(), survey.is_decided(now or self.loop.time())
        if conflict is not None:
            if is_decided or self.is_connected:  # Otherwise, more answers will complete the message.
                self._refuse(conflict)
            return
        if is_decided and self._survey_timer is not None:
            self._survey_timer.cancel()
            self._survey_timer = None
            self._choose(survey.preferred())
        if not survey.pending:
            if warning := survey.warning():
                _log.warning("%s", warning)
            self._end_survey()

    def _choose(self, preferred: list[Address]) -> None:
        """End a refusal, and adopt the first of these members that is still usable."""
        if self.failover.conflict is not None:
            self.failover.conflict = None
            self._resume()
        for address in [each for each in preferred if each in self._standby]:
            channel, heartbeat = self._standby[address]
            if not channel.is_closed and self.failover.objection(heartbeat, self.endpoints.all) is None:
                self._adopt(address, channel, heartbeat)
                return

    def _end_survey(self) -> None:
        if self._survey_timer is not None:
            self._survey_timer.cancel()
        self._survey = self._survey_timer = None

    def _refuse(self, conflict: UsageError) -> None:
        """Fail all calls until a survey finds one cluster."""
        if self.failover.conflict is None:
            _log.error("%s", conflict)
        self.failover.conflict, dropped = conflict, Superseded("the endpoints serve different clusters")
        self._end_survey()
        self._drop_standby(dropped)
        if self.channel is not None:
            self.channel.abort(dropped)
        self._reject(conflict)

    # ---- The move to the leader

    def _note_call(self) -> bool:
        """Count a call, in any thread. Return whether it is time for `move_to_leader`."""
        if self._leader is None:
            return False
        self._forwarded = forwarded = self._forwarded + 1
        return forwarded == CALLS_PER_CONNECTION

    def move_to_leader(self) -> None:
        if (leader := self._leader) is not None and self._try(leader):
            self._moving_to = leader

    def _after_call(self, connection: Channel) -> None:
        if self._standby:
            self._finish_move()
        elif self._note_call():
            self.move_to_leader()

    def _finish_move(self) -> None:
        """Switch to the leader once no call is pending, as commands on two connections could overtake."""
        current, leader = self.channel, self._moving_to
        if current is None or current.conversation.calls or leader is None or leader not in self._standby:
            return
        channel, heartbeat = self._standby.pop(leader)
        if not channel.is_closed:
            current.abort(Superseded("it is not the leader"))
            self._adopt(leader, channel, heartbeat)
