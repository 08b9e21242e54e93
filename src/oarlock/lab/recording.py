"""Records a simulation as a list of events (a run) that the lab's web page can play back.

A `Recording` only observes, and does not affect the simulation. To find the `send` event of a received
message, the recording compares the message with the messages that were sent on the same link.
"""

import math
import re
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

from oarlock import __version__
from oarlock.lab.recorder import Recorder
from oarlock.lab.run import EVENTS_MAX, FORMAT, Event, Run, State
from oarlock.machine import Command, Machine
from oarlock.raft import Message, NodeId, Raft, trace
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.server.kv.commands import decode
from oarlock.server.kv.errors import KvError
from oarlock.server.kv.requests import Put, Transaction
from oarlock.sim.engine.context import Observer
from oarlock.sim.engine.event_log import EventLine
from oarlock.sim.engine.member import SimMember
from oarlock.sim.plan import Plan

TEXT_MAX: Final = 60
"""Maximum length of a command's text."""
OUTCOME_MAX: Final = 200
_DIGITS: Final = 5
"""Decimal places of times in seconds. A simulated message takes only half a millisecond."""
_UNMATCHED_MAX: Final = 1_000
"""Maximum number of sent but undelivered messages to track per link. Older messages count as lost."""

_UNUSED: Final[dict[str, Any]] = {
    **dict.fromkeys(("term", "vote", "commit", "applied", "stored", "snapshot", "slow_disk"), 0),
    **{"durable": [0, 0], "voters": [], "outgoing": [], "learners": [], "data": {}},
}
"""Placeholder state for a member that has not yet read its disk for the first time."""


class Recording:
    """An `Observer` that records one simulation, and forwards every call to the simulator's checkers.

    Use: `Simulation(plan, log=EventLog(sink=recording.line), observe=recording.observe)`.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._now = 0.0
        self._recorder = Recorder(lambda: self._now, command_text, digits=_DIGITS)
        self._known: dict[NodeId, None] = {}
        """All members that have ever been started."""
        self._running: dict[str, Raft] = {}
        self._stops = -1.0, 0
        """The time of the latest process exit, and the number of events recorded before that time."""
        self._is_over = False
        """Whether the recording has ended, because the simulation has reached its disaster phase."""
        self._requests = 0
        self._open: dict[tuple[str, str], int] = {}
        """The ID of each pending request, by client and request text."""
        self._sent: dict[tuple[NodeId, NodeId], deque[tuple[Message, Event]]] = {}
        """For each link, the messages that have not yet arrived, with their `send` events."""
        self._lost: list[Event] = []
        self._inner: Observer

    def observe(self, checkers: Observer) -> Observer:
        self._inner = checkers
        return self

    def line(self, text: str) -> None:
        """Record a line of the simulator's event log, which describes events outside the Raft cores."""
        line = EventLine.parse(text)
        if line.kind == "plan" or (self._is_over and line.kind != "check"):
            return
        self._is_over |= (line.kind, line.text) == ("phase", "accident")
        self._now = max(self._now, line.time)
        if line.kind == "fault":
            self._recorder.add("story", 0, f"Fault: {line.text.partition(', ')[0]}.", "")
        elif line.kind == "phase":
            self._recorder.add("story", 0, f"The simulation enters the {line.text!r} phase.", "")
        elif line.kind == "check":
            violated, colon, text = line.text.partition(": ")
            self._recorder.add("broken", violated if colon else "a check failed", text or violated)
        elif line.kind in ("call", "reply", "fail"):
            self._request(line)
        elif line.kind in ("start", "stop", "disk", "admin"):
            self._life_cycle(line)

    def _life_cycle(self, line: EventLine) -> None:
        """Record an event log line about a member's process or disk."""
        if line.kind == "stop" and self._now != self._stops[0]:
            self._stops = self._now, len(self._recorder.events)
        member = int(line.who[1:]) if line.who[1:].isdecimal() else 0
        self._recorder.add("story", member, f"{line.who}: {line.text}.", "")
        if line.kind == "start" and member not in self._known:
            self._known[member] = None
            self._recorder.stopped(member, (), 0, **_UNUSED)
        elif line.kind == "stop" and (raft := self._running.pop(line.who, None)) is not None:
            self._stopped(raft)

    def _request(self, line: EventLine) -> None:
        """Record a client request or response from an event log line that starts with the request text."""
        if line.kind == "call":
            self._requests += 1
            self._open[line.who, line.text.strip()] = self._requests
            content = {"text": f"{line.who}: {line.text}"[:TEXT_MAX], "outcome": None}
            self._recorder.add("client", self._requests, content)
            return
        for (who, text), number in self._open.items():
            if who == line.who and line.text.startswith(text):
                outcome = line.text[len(text) :].lstrip(" :")[:OUTCOME_MAX]
                failed = "no answer: " if line.kind == "fail" else ""
                self._recorder.add("client", number, {"outcome": failed + outcome or "done"})
                del self._open[who, text]
                return

    def _stopped(self, raft: Raft) -> None:
        log, durable = raft.log, raft.durable
        self._recorder.stopped(
            raft.id,
            log.slice(log.first_index, log.stored_index),
            log.base_index,
            term=durable.term,
            vote=durable.voted_for,
            durable=[durable.term, durable.voted_for],
            stored=log.stored_index,
        )

    # ---- Observer

    def traced(self, member: SimMember, event: trace.Event) -> None:
        self._inner.traced(member, event)
        raft = self._running.get(member.name)
        if raft is None:
            return
        self._now = member.world.now
        if isinstance(event, trace.MessageReceived):
            self._received(event.message)
            return
        if not isinstance(event, trace.MessageQueued):
            self._recorder.trace(event)
        self._recorder.poll(raft)

    def started(self, member: SimMember) -> None:
        self._inner.started(member)
        if member.runtime is None or member.transport is None:
            return
        self._now = member.world.now
        raft = self._running[member.name] = member.runtime.raft
        self._recorder.started(raft, data={}, slow_disk=0)
        promised = member.transport.on_sent

        def on_sent(messages: Iterable[Message]) -> None:
            if promised is not None:
                promised(messages)
            self._now = member.world.now
            for message in messages:
                self._left(message)

        member.transport.on_sent = on_sent
        member.network.observe_links(self._link_changed)

    def stepped(self, member: SimMember) -> None:
        self._inner.stepped(member)
        if member.name in self._running:
            self._now = member.world.now
            self._recorder.poll(self._running[member.name])

    def watch(self, member: SimMember, machine: Machine) -> Machine:
        return self._inner.watch(member, machine)

    def reading(self, member: SimMember, max_staleness: float = 0.0) -> Callable[[], None]:
        return self._inner.reading(member, max_staleness)

    def applied_commands(self) -> Iterable[tuple[Command, Any]]:
        return self._inner.applied_commands()

    # ---- The network

    def _left(self, message: Message) -> None:
        self._recorder.sent(message, self._now)
        waiting = self._sent.setdefault((message.sender, message.to), deque())
        waiting.append((message, self._recorder.events[-1]))
        if len(waiting) > _UNMATCHED_MAX:
            self._lose(waiting.popleft()[1])

    def _received(self, message: Message) -> None:
        waiting = self._sent.get((message.sender, message.to), deque())
        for place, (sent, event) in enumerate(waiting):
            if sent == message:
                event[5] = round(self._now, _DIGITS)
                del waiting[place]
                return

    def _lose(self, event: Event) -> None:
        """Mark a message as lost. The page shows the message in flight for one millisecond."""
        event[5] = round(event[0] + 0.002, _DIGITS)
        self._lost.append([round(event[0] + 0.001, _DIGITS), "lost", event[2], "it did not arrive"])

    def _link_changed(self, source: str, target: str, state: str) -> None:
        """Record a change to one direction of a link. The recording keeps one state for both directions."""
        if not (source[1:].isdecimal() and target[1:].isdecimal()):
            return  # a link to the clients
        one, other = sorted((int(source[1:]), int(target[1:])))
        self._recorder.add("link", one, other, state)

    # ---- The run

    def run(self, digest: str, first: float = 0.0, until: float = math.inf) -> Run:
        """Return what was recorded from `first` to `until` seconds: at most the last `EVENTS_MAX` events."""
        until = min(until, round(self._now, _DIGITS))
        for waiting in self._sent.values():
            for _, event in waiting:
                self._lose(event)
        self._sent.clear()
        events = self._recorder.events
        if self._stops[0] == self._now:  # the simulation has finished and is stopping all processes
            last = self._stops[1]
            events = events[:last] + [event for event in events[last:] if event[1] == "broken"]
        events = sorted([*events, *self._lost], key=_time)
        events = events[: bisect_right(events, until, key=_time)]
        left_out = max(bisect_left(events, first, key=_time), len(events) - EVENTS_MAX)
        parameters = self._plan.parameters
        return {
            "format": FORMAT,
            "oarlock": __version__,
            "source": "simulator",
            "title": f"Simulation {self._plan.seed}",
            "seed": self._plan.seed,
            "until": round(until, 3),
            "digest": digest,
            "settings": {
                "election_timeout": parameters.election_timeout,
                "heartbeat_interval": parameters.heartbeat_interval,
                "without": [],
            },
            "commands": [],
            "events": without_first(events, left_out),
        }


