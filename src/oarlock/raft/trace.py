"""Trace events: everything that the core reports about itself, with one type for each kind of event.

`Raft` passes each event to its callback `trace`, in order. Logs, metrics, checks and diagrams are made from
these events.
"""

import msgspec

from oarlock.raft.messages import Message
from oarlock.raft.reasons import Reason
from oarlock.raft.types import Configuration, Index, NodeId, Term


class Event(msgspec.Struct, frozen=True, tag=True):
    """Base class of trace events. Each event describes something that happened on the member `node`."""

    node: NodeId


class RoleChanged(Event, frozen=True, tag=True):
    """The member's role, term or leader has changed."""

    role: str
    term: Term
    leader_id: NodeId
    reason: str
    """For display only. Code branches on `cause`."""
    cause: Reason | None = None
    """The machine-readable reason, or None if the driver supplied its own text."""


class VoteCast(Event, frozen=True, tag=True):
    """The member granted or rejected a vote, or a pre-vote."""

    term: Term
    candidate: NodeId
    granted: bool
    pre: bool
    reason: str
    cause: Reason | None = None
    """Why the vote was rejected, or None if it was granted."""


class EntriesAppended(Event, frozen=True, tag=True):
    """The member appended entries to its log."""

    first: Index
    last: Index
    term: Term


class LogTruncated(Event, frozen=True, tag=True):
    """The member removed the entries from `index` on, because they conflict with the leader's."""

    index: Index


class Committed(Event, frozen=True, tag=True):
    """The member knows that everything up to `index` is committed."""

    index: Index


class Stored(Event, frozen=True, tag=True):
    """The disk write for Ready `number` has completed, so the log is durable up to `index`."""

    number: int
    index: Index


class ConfigurationChanged(Event, frozen=True, tag=True):
    """The member has switched to the configuration in the log entry `index`."""

    index: Index
    configuration: Configuration


class SnapshotTaken(Event, frozen=True, tag=True):
    """The member wrote a snapshot of its own state, which covers the log up to `index`."""

    index: Index
    size: int


class SnapshotInstalled(Event, frozen=True, tag=True):
    """A snapshot replaced the member's log and state."""

    index: Index
    term: Term


class TransferBegan(Event, frozen=True, tag=True):
    """The leader started a leadership transfer to `target`."""

    target: NodeId


class TransferGivenUp(Event, frozen=True, tag=True):
    """The leader aborted the transfer to `target`, and remains leader."""

    target: NodeId
    reason: str
    cause: Reason | None = None


class ReadConfirmed(Event, frozen=True, tag=True):
    """The leader has confirmed read number `context`. The read may be served once `index` is applied."""

    context: int
    index: Index


class MessageReceived(Event, frozen=True, tag=True):
    """The member received a message."""

    message: Message


class MessageQueued(Event, frozen=True, tag=True):
    """The member queued a message, which waits for a disk write if `after_stored` is true."""

    message: Message
    after_stored: bool
