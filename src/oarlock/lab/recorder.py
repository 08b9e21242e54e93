"""Records the activity of Raft cores as a list of events (see `oarlock.lab.run`).

Both the lab's engine and the simulator use the recorder. The code that drives a Raft core passes
`Recorder.trace` to `Raft`. The driver also calls `started` when the core starts, `poll` after each step,
`sent` for each message, and `stopped` at the end. `add` records any other event. The recorder never modifies
a core.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from oarlock.lab import story
from oarlock.lab.run import Event
from oarlock.raft import trace
from oarlock.raft.membership import decode_configuration
from oarlock.raft.messages import AppendEntries, InstallSnapshot, Message, Propose
from oarlock.raft.raft import Raft
from oarlock.raft.roles import Role
from oarlock.raft.types import Configuration, Entry, EntryKind, Index, NodeId


def decoded(command: bytes) -> str:
    return command.decode("utf-8", "replace")


class Recorder:
    """Collects the events of a run as they happen: messages, and changes of the members and their logs.

    Args:
        clock: returns the time since the run began, in seconds.
        text: returns a readable form of a command in the log.
        digits: the number of decimal places in the events' times.
    """

    def __init__(
        self, clock: Callable[[], float], text: Callable[[bytes], str] = decoded, digits: int = 3
    ) -> None:
        self.events: list[Event] = []
        self.text = text
        self._clock = clock
        self._digits = digits
        self._members: dict[NodeId, dict[str, Any]] = {}
        self._log_changed: dict[NodeId, Index] = {}
        self._messages = 0
        self._configured: Index = 0
        """The index of the latest configuration that any member has known to be committed."""

    def add(self, kind: str, *fields: object) -> None:
        self.events.append([round(self._clock(), self._digits), kind, *fields])

    def trace(self, event: trace.Event) -> None:
        """Record a core's trace event."""
        match event:
            case trace.EntriesAppended():
                self._log_changes(event.node, event.first)
            case trace.LogTruncated():
                self._log_changes(event.node, event.index)
            case trace.SnapshotInstalled():
                self._log_changes(event.node, event.index + 1)
            case _:
                pass
        if told := story.of(event):
            self.add("story", event.node, *told)

    def _log_changes(self, member: NodeId, index: Index) -> None:
        self._log_changed[member] = min(index, self._log_changed.get(member, index))

    def poll(self, raft: Raft, **more: object) -> None:
        """Record changes in a running member's state. `more` adds fields from outside the Raft core."""
        self._member(raft.id, {**fields(raft), **more})
        index, configuration = raft.configurations.at(raft.commit_index)
        if self._configured < index <= raft.commit_index:
            self._configured = index
            self.add("cluster", _configuration_fields(configuration))
        changed = self._log_changed.pop(raft.id, None)
        if changed is not None:
            first = max(changed, raft.log.first_index)
            self._log(raft.id, first, raft.log.slice(first, raft.log.last_index))

    def started(self, raft: Raft, **more: object) -> None:
        """Record the full state of a member that has just started."""
        self._log_changes(raft.id, raft.log.first_index)
        self.poll(raft, **more)

    def stopped(self, member: NodeId, entries: Sequence[Entry], base: Index, **more: object) -> None:
        """Record that a member has stopped, and the contents of its disk."""
        nothing: dict[str, Any] = {"leader": 0, "due": None, "votes": [], "peers": [], "transfer": 0}
        self._member(member, {"role": "stopped", "base": base, **nothing, **more})
        self._log_changed.pop(member, None)
        self._log(member, base + 1, entries)

    def _member(self, member: NodeId, now: dict[str, Any]) -> None:
        before = self._members.setdefault(member, {})
        different = {name: value for name, value in now.items() if before.get(name, before) != value}
        if different:
            before.update(different)
            self.add("member", member, different)

    def _log(self, member: NodeId, index: Index, entries: Sequence[Entry]) -> None:
        self.add("log", member, index, [self._entry(entry) for entry in entries])

    def _entry(self, entry: Entry) -> list[Any]:
        return [entry.term, entry.kind.name.lower(), entry_text(entry, self.text)]

    # ---- Messages

    def sent(self, message: Message, arrival: float) -> int:
        """Record a sent message, and return its number."""
        return self.sent_as(
            type(message).__name__,
            message.sender,
            message.to,
            arrival,
            message_fields(message, self.text),
        )

    def sent_as(self, kind: str, sender: NodeId, to: NodeId, arrival: float, content: dict[str, Any]) -> int:
        """Record a data transfer, such as a snapshot download, that the lab displays as a message."""
        self._messages += 1
        self.add("send", self._messages, sender, to, round(arrival, self._digits), kind, content)
        return self._messages


def fields(raft: Raft) -> dict[str, Any]:
    """Return a core's state as the fields of a `member` event."""
    due = raft.deadline if raft.role is not Role.LEADER and raft.may_stand() else math.inf
    newest = raft.snapshots.newest
    return {
        "role": raft.role.value,
        "term": raft.term,
        "vote": raft.voted_for,
        "durable": [raft.durable.term, raft.durable.voted_for],
        "leader": raft.leader_id,
        "commit": raft.commit_index,
        "applied": raft.applied_index,
        "stored": raft.log.stored_index,
        "base": raft.log.base_index,
        "due": None if due == math.inf else round(due, 3),
        "votes": [[voter, granted] for voter, granted in sorted(raft.votes.items())],
        "peers": [
            [peer, progress.match_index, progress.next_index, progress.state.value]
            for peer, progress in raft.progress.items()
        ],
        **_configuration_fields(raft.configuration),
        "transfer": raft.transferring,
        "snapshot": 0 if newest is None else newest.snapshot.index,
    }


def _configuration_fields(configuration: Configuration) -> dict[str, list[NodeId]]:
    return {
        "voters": [*configuration.voters],
        "outgoing": [*configuration.outgoing],
        "learners": [*configuration.learners],
    }


def message_fields(message: Message, text: Callable[[bytes], str] = decoded) -> dict[str, Any]:
    """Return a message's fields by name, with entries as ``[index, term, text]``."""
    match message:
        case AppendEntries():
            return {
                "term": message.term,
                "previous": [message.previous_index, message.previous_term],
                "entries": [[entry.index, entry.term, entry_text(entry, text)] for entry in message.entries],
                "commit": message.commit_index,
                "round": message.round,
            }
        case InstallSnapshot():
            last = [message.snapshot.index, message.snapshot.term]
            return {"term": message.term, "snapshot": last, "round": message.round}
        case Propose():
            return {"term": message.term, "commands": [text(command) for command in message.commands]}
        case _:
            content: dict[str, Any] = msgspec.to_builtins(msgspec.structs.asdict(message))
            return {
                name: value for name, value in content.items() if name not in ("sender", "to", "unwatched")
            }


def entry_text(entry: Entry, text: Callable[[bytes], str] = decoded) -> str:
    """Format a log entry for display."""
    if entry.kind is EntryKind.COMMAND:
        return text(entry.data)
    if entry.kind is EntryKind.CONFIGURATION:
        return configuration_text(decode_configuration(entry.data))
    return "no-op"


def configuration_text(configuration: Configuration) -> str:
    """Format a configuration for display: "voters 1 2 3, learners 4"."""
    parts = (
        ("voters", configuration.voters),
        ("outgoing", configuration.outgoing),
        ("learners", configuration.learners),
    )
    return ", ".join(f"{label} {' '.join(map(str, ids))}" for label, ids in parts if ids)
