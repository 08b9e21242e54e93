"""Simulates clients that use a `StateMachine` through client sessions, and checks their responses.

Each client has several commands in flight in one session. A client retries each command at other members
until it gets a response, and sometimes sends it to two members concurrently. Clients let some sessions
expire, and close others.

The state machine is `Vault`. `Vault` has registers, a list of notes, and accounts with money. After the run,
the workload checks that

- the registers' history is linearizable (`oarlock.linearizability` checks this);
- an appended note is in the list exactly once after a success, never after a definite failure, and at most
  once after an unknown outcome;
- the list contains only notes that clients have sent;
- if one append completed before another started, the notes are in that order in the list;
- money is neither created nor lost;
- a command always has the same result, even if several members answer it;
- all members have equal states and sessions at the end of the run.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from oarlock.errors import CommandFailed, UsageError
from oarlock.linearizability import REGISTER
from oarlock.machine import Machine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import run_query
from oarlock.runtime.runtime import Runtime
from oarlock.sim.checks.history import (
    Call,
    HistoryVerdict,
    LoggedOperation,
    Recorder,
    find_reversed,
    judge_history,
)
from oarlock.sim.checks.machines import unequal
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.client_session import ClientSession, ConflictingResults
from oarlock.sim.workloads.vault import ACCOUNTS, TOTAL, Vault
from oarlock.sim.workloads.workload import Client, MemberResponse, RequestFailed, failed, padded_close, read

_LANES = 3
"""Maximum number of commands in flight per client."""
_IDLE_SHARE = 0.01
"""Probability that a client deliberately lets its session expire before it sends a command."""
_CLOSE = 0.01
_TIMEOUTS = (0.5, 2.0, 60.0)
_TIMEOUT_FACTOR = 3


class Query(msgspec.Struct, frozen=True):
    """A simulated client's request for a linearizable read."""

    name: str
    arguments: tuple[Any, ...] = ()


class CommandError(msgspec.Struct, frozen=True):
    """The response to a command that was executed and raised an exception."""

    text: str


