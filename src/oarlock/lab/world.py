"""The environment that the lab's members share: virtual time, randomness, and global observers.

All randomness derives from a seed, so the same seed and commands give the same run. Times are whole
milliseconds.
"""

import heapq
from collections.abc import Callable
from hashlib import blake2b
from typing import Any

from oarlock.lab import story
from oarlock.lab.recorder import Recorder, entry_text
from oarlock.lab.run import EVENTS_MAX
from oarlock.lab.safety import SafetyChecker
from oarlock.raft import trace
from oarlock.raft.quorum import agreed
from oarlock.raft.raft import Raft
from oarlock.raft.types import NOBODY, Entry, Index, NodeId, Term

EXPLAIN_AFTER = 0.5
"""Seconds after which the lab explains why an entry is still uncommitted."""
SETTINGS: dict[str, Any] = {"election_timeout": 1.0, "heartbeat_interval": 0.2, "log_entries_kept": 100}
"""Default settings of the Raft cores. Options of the `cluster` command can override them."""


class World:
    """The virtual time, randomness and observers that all members of the lab's cluster share.

    Args:
        seed: determines all randomness, such as delays and election timeouts.
        text: returns a readable form of a command in the log.

    Attributes:
        cores: the cores of the running members.
        on_story: called synchronously whenever a trace event is recorded as a ``story`` event. The arguments
            are the index of the ``story`` event, the trace event and the Raft core.
    """

    def __init__(self, seed: int, text: Callable[[bytes], str]) -> None:
        self.now = 0.0
        self.seed = seed
        self.settings = dict(SETTINGS)
        self.cores: dict[NodeId, Raft] = {}
        self.recorder = Recorder(lambda: self.now, text)
        self.safety = SafetyChecker(lambda: self.cores, self.broken)
        self.on_story: Callable[[int, trace.Event, Raft], None] | None = None
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._serial = 0
        self._explained: dict[tuple[Term, Index], None] = {}

    # ---- Time and randomness

    def run(self, until: float, events_max: int | None = None) -> bool:
        """Advance virtual time to `until`. Return False if the run reaches its limit of events first."""
        while self._heap and self._heap[0][0] <= until:
            if len(self.recorder.events) >= (events_max or EVENTS_MAX):
                return False
            self.now, _, action = heapq.heappop(self._heap)
            action()
        self.now = until
        return True

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        self._serial += 1
        heapq.heappush(self._heap, (round(self.now + seconds, 3), self._serial, action))

    def random(self, occasion: bytes) -> float:
        """Return a pseudorandom number in [0, 1) that depends only on the seed and `occasion`."""
        digest = blake2b(b"%d %b" % (self.seed, occasion), digest_size=6).digest()
        return int.from_bytes(digest) / (1 << 48)

    # ---- Observers

    @property
    def leader(self) -> NodeId:
        """The leader of the latest term, or `NOBODY`."""
        leaders = [(raft.term, node_id) for node_id, raft in self.cores.items() if raft.leading is not None]
        return max(leaders)[1] if leaders else NOBODY

    def traced(self, event: trace.Event) -> None:
        """Pass a core's trace event to the observers."""
        position, raft = len(self.recorder.events), self.cores.get(event.node)
        self.recorder.trace(event)
        if raft is not None:
            if sentence := story.of_replication(event, raft):
                self.narrate(event.node, *sentence)
            if self.on_story is not None and len(self.recorder.events) > position:
                self.on_story(position, event, raft)
        self.safety.take(event)
        if isinstance(event, trace.EntriesAppended):
            self.after(EXPLAIN_AFTER, lambda: self._explain(event.node, event.last, event.term))

    def _explain(self, leader: NodeId, index: Index, term: Term) -> None:
        """Explain why an entry is still uncommitted `EXPLAIN_AFTER` seconds after the leader appended it."""
        raft = self.cores.get(leader)
        if raft is not None and raft.leading and raft.term == term and raft.commit_index < index:
            self.narrate(leader, *story.not_committed(raft, index))

    def counted(self, raft: Raft) -> None:
        """Explain why an entry from an earlier term is uncommitted, although a majority has stored it."""
        matches = {peer: progress.match_index for peer, progress in raft.progress.items()}
        index = agreed(raft.configuration, matches | {raft.id: raft.log.stored_index}, 0)
        if index > raft.commit_index and (raft.term, index) not in self._explained:
            self._explained[raft.term, index] = None
            self.narrate(raft.id, *story.not_committed(raft, index))

    def applied(self, member: NodeId, entry: Entry) -> None:
        """Pass an entry that a member applies to the safety checker."""
        self.safety.applied(member, entry, lambda entry: entry_text(entry, self.recorder.text))

    def broken(self, violated: str, text: str) -> None:
        self.recorder.add("broken", violated, text)

    def narrate(self, member: NodeId, text: str, section: str = "") -> None:
        self.recorder.add("story", member, text, section)
