"""Members refuse a command that has left their states without a majority, and in doubt refuse none."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest

import oarlock
from oarlock.library.consistency import replica_check
from oarlock.library.consistency.blame import Blame
from oarlock.library.consistency.checksum_messages import ResultChecksums
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.snapshots.state_sums import SumKey
from oarlock.machine.values.calls import encode_call
from oarlock.monitoring.metrics import member_metrics
from oarlock.raft import NodeId
from oarlock.server.processes import HOST, PortReservation
from tests.polling import until, until_started


class Tickets(oarlock.StateMachine, caches=["host"]):
    """Depends on its host in a way that no search of the code finds."""

    codes: list[str]

    def __init__(self, host: str) -> None:
        self.codes, self.host = [], host

    @oarlock.command
    def buy(self) -> str:
        self.codes.append(self.host)
        return self.host

    @oarlock.command(unsafe_skip_determinism_check=True)
    def reserve(self) -> None:
        self.codes.append(self.host)

    @oarlock.command
    def give_away(self) -> None:
        self.codes.append(self.host)

    @oarlock.command
    def where(self) -> str:
        return self.host

    @oarlock.command
    def count(self) -> int:
        return len(self.codes)


def refused_after(history: str, hosts: str = "ab") -> list[str]:
    """Run commands on some members, and return which ones the first refuses.

    "=" and "!" are comparisons that find equal and different states, and "?" is a verdict. A peer stops at
    "-", and connects at "+". The peers' results of a command in parentheses never arrive.
    """
    own, *others = (MachineAdapter(Tickets(each)) for each in hosts)
    blame = Blame(own)
    for step in history.split():
        index = own.applied_index
        if step == "=":
            blame.note_equal_states(index)
        elif step == "!":
            blame.note_different_states(index)
        elif step == "?":
            blame.refuse_cause([SumKey("", "codes")])
        elif step in "+-":
            blame.note_connection(NodeId(0), step == "+")
        else:
            index += 1
            call = encode_call(getattr(Tickets, step.strip("()")), (), {})
            for each in (own, *others):
                each.apply([Command(index, 1, call)], index)
            sent = [ResultChecksums(index, each.fingerprints.between(index, index)) for each in others]
            if step[0] != "(":
                blame.note_results({NodeId(number): [each] for number, each in enumerate(sent)})
    blame.refuse_cause([SumKey("", "codes")])
    return list(own.commands.refused)


@pytest.mark.parametrize(
    ("history", "refused"),
    [
        ("count buy where !", ["buy"]),
        ("where = where buy !", ["buy"]),
        ("buy ! = buy !", ["buy"]),
        ("reserve ! = buy !", ["buy"]),
        ("give_away !", []),
        ("give_away ! where !", []),
        ("where = where give_away !", []),
        ("reserve where !", []),
        ("give_away where !", []),
        ("where buy !", ["buy"]),
    ],
)
def test_only_a_command_whose_results_show_the_cause_is_blamed(history: str, refused: list[str]) -> None:
    assert refused_after(history) == refused


@pytest.mark.parametrize(
    ("history", "hosts", "refused"),
    [
        ("+ buy !", "ab", ["buy"]),
        ("count = - + buy !", "abc", []),
        ("count = - = + buy !", "abc", []),
        ("count = - + = buy !", "ab", ["buy"]),
        ("(give_away) buy !", "abc", []),
        ("(count) count = buy !", "ab", ["buy"]),
        ("buy ! ? -", "ab", ["buy"]),
        ("buy ! ? - + buy !", "ab", []),
        ("buy ! ? - + buy !", "abb", []),
        ("buy ! ? - + buy !", "abc", ["buy"]),
    ],
)
def test_no_command_is_blamed_for_what_a_restart_with_other_code_explains(history, hosts, refused) -> None:
    assert refused_after(history, hosts) == refused


@pytest.mark.slow
async def test_new_calls_are_refused_before_they_are_logged_but_a_retry_gets_its_result(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for name in ("INTERVAL", "STATE_INTERVAL", "_STATE_SHARE"):
        monkeypatch.setattr(replica_check, name, 0.05)
    with closing(PortReservation()) as ports:
        peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        async with AsyncExitStack() as stack:
            replicas = [
                oarlock.Replica(Tickets(name), name=name, data_dir=None, initial_cluster=peers)
                for name in peers
            ]
            await asyncio.gather(*map(stack.enter_async_context, replicas))
            await until_started(replicas)
            session = await replicas[0].session()
            assert await session.submit(Tickets.buy) == "a"
            await until(lambda: caplog.text.count("the command buy is refused") == 3)
            for caller in (*replicas, await replicas[1].session()):
                with pytest.raises(oarlock.UsageError, match="unsafe_skip_determinism_check=True"):
                    await caller.submit(Tickets.buy)
            retry = replicas[0].resume_session(session.id, 1)
            assert await retry.submit(Tickets.buy) == "a"
            assert [await each.submit(Tickets.count) for each in replicas] == [1, 1, 1]
            await until(lambda: all(each.health() for each in replicas))
            status = replicas[0].status()
            gauges = {each.name: each.samples[0].value for each in member_metrics(status) if each.samples}
            assert gauges["oarlock_replicas_differ"] == 1
            assert gauges["oarlock_difference_index"] == status.difference.index


class Bank(oarlock.StateMachine, caches=["fee"]):
    """Its fee stands for anything that a deployment can change unnoticed, such as a library's version."""

    balance: int = 0

    def __init__(self, fee: int) -> None:
        self.fee = fee

    @oarlock.command
    def deposit(self) -> int:
        self.balance += 100 - self.fee
        return self.balance


@pytest.mark.slow
async def test_no_member_refuses_a_correct_command_after_an_unnoticed_deployment(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    for name in ("INTERVAL", "STATE_INTERVAL", "_STATE_SHARE"):
        monkeypatch.setattr(replica_check, name, 0.05)
    verdicts: Counter[tuple[int, str]] = Counter()

    def count_calls_of(name: str) -> None:
        method = getattr(Blame, name)

        def counted(blame: Blame, *arguments: object) -> None:
            method(blame, *arguments)
            verdicts[id(blame), name] += 1

        monkeypatch.setattr(Blame, name, counted)

    async def until_both_have(name: str) -> None:
        verdicts.clear()
        await until(lambda: sum(count > 1 for key, count in verdicts.items() if key[1] == name) == 2)

    count_calls_of("note_equal_states")
    count_calls_of("refuse_cause")
    with closing(PortReservation()) as ports:
        peers = {name: f"http://{HOST}:{ports.take()}" for name in "ab"}
        async with AsyncExitStack() as of_a, AsyncExitStack() as of_b:

            async def deploy(name: str, stack: AsyncExitStack, fee: int) -> oarlock.Replica[Bank]:
                await stack.aclose()
                replica = oarlock.Replica(
                    Bank(fee), name=name, data_dir=tmp_path / name, initial_cluster=peers
                )
                return await stack.enter_async_context(replica)

            a, b = await asyncio.gather(deploy("a", of_a, 0), deploy("b", of_b, 0))
            await until_started([a, b])
            await a.submit(Bank.deposit)
            await until_both_have("note_equal_states")
            a = await deploy("a", of_a, 1)
            await until_both_have("note_equal_states")
            await a.submit(Bank.deposit)
            await until_both_have("refuse_cause")
            b = await deploy("b", of_b, 1)
            await until_started([a, b])
            for each in (a, b, a, b):
                await each.submit(Bank.deposit)
                await until_both_have("refuse_cause")
