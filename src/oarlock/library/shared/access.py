"""`SharedAccess`: lets a `Replica` use a member that runs in a process of its own.

Each worker runs its commands in a client session. So if the member's process dies, the worker can send the
commands again to the next process, and none is executed twice.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import msgspec

from oarlock.errors import OutcomeUnknown, RequestTimeout, SessionExpired, Stopped, UsageError
from oarlock.library.access import CLOSED, NOT_STARTED, Access, ClusterView, QueryCall
from oarlock.library.assembly import Assembly
from oarlock.library.changes import StateChange
from oarlock.library.session import Session
from oarlock.library.shared import type_reference
from oarlock.library.shared.link import Link
from oarlock.library.shared.messages import (
    ChangeMembership,
    Hello,
    NextChange,
    Query,
    Start,
    StatusUpdate,
    Submit,
    TransferLeadership,
    Upgrade,
    WaitForLeader,
    WriteSnapshot,
    decode_change,
)
from oarlock.library.shared.methods import Methods
from oarlock.library.shared.state_guard import hide_state
from oarlock.library.shared.type_reference import Program, TypeReference
from oarlock.library.source_code import code_of, source_files
from oarlock.machine import MachineAdapter, Refused, encode_open, encode_query
from oarlock.raft import Configuration, NodeId
from oarlock.raft.types import Change
from oarlock.runtime import Status
from oarlock.runtime.status import ended

_SESSION_SECONDS = 60.0
"""How long the cluster remembers a worker that has ended or cannot reach it."""
_CHANGE_SECONDS = 60.0
"""How long the member waits for a change of the state before the worker has to ask again."""
_SILENCE_SECONDS = 5.0
"""How old the status may be. If the member's process dies, another one usually takes over sooner."""
_PAUSE_SECONDS = 0.05
"""Pause before a command that was refused is sent again."""
_inherited: list[Link] = []
"""Links of a parent process. They are kept, because deleting their connections could disturb the parent."""


