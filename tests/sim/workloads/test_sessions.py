"""The sessions workload: what its verdict notices, and the rules that its clients follow."""

from typing import Any

import pytest

from oarlock.errors import (
    Busy,
    CommandFailed,
    OutcomeUnknown,
    RequestTimeout,
    SessionExpired,
    Stopped,
    UsageError,
)
from oarlock.sim.checks.history import Call, HistoryVerdict, Recorder
from oarlock.sim.plan import Fault, Parameters, Plan
from oarlock.sim.workloads.client_session import ClientSession, ConflictingResults, Submit
from oarlock.sim.workloads.sessions import CommandError, SessionsWorkload, _answer, judge_notes
from oarlock.sim.workloads.vault import ACCOUNTS, TOTAL, Overdrawn, Vault
from oarlock.sim.workloads.workload import RequestFailed, failed
from tests.sim.workloads.passed_run import PassedRun

PLAN = Plan(
    seed=3,
    parameters=Parameters(
        workload="sessions",
        clients=3,
        keys=2,
        think_seconds=0.01,
        request_timeout=0.5,
        safety_seconds=2.0,
        election_timeout=0.15,
        heartbeat_interval=0.03,
    ),
    faults=(Fault(0.7, "partition", ("n1",), 0.4), Fault(1.5, "kill", ("n2", "n3"), 0.1)),
)


def note(number: int, called: float, result: int | None = None, *, failed: bool = False) -> Call:
    """Return the call of a note; with a result, it was answered a second later."""
    returned = None if result is None else called + 1.0
    return Call("c1", None, "note", (number,), called, returned, result, failed)


@pytest.mark.parametrize(
    ("calls", "notes", "says"),
    [
        ([note(1, 0.0, 1), note(2, 5.0, 2)], [1, 2], None),
        ([note(1, 0.0, 2), note(2, 0.5, 1)], [2, 1], None),
        ([note(1, 0.0), note(2, 5.0, 1)], [2], None),
        ([note(1, 0.0), note(2, 5.0, 1)], [2, 1], None),
        ([note(1, 0.0, failed=True)], [], None),
        ([note(1, 0.0, 1)], [1, 1], "exactly once: note 1 appears twice"),
        ([note(1, 0.0)], [1, 1], "exactly once: note 1 appears twice"),
        ([note(1, 0.0, 1)], [], "an acknowledged write is lost: note 1"),
        ([note(1, 0.0, 2), note(2, 0.0)], [1, 2], "note 1 appears as number 1, but was answered with 2"),
        ([note(1, 0.0, failed=True)], [1], "note 1 appears, although its command had certainly failed"),
        ([], [7], "notes that no client made: [7]"),
        ([note(1, 0.0, 2), note(2, 5.0, 1)], [2, 1], "note 2 is number 1, before number 2"),
        (
            [note(1, 0.0, 3), note(2, 0.1, 1), note(3, 5.0, 2)],
            [2, 3, 1],
            "note 3 is number 2, before number 3",
        ),
    ],
)
def test_lost_repeated_and_misplaced_notes_are_found(
    calls: list[Call], notes: list[int], says: str | None
) -> None:
    problem = judge_notes(calls, notes)
    if says is None:
        assert problem is None
    else:
        assert problem is not None
        assert problem.startswith(says)


@pytest.fixture(scope="module")
def run() -> PassedRun:
    return PassedRun(PLAN)


@pytest.mark.slow
def test_clients_use_all_commands_and_queries(run: PassedRun) -> None:
    assert {call.name for call in run.calls if call.returned is not None} == {
        *("transfer", "note", "write", "cas", "read", "balances")
    }
    assert any(call.result is True for call in run.calls if call.name == "cas")
    assert any(isinstance(call.result, CommandError) for call in run.calls if call.name == "transfer")


@pytest.mark.slow
def test_a_client_has_several_requests_in_flight(run: PassedRun) -> None:
    assert {call.client.split(".")[0] for call in run.calls} >= {"c0/0", "c0/1", "c0/2", "c1/0"}


@pytest.mark.slow
def test_a_stale_register_is_noticed(run: PassedRun) -> None:
    assert run.judge() == HistoryVerdict()
    reads = [call for call in run.calls if call.name == "read" and call.returned is not None and call.result]
    call = reads[-1]
    call.result, right = None, call.result
    judgement = run.judge()
    call.result = right
    assert judgement.problem is not None
    assert judgement.problem.startswith("linearizability: violation")


@pytest.mark.slow
def test_a_contradiction_during_the_run_becomes_the_verdict(run: PassedRun) -> None:
    workload = SessionsWorkload()
    workload._wrong("the accounts hold nothing")
    workload._wrong("something later")
    judgement = workload.judge(run.simulation.recorder, run.simulation.cluster)
    assert judgement.problem == "the accounts hold nothing"


def test_the_vault_creates_no_money() -> None:
    vault = Vault()
    assert vault.transfer("a", "b", 60) == 40
    with pytest.raises(Overdrawn):
        vault.transfer("a", "b", 60)
    assert vault.contents.balances["b"] == 160
    assert sum(vault.balances().values()) == TOTAL
    assert sorted(vault.balances()) == list(ACCOUNTS)


def test_the_vaults_registers_compare_and_swap() -> None:
    vault = Vault()
    assert vault.cas("r", 1, 2) is False
    assert vault.cas("r", None, 2) is True
    vault.write("r", 3)
    assert vault.cas("r", 2, 4) is False
    assert vault.read("r") == 3
    copy = Vault()
    copy.restore(vault.snapshot())
    assert copy.read("r") == 3