class SessionsWorkload:
    """Simulates clients that use a `StateMachine` through sessions, and checks their responses.

    Implements `oarlock.sim.workloads.workload.Workload`.
    """

    def __init__(self) -> None:
        self._number = 0
        self._problem: str | None = None

    def make_machine(self, directory: Path) -> Machine:
        return MachineAdapter(Vault())

    filler = staticmethod(padded_close)

    # ---- Server side

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        if isinstance(request, Query):
            query = getattr(Vault, request.name)
            read(member, runtime, lambda: run_query(vault_of(member), query, request.arguments, {}), answer)
        else:
            runtime.propose(request.data, lambda result, error: answer(_answer(result, error)), request=True)

    # ---- Client side

    async def client(self, client: Client) -> None:
        while not client.stopping:
            session = ClientSession(client, client.random.choice(_TIMEOUTS))
            if await session.open():
                client.log("call", f"session {session.id}, for {session.timeout} s")
                await asyncio.gather(*(self._send_requests(client, session, lane) for lane in range(_LANES)))
                client.log("reply", f"session {session.id}: {session.ended or 'abandoned'}")

    async def _send_requests(self, client: Client, session: ClientSession, lane: int) -> None:
        """Send requests sequentially until the session ends."""
        while not (client.stopping or session.ended):
            await client.think()
            dice = client.random.random()
            if dice < _IDLE_SHARE:
                await asyncio.sleep(min(session.timeout, 3.0) * 1.2)
                await session.keep_alive()
            elif dice < _IDLE_SHARE + _CLOSE and not lane:
                await session.close()
            elif dice < 0.3:
                await self._query(client, f"{client.number}/{lane}", "read", self._register(client))
            elif dice < 0.35:
                await self._query(client, f"{client.number}/{lane}", "balances", None)
            else:
                await self._command(client, session, f"{client.number}/{lane}")

    def _register(self, client: Client) -> str:
        return f"r{client.random.randrange(client.parameters.keys)}"

    def _draw(self, client: Client) -> tuple[Callable[..., Any], str | None, tuple[Any, ...]]:
        """Generate a random command, and return it with the register that it accesses and its arguments."""
        rng = client.random
        kind = rng.randrange(4)
        self._number += 1
        if kind == 0:
            source, target = rng.sample(ACCOUNTS, 2)
            return Vault.transfer, None, (source, target, rng.randint(1, 60))
        if kind == 1:
            return Vault.note, None, (self._number,)
        register = self._register(client)
        if kind == 2:
            return Vault.write, register, (register, self._number)
        old = client.seen.get(register) if rng.random() < 0.8 else None
        return Vault.cas, register, (register, old, self._number)

    async def _command(self, client: Client, session: ClientSession, name: str) -> None:
        command, register, arguments = self._draw(client)
        label, own = command.__name__, arguments if register is None else arguments[1:]
        text = f"{label}({', '.join(map(repr, arguments))})"
        with client.calling(text, label, own, key=register, lane=name) as call:
            timeout = _TIMEOUT_FACTOR * client.parameters.request_timeout
            try:
                result = await session.submit(command, arguments, timeout)
            except ConflictingResults as error:
                self._wrong(f"exactly once: {text} was answered twice, with {error}")
                raise RequestFailed(str(error), unknown=True) from None
            client.returned(call, result, f"{text}: {result!r}")
            if register is not None and (label == "write" or result is True):
                client.seen[register] = arguments[-1]

    async def _query(
        self, client: Client, name: str, query: str, register: str | None, target: str | None = None
    ) -> bool:
        """Send a query, and return whether it got a response."""
        text = f"{query} {register or ''}".strip()
        with client.calling(text, query, (), key=register, lane=name, reads=True) as call:
            arguments = () if register is None else (register,)
            result = await client.ask(Query(query, arguments), target=target)
            client.returned(call, result, f"{text}: {result!r}")
            if register is not None:
                client.seen[register] = result
            elif sum(result.values()) != TOTAL or min(result.values()) < 0:
                self._wrong(f"the accounts hold {result} instead of {TOTAL} in all")
        return call.returned is not None

    async def final(self, client: Client) -> None:
        lane = str(client.number)
        for member in client.cluster.participants():
            reads = [("read", f"r{number}") for number in range(client.parameters.keys)]
            for query, register in [*reads, ("balances", None)]:
                ask = partial(self._query, client, lane, query, register, member.name)
                await client.insist(member, ask)

    def _wrong(self, problem: str) -> None:
        if self._problem is None:
            self._problem = problem

    # ---- Verdict

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        problem = self._problem or self._judge_notes(recorder, cluster) or unequal(cluster.running())
        if problem is not None:
            return HistoryVerdict(problem)
        return judge_history([call for call in recorder.calls if call.key is not None], REGISTER)

    def _judge_notes(self, recorder: Recorder, cluster: Cluster) -> str | None:
        members = [member for member in cluster.running() if member.machine is not None]
        if not members:
            return None
        latest = max(members, key=lambda member: member.machine.applied_index if member.machine else 0)
        calls = [call for call in recorder.calls if call.name == "note"]
        return judge_notes(calls, vault_of(latest).contents.notes)


def judge_notes(calls: list[Call], notes: list[int]) -> str | None:
    """Describe how the final list of appended values contradicts the clients' calls, or return None."""
    places: dict[int, int] = {}
    for place, number in enumerate(notes, 1):
        if number in places:
            return f"exactly once: note {number} appears twice, as number {places[number]} and {place}"
        places[number] = place
    for call in calls:
        (number,) = call.arguments
        place = places.pop(number, 0)
        if call.returned is not None and call.result != place:
            if not place:
                return f"an acknowledged write is lost: note {number} was answered with {call.result}"
            return f"note {number} appears as number {place}, but was answered with {call.result!r}"
        if call.failed and place:
            return f"note {number} appears, although its command had certainly failed"
    if places:
        return f"notes that no client made: {list(places)[:10]}"
    placed = [
        LoggedOperation(call.called, call.returned, call.result, True, f"{call.arguments[0]}")
        for call in calls
        if call.returned is not None
    ]
    if (found := find_reversed(placed)) is None:
        return None
    later, earlier = found
    return (
        f"note {later.what} is number {later.index}, before number {earlier.index}, which had been answered "
        "when it was requested"
    )


def vault_of(member: SimMember) -> Vault:
    """Return the state of a running member."""
    watched: Any = member.machine
    vault: Vault = watched.machine.machine
    return vault


def _answer(result: Any, error: BaseException | None) -> MemberResponse:
    if isinstance(error, CommandFailed | UsageError):
        return MemberResponse(CommandError(str(error)))
    return MemberResponse(result) if error is None else failed(error)
