"""`StatementsWorkload`: clients that pay and read, with and without sessions and locks."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any

from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.values.calls import encode_call
from oarlock.sim.checks.history import HistoryVerdict, LoggedOperation, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.workloads.client_session import ClientSession, Submit
from oarlock.sim.workloads.statements.audit import (
    problem_of_answers,
    problem_of_ledger,
    problem_of_log,
    problem_of_order,
)
from oarlock.sim.workloads.statements.ledgers import Ledger
from oarlock.sim.workloads.statements.members import READ, UPGRADE, Builds, LedgerMembers
from oarlock.sim.workloads.workload import Client, RequestFailed

_SESSION_SECONDS = (30.0, 0.25)
"""For even and odd clients. The short sessions can expire while their command runs."""
_LOCK, _LOCK_SECONDS = "ledger", 0.5
_FINAL_PAYMENTS = 3


class StatementsWorkload(LedgerMembers):
    """Implements `oarlock.sim.workloads.workload.Workload`."""

    def __init__(self, *, builds: Builds | None = None, begins_old: bool | None = None) -> None:
        super().__init__(builds=builds, begins_old=begins_old)
        self._numbers = count(1)
        self._grants: list[LoggedOperation] = []

    async def client(self, client: Client) -> None:
        self.deployer.begin(client.cluster)
        session = None
        while not client.stopping:
            await client.think()
            choice = client.random.random()
            if choice < 0.25:
                await self._read(client)
            elif choice < 0.5:
                await self._pay(client)
            elif choice < 0.6:
                await self._pay_with_lock(client)
            elif client.number == 0 and self._begins_old and not self.logs_statements:
                await _attempt(client, UPGRADE)
            elif session is None or session.ended or not session.id:
                session = ClientSession(client, _SESSION_SECONDS[client.number % 2])
                await session.open()
            else:
                await self._pay(client, session)

    async def _read(self, client: Client, target: str | None = None) -> bool:
        with client.calling("latest()", "latest()", (), reads=True) as call:
            receipt = await client.ask(READ, target=target)
            client.returned(call, receipt, f"latest(): {receipt}")
        return call.returned is not None

    async def _pay(self, client: Client, session: ClientSession | None = None) -> bool:
        method = Ledger.pay_plainly if self._begins_old and not self.logs_statements else Ledger.pay
        arguments = (next(self._numbers),)
        text = f"{method.__name__}({arguments[0]})"
        with client.calling(text, text, arguments) as call:
            if session is None:
                answer = await client.ask(Submit(encode_call(method, arguments, {})))
            else:
                answer = await session.submit(method, arguments, 2 * client.parameters.request_timeout)
            client.returned(call, answer, f"{text}: {answer}")
        return call.returned is not None

    async def _pay_with_lock(self, client: Client) -> None:
        owner, called = f"owner {next(self._numbers)}", client.now

        async def send(method: Callable[..., Any], *arguments: Any) -> Any:
            data = encode_call(method, (_LOCK, owner, *arguments), {}, prefix=LOCKS)
            return await _attempt(client, Submit(data))

        if token := await send(LockTable.acquire, _LOCK_SECONDS, False, 1):
            self._grants.append(LoggedOperation(called, client.now, token, True, f"the lock of {owner}"))
            self.statement_counts["locks"] += 1
            await asyncio.gather(self._pay(client), send(LockTable.renew, _LOCK_SECONDS))
            await send(LockTable.release)

    async def final(self, client: Client) -> None:
        while not self.deployer.is_done:
            await client.think()
            # Without a build, only a read tells a restarted member that it has caught up.
            await self._read(client, client.random.choice([*client.cluster.members]))
        while not self.logs_statements:
            await _attempt(client, UPGRADE)
            await client.think()
        for _ in range(_FINAL_PAYMENTS):
            while not await self._pay(client):
                await client.think()
        for member in client.cluster.participants():
            await client.insist(member, partial(self._read, client, member.name))

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        self.count_entries(cluster)
        processes = [self.process_on(each.name) for each in cluster.participants()]
        rows = max(processes, key=lambda each: each.applied_index).rows()
        return HistoryVerdict(
            problem_of_ledger(rows)
            or problem_of_log(rows, (each.data for each, _ in cluster.observer.applied_commands()))
            or problem_of_answers(rows, recorder.calls)
            or problem_of_order(self._grants)
            or self.reported_difference(cluster)
        )


async def _attempt(client: Client, request: Any) -> Any:
    """Return the answer to a request, or None if it fails."""
    with suppress(RequestFailed):
        return await client.ask(request)
    return None