def without_first(events: list[Event], cut: int) -> list[Event]:
    """Truncate a recording: replace its first `cut` events with a summary of the state after them."""
    if cut <= 0:
        return events
    state = State()
    for event in events[:cut]:
        state.take(event)
    time = state.time
    before: list[Event] = [
        [time, "story", 0, f"The first {cut:,} events of this run, up to {time:.3f} s, are omitted.", ""]
    ]
    for member, fields in state.members.items():
        before.append([time, "member", member, fields])
        log = state.logs.get(member, {})
        before.append([time, "log", member, min(log, default=fields["base"] + 1), list(log.values())])
    if state.cluster is not None:
        before.append([time, "cluster", state.cluster])
    before += [[time, "link", *link, condition] for link, condition in state.links.items()]
    return before + events[cut:]


def _time(event: Event) -> float:
    time: float = event[0]
    return time


def command_text(data: bytes) -> str:
    """Format a command from a simulated member's log for display."""
    data = data[TAG_BYTES:]
    try:
        return _request_text(decode(data))[:TEXT_MAX]
    except KvError:  # a command of another state machine
        return " ".join(word.decode() for word in re.findall(rb"[ -~]{2,}", data))[:TEXT_MAX]


def _request_text(request: Any) -> str:
    match request:
        case Put():
            return f"{_word(request.key)}={_word(request.value)}"
        case rpc_pb2.DeleteRangeRequest():
            return f"delete {_word(request.key)}"
        case Transaction():
            puts = [each for each in request.success if isinstance(each, Put)]
            return f"if: {', '.join(map(_request_text, puts))}" if puts else "transaction"
        case _:
            return type(request).__name__.removesuffix("Request")


def _word(data: bytes) -> str:
    return data.decode("utf-8", "replace")
