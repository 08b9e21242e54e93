"""`MemberTimers`: decides whether a library member fires the timers, and runs their calls."""

from collections.abc import Callable, Sequence

from oarlock.library.member.time_of_day import TimeOfDay
from oarlock.library.serving.frontend import Frontend
from oarlock.library.serving.replies import AwaitedReply, Ticket
from oarlock.machine.timers import Timer
from oarlock.machine.values.calls import decode_call, prepare_query
from oarlock.raft import NodeId

_QUERY_SECONDS = 60.0
"""How long the query of a timer may take on a database, which is as long as that of a watch."""


class MemberTimers:
    """Implements `TimerHost`.

    Args:
        servers: Returns the members that execute the build in force, in an order on which all members agree.
            It returns none in a cluster without builds.
    """

    def __init__(
        self, frontend: Frontend, servers: Callable[[], Sequence[NodeId]], time_of_day: TimeOfDay
    ) -> None:
        self._frontend, self._reads, self._servers = frontend, frontend.reads, servers
        self.runtime, self.machine, self.wall_clock = frontend.runtime, frontend.machine, time_of_day.read
        self.compare_clocks = time_of_day.compare
        self._queries: dict[str, Callable[[], object]] = {}
        self._timeout = frontend.runtime.limits.request_timeout

    def is_in_charge(self) -> bool:
        runtime, reads, servers = self.runtime, self._reads, self._servers()
        # A leader that stands by keeps its role if no member that executes may lead, as with a priority.
        chosen = servers[0] if servers and runtime.leader_id not in servers else runtime.leader_id
        if chosen != runtime.node_id or not runtime.leader_id or runtime.halted is not None:
            return False
        is_ready = self._frontend.is_prepared and not reads.is_interrupted
        return is_ready and (reads.router is None or reads.router.is_local)

    async def barrier(self) -> None:
        await self._reads.barrier(self._timeout, is_query=False)

    async def tick(self) -> None:
        await self._reads.tick(self._timeout)

    async def ask(self, timer: Timer) -> object:
        if (run := self._queries.get(timer.name)) is None:
            run = self._queries[timer.name] = prepare_query(timer.machine, timer.query, (), {})
        return await self._reads.read_current(run, _QUERY_SECONDS, name=timer.query.__name__)

    async def submit(self, command: bytes) -> None:
        runtime, reply = self.runtime, AwaitedReply()
        ticket = Ticket(
            decode_call(command), command, self._timeout, reply, is_checked=True, decode=lambda result: None
        )
        # A timeout would not end the command, and its repetitions would pile up behind it. A follower needs
        # one nevertheless, because nothing tells it that its message to the leader was lost.
        if runtime.leader_id == runtime.node_id:
            ticket.only_in = runtime.term
        await self._frontend.admission.call(ticket, reply)
