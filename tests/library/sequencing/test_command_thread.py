"""Commands keep their thread, and with it their scoped sessions, for as long as the member runs."""

import asyncio
import threading

import pytest

from oarlock.library.sequencing import command_thread
from oarlock.library.sequencing.command_thread import CommandThread
from tests.polling import PATIENCE


@pytest.mark.parametrize("is_closed", [True, False])
def test_the_thread_outlasts_a_pause_but_not_its_member(
    monkeypatch: pytest.MonkeyPatch, is_closed: bool
) -> None:
    async def run_command() -> threading.Thread:
        commands.start(threading.current_thread)
        assert commands.wait(PATIENCE)
        return commands.result()

    monkeypatch.setattr(command_thread, "_IDLE_SECONDS", 0.001)
    commands = CommandThread[threading.Thread]()
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        thread = runner.run(run_command())
        thread.join(0.05)
        assert runner.run(run_command()) is thread
        (commands if is_closed else runner).close()
        thread.join(PATIENCE)
        assert not thread.is_alive()
