"""A failure shows where it happened: in the member's log, and in a note for a caller in another process."""

import asyncio
import logging
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock import sync
from oarlock.library.member.causes import encode_cause
from oarlock.library.remote.failures import Failure
from tests.library import test_replica
from tests.library.shops import Methods, ObjectShop, TableShop, price_of, shops
from tests.polling import PATIENCE

port = test_replica.port
both_kinds = pytest.mark.parametrize("kind", [ObjectShop, TableShop])
LINE = f'shops.py", line {price_of.__code__.co_firstlineno + 2}, in price_of'


async def raised_by(call: Any) -> BaseException:
    """Return the application's own exception from a call."""
    with pytest.raises((oarlock.CommandFailed, LookupError)) as raised:
        await call
    return raised.value.__cause__ or raised.value


def errors_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR]


@both_kinds
async def test_a_member_logs_each_bug_once_and_no_refusal(
    kind: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async with shops(kind) as [(replica, client)]:
        for caller in (client, replica):
            await raised_by(caller.submit(kind.refuse))
            await raised_by(caller.query(kind.missing))
            await raised_by(caller.submit(kind.place, {}))
            await raised_by(caller.query(kind.quote, {}))
    command, query = errors_in(caplog)
    assert command.startswith("the command place ")
    assert ("It was undone" in command) == (kind is TableShop)
    assert query == "the query quote failed with KeyError: 'price'"
    assert caplog.text.count(LINE) == 2


@both_kinds
async def test_a_client_gets_the_applications_frames_and_nothing_else(kind: Any) -> None:
    async with shops(kind) as [(_, client)]:
        for call, name in [(client.submit(kind.place, {}), "place"), (client.query(kind.quote, {}), "quote")]:
            [note] = (await raised_by(call)).__notes__
            heading, method, helper = note.splitlines()
            assert "member a" in heading
            assert method.endswith(f"in Methods.{name}")
            assert helper.endswith(LINE)
            assert "hunter2" not in note
        [note] = (await raised_by(client.submit(kind.place, {}, 200))).__notes__
        assert len(note.splitlines()) == 14
        assert "Methods.place" in note


@pytest.mark.slow
async def test_a_follower_names_the_member_that_has_run_the_command() -> None:
    async with shops(TableShop, "abc") as [(leader, _), (follower, _), _]:
        [note] = (await raised_by(follower.submit(TableShop.place, {}))).__notes__
    assert f"the leader, member {leader.name}, in tests.library.shops.Methods.place" in note


def test_only_a_response_has_notes() -> None:
    error = KeyError("price")
    bare = encode_cause(error, False)
    for number in range(10):
        error.add_note(f"{number}" * 20_000)
    assert encode_cause(error, False) == bare
    assert "notes" not in msgspec.msgpack.decode(bare)
    notes = Failure.of(error).with_notes(error, "frames").exception().__notes__
    assert notes == ["7" * 10_000, "8" * 10_000, "9" * 10_000, "frames"]


def broken(holder: object) -> None:
    Methods().quote({})


async def test_an_exception_that_ends_a_job_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    async with shops(ObjectShop) as [(replica, _)]:
        for recipe in (replica.leadership(), replica.lock("nightly")):
            await raised_by(recipe.run(broken))
        async with replica.lock("nightly"):
            with pytest.raises(oarlock.LockHeld):
                await replica.lock("nightly", timeout=0).run(broken)
        waiting = asyncio.create_task(replica.leadership().run(lambda _: asyncio.sleep(PATIENCE)))
    with pytest.raises(oarlock.Stopped):
        await waiting
    assert [each.partition(" has failed")[0] for each in errors_in(caplog)] == [
        "the job of the leader",
        "the job of the lock 'nightly'",
    ]
    assert caplog.text.count(LINE) == 2


def test_an_exception_that_ends_a_blocking_job_is_logged(port: int, caplog: pytest.LogCaptureFixture) -> None:
    peers = {"a": f"http://127.0.0.1:{port}"}
    with sync.Replica(name="a", data_dir=None, initial_cluster=peers, request_timeout=PATIENCE) as replica:
        for recipe in (replica.leadership(), replica.lock("nightly")):
            with pytest.raises(KeyError):
                recipe.run(broken)
    assert caplog.text.count(LINE) == len(errors_in(caplog)) == 2
