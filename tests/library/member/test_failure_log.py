"""A command is not undone, so an exception that looks like a bug is logged, and a refusal is not."""

import asyncio
import logging
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from packaging.version import Version

import oarlock
from oarlock.batteries import Dict
from oarlock.library.member import failure_log
from tests.library import test_replica
from tests.polling import PATIENCE

_skip_disk_syncs, port = test_replica._skip_disk_syncs, test_replica.port


def refuse(why: str) -> None:
    raise ValueError(why)


class Bank(oarlock.StateMachine):
    """Its commands fail in all kinds of ways. It has no snapshots, so a restart replays them."""

    def __init__(self) -> None:
        self.money = {"ann": 100}
        self.receipts = Dict[str, int]()

    @oarlock.command
    def transfer(self, source: str, target: str) -> None:
        self.money[source] -= 10
        self.money[target] += 10

    @oarlock.command
    def fail(self, how: str, text: str = "") -> None:
        match how:
            case "full":
                self.receipts.limit(1)
                self.receipts["one"] = self.receipts["two"] = 1
            case "assert":
                assert text
            case "standard library":
                uuid.UUID(text)
            case "installed library":
                Version(text)
            case "attribute":
                getattr(self, text)
            case "raise":
                raise KeyError(text)
            case "helper":
                refuse(text)
            case "translated":
                try:
                    self.money[text]
                except KeyError as error:
                    raise LookupError("no such account") from error


def bank_in(directory: Path | None, port: int) -> oarlock.Replica[Bank]:
    peers = {"a": f"http://127.0.0.1:{port}"}
    return oarlock.Replica(
        Bank(), name="a", data_dir=directory, initial_cluster=peers, request_timeout=PATIENCE
    )


@pytest.fixture
async def bank(port: int) -> AsyncIterator[oarlock.Replica[Bank]]:
    async with bank_in(None, port) as replica:
        yield replica


async def errors_of(call: object, caplog: pytest.LogCaptureFixture) -> list[logging.LogRecord]:
    """Await a call that fails, and return the errors that are logged meanwhile."""
    caplog.clear()
    with pytest.raises(oarlock.CommandFailed):
        await call
    await asyncio.sleep(0)
    return [each for each in caplog.records if each.levelno >= logging.ERROR]


async def test_a_bug_is_logged_with_its_command_index_and_traceback(
    bank: oarlock.Replica[Bank], caplog: pytest.LogCaptureFixture
) -> None:
    [record] = await errors_of(bank.submit(Bank.transfer, "ann", "bbo"), caplog)
    index = bank._adapter.last_run["transfer"]
    assert f"the command transfer at index {index} failed with KeyError: 'bbo'" in record.getMessage()
    assert "its earlier changes remain" in record.getMessage()
    assert "self.money[target] += 10" in caplog.text


async def test_only_the_exceptions_that_a_program_has_not_raised_itself_are_logged(
    bank: oarlock.Replica[Bank], caplog: pytest.LogCaptureFixture
) -> None:
    for how in ("raise", "helper", "translated"):
        assert not await errors_of(bank.submit(Bank.fail, how), caplog), how
    for how in ("full", "assert", "standard library", "installed library", "attribute"):
        assert await errors_of(bank.submit(Bank.fail, how), caplog), how
    assert not await errors_of(bank.part(bank.machine.receipts).submit(Dict.set, "three", 3), caplog)


async def test_a_listener_gets_a_gap_for_each_bug_and_none_for_a_refusal(bank: oarlock.Replica[Bank]) -> None:
    events = bank.commands()
    for call in [(Bank.transfer, "ann", "bbo"), (Bank.fail, "raise"), (Bank.transfer, "ann", "bbo")]:
        with pytest.raises(oarlock.CommandFailed):
            await bank.submit(*call)
    for _ in range(3):
        await bank.submit(Bank.transfer, "ann", "ann")
    first, second, success = [await anext(events) for _ in range(3)]
    assert [*map(type, (first, second, success))] == [oarlock.Gap, oarlock.Gap, oarlock.AppliedCommand]
    assert "transfer failed with KeyError" in first.reason
    assert await anext(bank.commands(after=first.index)) == second


async def test_repetitions_are_counted_instead_of_logged(
    bank: oarlock.Replica[Bank], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    logged = [len(await errors_of(bank.submit(Bank.transfer, "ann", str(n)), caplog)) for n in range(4)]
    assert logged == [1, 0, 0, 0]
    log = bank._adapter._failures
    later = {place: until - failure_log.QUIET_SECONDS for place, until in log._quiet_until.items()}
    monkeypatch.setattr(log, "_quiet_until", later)
    [record] = await errors_of(bank.submit(Bank.transfer, "ann", "bbo"), caplog)
    assert "(3 more times since the last report)" in record.getMessage()


async def test_an_argument_cannot_forge_or_flood_the_log(
    bank: oarlock.Replica[Bank], caplog: pytest.LogCaptureFixture
) -> None:
    assert await errors_of(bank.submit(Bank.fail, "attribute", "x\nFORGED\x1b[2J" + "x" * 10**5), caplog)
    assert r"x\nFORGED\x1b[2J" in caplog.text
    assert "\nFORGED" not in caplog.text
    assert len(caplog.text) < 3000


async def test_a_replay_does_not_log_a_failure_again(
    tmp_path: Path, port: int, caplog: pytest.LogCaptureFixture
) -> None:
    async with bank_in(tmp_path, port) as bank:
        assert await errors_of(bank.submit(Bank.transfer, "ann", "bbo"), caplog)
    caplog.clear()
    async with bank_in(tmp_path, port) as bank:
        await bank.wait_for_leader()
        assert bank.machine.money == {"ann": 90}
        assert "KeyError" not in caplog.text
        assert await errors_of(bank.submit(Bank.transfer, "ann", "bbo"), caplog)
