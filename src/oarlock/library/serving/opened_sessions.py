"""`OpenedSessions`: tells which of the sessions that a member's remote clients have opened are still open."""

import asyncio
from dataclasses import dataclass

import msgspec

from oarlock.library.serving.frontend import Frontend
from oarlock.machine.built_in.sessions import CLOSE
from oarlock.machine.values.calls import Call


@dataclass
class _Session:
    timeout: float
    used_at: float


class OpenedSessions:
    """Asks the state. A member that stands by has no current one, and goes by the calls that it forwards."""

    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend
        self._clock = asyncio.get_running_loop().time
        self._sessions: dict[int, _Session] = {}

    def add(self, id_: int, opening: Call) -> None:
        if self._frontend.reads.router is not None:  # Only a member with a build forwards calls.
            self._sessions[id_] = _Session(msgspec.msgpack.decode(opening.arguments[0]) / 1000, self._clock())

    def note(self, call: Call) -> None:
        """Take account of a command, which may renew or close its session."""
        if call.name == CLOSE:
            self._sessions.pop(call.session, None)
        elif (session := self._sessions.get(call.session)) is not None:
            session.used_at = self._clock()

    def is_open(self, id_: int) -> bool:
        if (router := self._frontend.reads.router) is None or router.is_local:
            return self._frontend.machine.has_session(id_)
        session = self._sessions.get(id_)
        return session is not None and self._clock() < session.used_at + session.timeout

    def prune(self) -> None:
        self._sessions = {id_: each for id_, each in self._sessions.items() if self.is_open(id_)}