@pytest.mark.parametrize(
    ("error", "unknown"),
    [
        (OutcomeUnknown("a snapshot took its place"), True),
        (RequestTimeout(1.0, True), True),
        (RequestTimeout(1.0, False), False),
        (Stopped(outcome_unknown=True), True),
        (Stopped(), False),
        (Busy("later"), False),
        (SessionExpired("gone"), False),
        (RuntimeError("who knows"), True),
    ],
)
def test_an_error_says_whether_the_outcome_is_unknown(error: Exception, unknown: bool) -> None:
    answer = failed(error)
    assert answer.unknown is unknown
    assert answer.kind == type(error).__name__


def test_a_command_that_raised_is_an_answer() -> None:
    assert _answer(None, CommandFailed("Overdrawn: a has 1")).result == CommandError("Overdrawn: a has 1")
    assert _answer(None, UsageError("does not fit")).error == ""
    assert _answer(5, None).result == 5
    assert _answer(None, SessionExpired("gone")).kind == "SessionExpired"


class Chance:
    """Makes the decisions that the test specifies."""

    def __init__(self, twice: bool) -> None:
        self._twice = twice

    def random(self) -> float:
        return 0.0 if self._twice else 1.0

    def sample(self, names: list[str], count: int) -> list[str]:
        return names[:count]


class Asked:
    """A client that gets the answers that the test specifies, one per attempt."""

    def __init__(self, *answers: Any, twice: bool = False) -> None:
        self.answers = list(answers)
        self.requests: list[Submit] = []
        self.now = 0.0
        self.cluster = self
        self.members = {"n1": None, "n2": None}
        self.random = Chance(twice)

    async def ask(self, request: Submit, *, target: str | None = None) -> Any:
        self.requests.append(request)
        self.now += 1.0
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer


async def submitted(
    *answers: Any, twice: bool = False, patience: float = 10.0
) -> tuple[Any, Asked, ClientSession]:
    """Submit a command; returns the result or the error, the members asked, and the session."""
    asked: Any = Asked(7, *answers, twice=twice)
    session = ClientSession(asked, 1.0)
    assert await session.open()
    try:
        result: Any = await session.submit(Vault.note, (1,), patience)
    except (RequestFailed, ConflictingResults) as error:
        result = error
    assert session.id == 7
    return result, asked, session


UNKNOWN = RequestFailed("no answer", unknown=True)
NOT_DONE = RequestFailed("refused", unknown=False)
EXPIRED = RequestFailed("gone", unknown=False, kind="SessionExpired")


async def test_a_command_is_sent_again_as_the_same_command() -> None:
    result, asked, _ = await submitted(UNKNOWN, NOT_DONE, 5)
    assert result == 5
    opened, *sent = asked.requests
    assert len(sent) == 3
    assert len({request.data for request in sent}) == 1
    assert opened != sent[0]


@pytest.mark.parametrize(
    ("answers", "unknown"),
    [([EXPIRED], False), ([NOT_DONE, EXPIRED], False), ([UNKNOWN, EXPIRED], True)],
)
async def test_after_expiry_only_an_earlier_attempt_can_have_been_executed(
    answers: list[Exception], unknown: bool
) -> None:
    result, _, session = await submitted(*answers)
    assert isinstance(result, RequestFailed)
    assert result.unknown is unknown
    assert session.ended


async def test_a_client_finally_gives_a_command_up() -> None:
    result, asked, session = await submitted(*[UNKNOWN, *[NOT_DONE] * 20], patience=5.0)
    assert isinstance(result, RequestFailed)
    assert result.unknown
    assert len(asked.requests) == 6
    assert not session.ended


@pytest.mark.parametrize(
    ("answers", "expected"),
    [((5, 5), 5), ((5, UNKNOWN), 5), ((EXPIRED, 5), 5), ((NOT_DONE, UNKNOWN, 6, 6), 6)],
)
async def test_a_command_may_be_sent_to_two_members_at_once(answers: tuple[Any, ...], expected: int) -> None:
    result, _, _ = await submitted(*answers, twice=True)
    assert result == expected


async def test_two_different_results_are_a_contradiction() -> None:
    result, _, _ = await submitted(5, 6, twice=True)
    assert isinstance(result, ConflictingResults)
    assert "5 at n1 and 6 at n2" in str(result)


async def test_the_outcome_is_unknown_if_only_one_of_two_members_reports_expiry() -> None:
    result, _, session = await submitted(UNKNOWN, EXPIRED, twice=True)
    assert isinstance(result, RequestFailed)
    assert result.unknown
    assert session.ended


def test_a_client_continues_under_another_name_after_an_unknown_outcome() -> None:
    recorder = Recorder()
    names: list[str] = []
    for outcome in ("returned", "failed", "unknown", "returned"):
        call = recorder.call("1/2", "k", "get", (), 0.0)
        names.append(call.client)
        if outcome == "returned":
            recorder.returned(call, 1, 1.0)
        else:
            recorder.failed("1/2", call, unknown=outcome == "unknown")
    assert names == ["c1/2", "c1/2", "c1/2", "c1/2.1"]
    assert [call.failed for call in recorder.calls] == [False, True, False, False]
    assert recorder.call(1, None, "get", (), 0.0).client == "c1"