class SharedAccess(Access):
    """The member that several processes of this machine share. Each of them connects with its first call.

    Args:
        machine: The state machine, in its initial state. The state changes only in the member's process.

    Raises:
        UsageError: There is no data directory, or the member's process could not build the state machine.
    """

    def __init__(self, machine: MachineAdapter, assembly: Assembly) -> None:
        if assembly.data_dir is None:
            raise UsageError("a shared Replica needs a data_dir, in which the processes find its member")
        self._directory = assembly.data_dir
        self._timeout = assembly.limits.request_timeout
        greeting = Hello.of(TypeReference.of(machine.machine), assembly, code_of(source_files(machine)))
        self._start = Start(os.fsencode(self._directory), greeting, Program.current())
        self._machine = machine.machine
        self.commands = machine.commands
        self._methods = Methods(machine.machine)
        self._link: Link | None = None
        self._closed = False
        machine.guard()
        hide_state(machine.machine)

    async def start(self) -> None:
        """Wait until the member has started. In its own process, which imports the program, do nothing."""
        if type_reference.in_member:
            return
        link = self._here()
        try:
            await link.connected()
        except BaseException:
            if link.news is None:  # or else it would try to start the member for ever
                self._link = None
                await link.close()
            raise

    def refuse(self) -> None:
        if (link := self._own_link()) is not None and not self._closed and not link.loop.is_closed():
            link.own_loop.check()
        self._closed = True

    async def close(self) -> None:
        """End the connection. The member shuts down when no process uses it."""
        if (link := self._own_link()) is not None and link.own_loop.is_here:
            if link.session is not None:
                await link.session.leave()
            await link.close()

    @property
    def failed(self) -> asyncio.Future[BaseException]:
        """A future that is never done, because a member that has failed is started again."""
        return asyncio.get_running_loop().create_future()

    @property
    def removed(self) -> asyncio.Future[str]:
        if type_reference.in_member:
            return asyncio.get_running_loop().create_future()
        link = self._here()
        if link.removed.cancelled():  # a time limit for waiting does that; the next news sets its result
            link.removed = link.loop.create_future()
        return link.removed

    def check(self) -> None:
        self._here()

    def _own_link(self) -> Link | None:
        """Return the link of this process, or None if it has not connected yet."""
        return None if self._link is None or self._link.process != os.getpid() else self._link

    def _here(self) -> Link:
        """Return the link of this process and event loop, which is created with the first call."""
        if self._closed:
            raise Stopped(CLOSED)
        if type_reference.in_member:
            raise UsageError(
                "this program uses its shared Replica while it is imported, but the member imports the "
                "program before it starts: move such calls into functions, or below `if __name__ == "
                '"__main__":`'
            )
        link = self._own_link()
        if link is None or link.loop.is_closed():
            if self._link is not None and link is None:
                _inherited.append(self._link)
            former = None if link is None else link.session or link.former_session
            link = self._link = Link(self._directory, self._start, former)
        link.own_loop.check()
        return link

    # ---- Requests

    async def submit(self, command: bytes, timeout: float) -> Any:
        link = self._here()
        deadline = link.loop.time() + timeout
        while True:
            session = await self._session(link, timeout, deadline)
            try:
                return await session._run(command, timeout, deadline)
            except Refused:  # perhaps because this process gets many large results at the same time
                if link.loop.time() + _PAUSE_SECONDS >= deadline:
                    raise
                await asyncio.sleep(_PAUSE_SECONDS)
            except SessionExpired as error:
                if error.outcome_unknown:
                    raise OutcomeUnknown(f"the answer is lost, and {error}") from None
                if link.session is session:  # it expired while it was not used
                    link.session = None

    async def _session(self, link: Link, timeout: float, deadline: float) -> Session[Any]:
        """Return the session of this process, and open it if necessary."""
        try:
            async with asyncio.timeout_at(deadline), link.opening_session:
                while link.session is None:
                    with suppress(OutcomeUnknown):  # a session that was opened in vain expires
                        former, link.former_session = link.former_session, None
                        if former is None:
                            id_ = await self.send(encode_open(round(_SESSION_SECONDS * 1000)), timeout)
                        link.session = Session(
                            self._machine,
                            self.send,
                            former.id if former else id_,
                            former.next_serial if former else 1,
                            timeout=_SESSION_SECONDS,
                            patience=self._timeout,
                            alive={},
                        )
                return link.session
        except (RequestTimeout, TimeoutError):
            why = "there is no leader" if link.news else "the member's process has not started yet"
            raise RequestTimeout(timeout, False, why) from None

    async def send(self, command: bytes, timeout: float) -> Any:
        result = await self._here().ask(partial(Submit, command), timeout)
        return self._methods.decode_result(command, result)

    async def query(self, question: QueryCall, timeout: float, max_staleness: float) -> Any:
        machine, prefix = question.machine, question.prefix
        call = encode_query(machine, question.method, question.args, question.kwargs, prefix=prefix)
        result = await self._here().ask(partial(Query, call, max_staleness), timeout, repeat=True)
        return self._methods.decode_result(call, result)

    def peek(self, question: QueryCall, timeout: float) -> NoReturn:
        name = question.method.__qualname__
        raise UsageError(
            f"peek({name}) reads the state in this process, but a shared Replica has it in another one: use "
            f"await replica.stale(seconds).query({name}), which rarely has to ask the leader"
        )

    def applied_index(self) -> int:
        return self._known(self._here()).status.applied_index

    async def next_change(self, after: int) -> StateChange:
        link = self._here()
        asking = link.changes.get(after)
        if asking is None:
            for index in [index for index, each in link.changes.items() if each.done()]:
                del link.changes[index]  # nobody has fetched it
            link.changes[after] = asking = link.loop.create_task(self._ask_for_change(link, after))
            asking.add_done_callback(lambda done: done.cancelled() or done.exception())  # perhaps unwanted
        try:
            return await asyncio.shield(asking)
        finally:
            if asking.done():
                link.changes.pop(after, None)

    async def _ask_for_change(self, link: Link, after: int) -> StateChange:
        """Wait for a change. This continues if the caller gives up, so that it can fetch the change later."""
        while True:
            with suppress(RequestTimeout):
                if change := await link.ask(partial(NextChange, after), _CHANGE_SECONDS, repeat=True):
                    return decode_change(change)

    async def wait_for_leader(self, timeout: float) -> None:
        await self._here().ask(WaitForLeader, timeout, repeat=True)

    async def configuration(self) -> Configuration:
        link = self._here()
        await link.connected(self._timeout)
        return self._known(link).view.configuration

    async def change_membership(self, change: Change, timeout: float) -> None:
        await self._here().ask(partial(ChangeMembership, change), timeout)

    async def transfer_leadership(self, target: NodeId, timeout: float) -> NodeId:
        leader = await self._here().ask(partial(TransferLeadership, target), timeout)
        return int.from_bytes(leader, "big")

    async def upgrade(self, timeout: float) -> int:
        return int.from_bytes(await self._here().ask(Upgrade, timeout, repeat=True))

    async def snapshot(self, backup: Path | None, timeout: float) -> int:
        request = partial(WriteSnapshot, os.fsencode(backup or ""))
        return int.from_bytes(await self._here().ask(request, timeout, repeat=True))

    # ---- State

    def view(self) -> ClusterView | None:
        link = self._own_link()
        if link is None or link.news is None:
            return None
        view = link.news.view
        return msgspec.structs.replace(view, leads=False, leader=None) if self._closed else view

    def status(self, timeout: float) -> Status:
        """Return the status that the member has reported last, usually at most a second ago."""
        link = self._own_link()
        status = self._known(link).status
        if self._closed:
            return ended(status, "it was closed")
        if link is not None and link.loop.time() - link.heard_at > _SILENCE_SECONDS:
            return ended(status, "its process does not answer")
        return status

    def running(self) -> NoReturn:
        raise UsageError(
            "a shared Replica cannot do this, because its member runs in another process: use a Replica "
            "without shared=True, in a process of its own"
        )

    def _known(self, link: Link | None) -> StatusUpdate:
        if link is None or link.news is None:
            raise Stopped(NOT_STARTED)
        return link.news
