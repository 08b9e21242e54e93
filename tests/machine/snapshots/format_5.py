"""The classes and the commands behind the stored snapshots of format 5.

`python -m tests.machine.snapshots.format_5` writes the files again. Do that only while no release has this
format. From then on, they stand for users' data and never change.
"""

import enum
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec

from oarlock.batteries import Dict
from oarlock.library.named.client.values import Values
from oarlock.library.named.state.structures import Structures
from oarlock.machine import Command, StateMachine, command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import BEGIN_EPOCH, LOCKS, encode_enable
from oarlock.machine.built_in.sessions import encode_open
from oarlock.machine.values.calls import encode_call

JOURNAL, NAMED = (Path(__file__).parents[1] / f"format-5{each}.snapshot" for each in ("", "-named"))
SESSION = 1003


class Kind(enum.Enum):
    CALL = 1
    VISIT = 2


@dataclass
class Event:
    when: datetime
    kind: Kind = Kind.CALL


@dataclass
class Meeting(Event):
    """Is stored with a tag."""

    room: str = ""


class Journal(StateMachine):
    events: list[Event]
    latest: Event | None = None

    def __init__(self) -> None:
        self.events, self.recent = [], Dict[str, Event]()

    @command
    def add(self, event: Event) -> int:
        self.latest = event
        self.events.append(event)
        self.recent.set("first", Event(event.when), 60.0)
        return len(self.events)


EVENT = Meeting(datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Oslo"), fold=1), Kind.VISIT, "oak")
ADD = encode_call(Journal.add, (EVENT,), {}, session=SESSION, serial=1, lowest=1)


def call(name: str, *arguments: object) -> bytes:
    return msgspec.msgpack.encode((name, arguments))


def write(path: Path, machine: StateMachine, *calls: bytes) -> None:
    adapter = MachineAdapter(machine)
    entries = (encode_enable(3), call(BEGIN_EPOCH, 7, 6, 1000), *calls)
    commands = [Command(index, 1, data, True, 1000) for index, data in enumerate(entries, 1)]
    results = adapter.apply(commands, len(commands))
    assert not [each for each in results if isinstance(each, Exception)], results
    with closing(adapter.capture()) as capture:
        path.write_bytes(b"".join(capture.chunks()))


def main() -> None:
    write(
        JOURNAL, Journal(), encode_open(600_000), ADD, call(f"{LOCKS}acquire", "door", "ann", 600.0, False, 1)
    )
    event, number = Values(Event).encode(EVENT, ""), Values(int).encode(5, "")
    write(
        NAMED,
        Structures(),
        call("dict_update", "events", {"a": event, "number": number, "opaque": b"\xc1"}),
        call("dict_set", "events", "b", event, 60.0),
        call("counter_add", "hits", "ann", 2),
        call("set_add", "seen", "ånn"),
        call("budget", "seen", "set", 300),
        *[call("queue_put", "jobs", event)] * 3,
        *[call("queue_get", "jobs", 600.0)] * 2,
        call("queue_bury", "jobs", 1001),
    )


if __name__ == "__main__":
    main()
