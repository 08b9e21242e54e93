"""The event log of a simulation: one line per event, byte-identical whenever the simulation is replayed.

A line has the time in seconds, the member or client, the kind of event (see `LEGEND`), and the details::

       1.204512 n2   role     leader of term 3: elected

`EventLog` keeps all lines or only the tail, and computes a digest for comparing runs. Verbose kinds of
events, such as individual messages, are logged only on request. Verbose lines are excluded from the digest,
so a verbose replay has the same digest as the original run.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

LEGEND: dict[str, str] = {
    "plan": "the plan derived from the seed",
    "phase": "the run's phases: safety (with faults), liveness (healed), verdict, accident",
    "start": "a process starts or restarts",
    "ready": "a member has recovered its stored data and participates",
    "stop": "a process ends: it was killed, lost power, or exited",
    "fault": "a fault begins or ends",
    "admin": "an operator's request to a member, and its outcome",
    "disk": "data was lost or corrupted on a disk",
    "role": "a member's role, term or leader changed; n0 means no known leader",
    "vote": "a vote was granted or refused",
    "append": "entries were appended to a log",
    "truncate": "entries that conflict with the leader's were dropped from a log",
    "commit": "a member learned that entries are committed",
    "apply": "a member's state machine has applied entries",
    "config": "a configuration took effect, or was committed",
    "snap": "a snapshot was written, fetched or installed",
    "send": "a message leaves a member",
    "recv": "a message reaches a member",
    "drop": "a message is lost",
    "call": "a client sends a request",
    "reply": "a client received a response",
    "fail": "a client's request failed, and its outcome may be unknown",
    "check": "a violation that a checker found",
}
"""The meaning of each kind of line in the event log. Kinds in `CHATTY` are left out by default."""

CHATTY = frozenset({"send", "recv", "drop", "append", "commit", "apply"})

NOBODY = "-"
"""The text that replaces the member's name in lines about the whole simulation."""
_KEPT = 2_000


class EventLog:
    """Collects the lines that describe the events of one simulation.

    Args:
        keep_all: keep all lines instead of only the last ones.
        chatty: also collect the verbose kinds in `CHATTY`, such as individual messages. Verbose logging slows
            the simulation.
        sink: called with every line as soon as it is added.

    Attributes:
        hidden: the simulation's temporary directory, which is stripped from every line because it differs
            between runs.
    """

    def __init__(
        self, *, keep_all: bool = False, chatty: bool = False, sink: Callable[[str], None] | None = None
    ) -> None:
        self.chatty = chatty
        self.count = 0
        """Number of lines so far, excluding verbose ones."""
        self.hidden = ""
        self._lines: deque[str] = deque(maxlen=None if keep_all else _KEPT)
        self._digest = hashlib.blake2b(digest_size=16)
        self._sink = sink

    def add(self, time: float, who: str, kind: str, text: str) -> None:
        if self.hidden and self.hidden in text:
            text = text.replace(self.hidden, "")
        line = f"{time:12.6f} {who:<4} {kind:<8} {text}"
        if not line.isprintable():
            line = "".join(each if each.isprintable() else _escaped(each) for each in line)
        if kind not in CHATTY:
            self.count += 1
            self._digest.update(line.encode("utf-8", "backslashreplace"))
            self._digest.update(b"\n")
        self._lines.append(line)
        if self._sink is not None:
            self._sink(line)

    @property
    def digest(self) -> str:
        """Digest of all non-verbose lines so far."""
        return self._digest.hexdigest()

    def lines(self) -> Iterator[str]:
        """Return the lines that were kept."""
        return iter(self._lines)


class EventLine(NamedTuple):
    """A line of a simulation's event log, split into its fields."""

    time: float
    who: str
    kind: str
    text: str

    @classmethod
    def parse(cls, line: str) -> EventLine:
        """Parse a line that `EventLog.add` made."""
        time, who, kind, *text = line.split(maxsplit=3)
        return cls(float(time), who, kind, text[0] if text else "")

    def concerns(self, names: Iterable[str]) -> bool:
        """Whether the line is about the whole run, or mentions one of the given members or clients."""
        if self.who == NOBODY and self.kind != "fault":
            return True
        words = self.text.split()
        return any(name == self.who or name in words for name in names)


def legend() -> Iterator[str]:
    """Explain the kinds of lines."""
    for kind, meaning in LEGEND.items():
        yield f"{kind:<8} {meaning}{' (with --chatty)' if kind in CHATTY else ''}"


def _escaped(character: str) -> str:
    return character.encode("unicode_escape", "backslashreplace").decode()
