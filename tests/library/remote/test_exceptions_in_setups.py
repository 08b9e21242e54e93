"""A failing command or query has one answer, wherever its caller is."""

from typing import Any

import pytest

import oarlock
from tests.harness.members import Members
from tests.library.remote import test_exceptions
from tests.library.remote.test_exceptions import EXCEPTIONS, described
from tests.setups.marks import plain_only
from tests.setups.setup import Setup

pytestmark = [pytest.mark.setups(sqlite=True), pytest.mark.slow]

# A remote client only rebuilds the classes that the module of the state machine has by name.
Batch, Declined, Frozen = test_exceptions.Batch, test_exceptions.Declined, test_exceptions.Frozen
OverQuota, Seat = test_exceptions.OverQuota, test_exceptions.Seat


class Failing:
    @oarlock.command
    def fail(self, name: str) -> None:
        raise EXCEPTIONS[name]()

    @oarlock.query
    def failure(self, name: str) -> None:
        raise EXCEPTIONS[name]()


class Objects(Failing, oarlock.StateMachine):
    count: int = 0


class Tables(Failing, oarlock.SqliteMachine):
    schema = "create table notes (text text)"

    @oarlock.command
    def stop_early(self, in_group: bool) -> None:
        raise (
            ExceptionGroup("one", [StopAsyncIteration("early")]) if in_group else StopAsyncIteration("early")
        )


async def cause_of(caller: Any, command: Any, argument: object) -> Any:
    with pytest.raises(oarlock.CommandFailed) as raised:
        await caller.submit(command, argument)
    return raised.value.__cause__


async def test_all_callers_get_the_same_exception(members: Members, setup: Setup) -> None:
    kind: Any = Tables if setup.sqlite else Objects
    await members.start("abc", kind)
    for caller in (*members.running.values(), members.connect("c", kind)):
        for name, create in EXCEPTIONS.items():
            error = create()
            assert described(await cause_of(caller, kind.fail, name)) == described(error), name
            for read in (caller.query(kind.failure, name), anext(caller.watch(kind.failure, name))):
                with pytest.raises(type(error)) as raised:
                    await read
                assert described(raised.value) == described(error), name


@plain_only
async def test_the_caller_on_the_leader_gets_a_stand_in_if_the_others_do(members: Members) -> None:
    await members.start("abc", Tables)
    for caller in (*members.running.values(), members.connect("c", Tables)):
        alone, group = [await cause_of(caller, Tables.stop_early, each) for each in (False, True)]
        for error in (alone, *group.exceptions):
            assert (type(error), str(error)) == (oarlock.CommandFailed, "StopAsyncIteration: early")
