"""An operator's statements share a batch with other commands, and have the same guards."""

from oarlock import CommandFailed, WrongVersion
from oarlock.machine.execution.on_leader.operator_sql import sql_call
from oarlock.machine.values.calls import encode_decoded
from tests.sqlite.members import Bank, Follower, Leader


def test_the_rest_of_a_batch_does_not_see_a_dry_run() -> None:
    leader = Leader(Bank())
    transfer = leader.encode(Bank.transfer, "ann", "bob", 1)
    dry_run = encode_decoded(sql_call("delete from audit; delete from accounts", commits=False, seconds=60))
    first, tried, second = leader.apply(transfer, dry_run, transfer)
    assert (first, type(tried), second) == (1, CommandFailed, 2)
    assert "4 rows would change" in str(tried)
    assert Follower(Bank()).follow(leader).rows() == leader.rows()


def test_a_function_that_differs_between_the_members_is_refused() -> None:
    leader = Leader(Bank())
    leader.adapter.backend.statement_log.mixture = "the members differ"
    call = sql_call("update accounts set cents = round(0.5)", commits=True, seconds=60)
    [refusal] = leader.apply(encode_decoded(call))
    assert isinstance(refusal, WrongVersion)
    assert leader.rows() == Leader(Bank()).rows()
