"""If a shared member fails, its workers repeat their requests on the next process."""

import asyncio
import os
from contextlib import suppress

import pytest

import oarlock
from oarlock.library import type_reference
from oarlock.library.serving.feed import CommandFeed
from tests.library.shared.test_shared import Log
from tests.library.shared.test_shared import machine as machine
from tests.polling import PATIENCE
from tests.shared_member import member_in

if type_reference.in_member:  # The member's process imports this file.
    read = CommandFeed.read

    async def fail_once(feed, after, timeout):
        """Let a request meet a failure before any of the failure's callbacks has run."""
        with suppress(FileNotFoundError):
            os.unlink(os.environ["FAIL_IF_EXISTS"])
            feed._reads.runtime._on_failure(OSError("the disk has failed"))
            feed._reads.runtime._running()
        return await read(feed, after, timeout)

    CommandFeed.read = fail_once


class FailingLog(Log):
    """Makes the member's process import this file."""


@pytest.mark.slow
async def test_a_listener_outlasts_a_failure_in_the_iteration_of_its_request(machine, tmp_path, monkeypatch):
    monkeypatch.setenv("FAIL_IF_EXISTS", str(order := tmp_path / "fail"))
    async with oarlock.Replica(
        FailingLog(),
        name="a",
        data_dir=machine.directory,
        initial_cluster=machine.peers,
        request_timeout=PATIENCE,
        shared=True,
    ) as replica:
        events, first = replica.commands(), member_in(machine.directory)
        await replica.submit(Log.write, "before")
        order.touch()
        event = await asyncio.wait_for(anext(events), PATIENCE)
        assert isinstance(event, oarlock.Gap) or event.arguments == {"line": "before"}
        assert member_in(machine.directory) not in (first, None)
        assert await replica.query(Log.read) == ["", "before"]
