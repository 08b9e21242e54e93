"""A result that does not fit into a message."""

from __future__ import annotations

import pytest

import oarlock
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
