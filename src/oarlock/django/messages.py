"""What the processes of a worker send to each other. Each request gets one reply."""

from multiprocessing.connection import Connection

import msgspec

from oarlock.django.records import Record


class Run(msgspec.Struct, tag=True):
    """Asks for an attempt at a task."""

    record: Record


class Finished(msgspec.Struct, tag=True):
    """The task has returned or raised, or the signal was sent."""

    record: Record


class Unknown(msgspec.Struct, tag=True):
    """This version of the project cannot make the call. Nothing has run."""

    reason: str


class TimedOut(msgspec.Struct, tag=True):
    """The runner was killed at the time limit."""

    reason: str

    def error(self) -> Exception:
        return TimeoutError(self.reason)


class Crashed(msgspec.Struct, tag=True):
    """The runner has ended without a reply."""

    reason: str

    def error(self) -> Exception:
        return ChildProcessError(self.reason)


class Announce(msgspec.Struct, tag=True):
    """Asks for the signal `task_finished`, after the job has ended."""

    record: Record
    ending: TimedOut | Crashed | None = None
    """What has become of the task's runner, if it is gone."""


class Exit(msgspec.Struct, tag=True):
    """Asks a runner to end. This is the only request without a reply."""


Message = Run | Announce | Finished | Unknown | TimedOut | Crashed | Exit
CLOSED = (EOFError, OSError)
"""What `send` and `receive` raise if the other process has ended."""


def send(connection: Connection, message: Message) -> None:
    connection.send_bytes(msgspec.msgpack.encode(message))


def receive(connection: Connection) -> Message:
    message: Message = _decode(connection.recv_bytes())
    return message


_decode = msgspec.msgpack.Decoder(Message).decode
