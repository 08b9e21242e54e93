"""A run: everything that happened to a cluster, as a list of events.

The lab's engine and the simulator produce runs, and the lab's page shows them. A run is JSON::

    {"format": 1, "oarlock": "0.2.0", "source": "lab", "seed": 7, "until": 20.0, "digest": "…",
     "settings": {"election_timeout": 1.0, "heartbeat_interval": 0.2, "without": []},
     "commands": [[0, "cluster 5"], [2.31, "crash 1"]],
     "events": […]}

`commands` lists the injected faults and client requests, with their times (see `oarlock.lab.commands`).
`until` is the end of the run. `digest` is a hash of the events: the same seed and commands always give the
same digest. If the run stopped early, `ended` says why. `code`, if present, links events to the source of the
core (see `oarlock.lab.code`).

Every event is a list that begins with the event's time, in seconds, and its type. Events are in chronological
order.

``[time, "send", message, from, to, arrival, type, fields]``
    A message is sent. `message` is its number, from 1. `arrival` is the time when it arrives, unless a `lost`
    event follows. `type` and `fields` describe the content, as `oarlock.lab.recorder.message_fields` returns
    it.
``[time, "lost", message, reason]``
    A message does not arrive: the link is cut, a command dropped it, or its receiver is stopped.
``[time, "member", member, fields]``
    The state of a member changed. `fields` has only the fields that changed. The first event of each member
    has all of the following fields:

    ============  ==========================================================================================
    role          ``follower``, ``pre-candidate``, ``candidate``, ``leader`` or ``stopped``. For a stopped
                  member, the other fields and the log describe the contents of its disk.
    term, vote    The current term, and the candidate that the member voted for in that term (0: none).
    durable       ``[term, vote]``, as stored on disk.
    leader        The leader, as far as the member knows (0: none).
    commit        The commit index.
    applied       The applied index.
    stored        The last log index that is on disk.
    base          The log starts after this index; earlier entries have been compacted.
    due           The time at which the election timer expires (null: no timer, as on a leader or learner).
    votes         The responses that a candidate has received: ``[[member, granted], …]``.
    peers         On a leader, each follower's progress: ``[[member, match, next, state], …]``, where
                  `state` is ``probe``, ``replicate`` or ``snapshot``.
    voters        The voters in the member's current configuration.
    outgoing      During joint consensus, the voters of the old configuration; otherwise empty.
    learners      The members that receive the log but do not vote.
    transfer      The target of a leadership transfer in progress (0: none).
    snapshot      The last index that the newest snapshot covers (0: no snapshot).
    data          The contents of the state machine: ``{"x": "1"}``.
    slow_disk     Seconds per disk write if the disk was slowed down; otherwise 0.
    ============  ==========================================================================================
``[time, "log", member, index, entries]``
    The member's log from `index` on is replaced by `entries` (possibly empty): ``[[term, kind, text], …]``.
    `kind` is ``command`` ("x=1"), ``noop`` or ``configuration`` ("voters 1 2 3, learners 4").
``[time, "cluster", fields]``
    A configuration is committed: the first member knows that it is. `fields` has its ``voters``, ``outgoing``
    and ``learners``. The configuration in a `member` event can be older, or not yet committed.
``[time, "link", member, member, state]``
    The link between two members is ``cut``, ``slow`` or ``fine``. All begin as ``fine``.
``[time, "client", request, fields]``
    A client sends a request, or the request completes. `request` is its number, from 1. When it is sent,
    `fields` has the ``text`` ("put x 1"), the ``member`` that gets it (0: there is no leader), and null as
    the ``outcome``. On completion, `fields` has only the ``outcome``: "done", "x is 1", "refused: …"
    (definitely not applied) or "unknown: …". Recordings of simulations omit ``member``.
``[time, "story", member, text, section]``
    `text` explains what happened and why. `section` is the relevant section of Ongaro's dissertation, or "".
    `member` is 0 if the text concerns the whole cluster or a command that had no effect.
``[time, "broken", property, text]``
    A property of Raft is violated. Violations occur only with a disabled Raft rule, or in a recording of a
    failed simulation.

Programs that read runs must ignore unknown types, fields and keys, because more may be added to format 1.
"""

from typing import Any

FORMAT = 1
EVENTS_MAX = 200_000
"""Maximum number of events that the page can show."""

Event = list[Any]
Run = dict[str, Any]


class State:
    """The state of a simulated cluster at one point in time, computed from the preceding events.

    The JavaScript code of the lab's page computes the same state.
    """

    def __init__(self) -> None:
        self.time = 0.0
        self.members: dict[int, dict[str, Any]] = {}
        """The fields of each member."""
        self.logs: dict[int, dict[int, list[Any]]] = {}
        """Each member's entries, by index."""
        self.cluster: dict[str, list[int]] | None = None
        """The latest committed configuration."""
        self.links: dict[tuple[int, int], str] = {}
        """The links that are cut or slow, keyed by their two member IDs in ascending order."""
        self.requests: dict[int, dict[str, Any]] = {}
        self._sent: dict[int, Event] = {}

    @property
    def in_flight(self) -> dict[int, Event]:
        """The `send` events of the messages that have not arrived."""
        self._sent = {number: event for number, event in self._sent.items() if event[5] > self.time}
        return self._sent

    def take(self, event: Event) -> None:
        """Apply one event."""
        self.time = event[0]
        match event[1:]:
            case "send", number, *_:
                self._sent[number] = event
            case "lost", number, _:
                self._sent.pop(number, None)
            case "member", member, fields:
                self.members.setdefault(member, {}).update(fields)
                if "base" in fields:
                    self._keep(member, fields["base"] + 1, None)
            case "log", member, index, entries:
                self._keep(member, 0, index)
                self.logs[member].update(enumerate(entries, index))
            case "cluster", fields:
                self.cluster = fields
            case "link", one, other, state:
                self.links.pop((one, other), None)
                if state != "fine":
                    self.links[one, other] = state
            case "client", request, fields:
                self.requests.setdefault(request, {}).update(fields)
            case _:
                pass

    def _keep(self, member: int, first: int, end: int | None) -> None:
        log = self.logs.get(member, {})
        self.logs[member] = {i: entry for i, entry in log.items() if first <= i and (end is None or i < end)}


def state_at(run: Run, time: float) -> State:
    """Return the state after everything that happened up to `time`."""
    state = State()
    for event in run["events"]:
        if event[0] > time:
            break
        state.take(event)
    state.time = time
    return state
