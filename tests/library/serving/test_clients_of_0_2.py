"""A member warns about a client of 0.2, which does not notice the fields that it drops."""

from __future__ import annotations

import asyncio
import os
import sys
from dataclasses import dataclass

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.server.processes import HOST
from tests.older_release import RELEASE_0_2, environment_of
from tests.polling import PATIENCE

OLD_WRITER = """
import sys
from dataclasses import dataclass
from oarlock.batteries import Dict
from oarlock.sync import connect

@dataclass
class Account:
    balance: int = 0

with connect(Dict[str, Account](), sys.argv[1], request_timeout=60) as client:
    client.submit(Dict.set, "ann", Account(1))
"""


@dataclass
class Account:
    balance: int = 0
    note: str = ""


@pytest.mark.peers
@pytest.mark.processes
async def test_a_client_of_the_older_release_that_could_erase_a_field_is_named(members, tmp_path_factory):
    peer, url = (f"http://{HOST}:{members.ports.take()}" for _ in range(2))
    options = {"name": "a", "data_dir": None, "initial_cluster": {"a": peer}, "serve": url}
    async with oarlock.Replica(Dict[str, Account](), **options) as replica:
        async with oarlock.connect(Dict[str, Account](), url, request_timeout=PATIENCE) as client:
            await client.submit(Dict.set, "bob", Account(1))
        assert not replica.status().machine.warnings
        environment = os.environ | environment_of(RELEASE_0_2, tmp_path_factory)
        writer = await asyncio.create_subprocess_exec(sys.executable, "-c", OLD_WRITER, url, env=environment)
        assert await writer.wait() == 0
        [warning] = replica.status().machine.warnings
        assert "calls set without the field Account.note" in warning
