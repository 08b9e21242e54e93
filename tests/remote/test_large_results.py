"""A result that does not fit into a message."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

import oarlock
from oarlock.library.remote.failures import Failure
from tests.remote.office import Members, Office


class Exporter(Office):
    @oarlock.command
    def export(self) -> bytes:
        self.hits.add("exports")
        return bytes(70 << 20)


async def test_the_error_says_that_the_command_was_applied(members: Members) -> None:
    await members.start(kind=Exporter)
    client = members.connect(kind=Exporter)
    with pytest.raises(oarlock.OarlockError, match="the command was applied") as raised:
        await client.submit(Exporter.export)
    assert type(raised.value) is oarlock.ResultTooLarge
    assert await client.submit(Exporter.spend, "exports", 1) == 0


def test_a_client_of_0_2_gets_no_error_that_invites_a_retry() -> None:
    failure = replace(Failure.of(oarlock.ResultTooLarge("applied")), subclass="")  # it ignores this field
    assert type(failure.exception()) is oarlock.OarlockError
