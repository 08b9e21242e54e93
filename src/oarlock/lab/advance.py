"""Simulates a cluster for a list of commands. Uses a subprocess if the commands disable a rule of Raft."""

import atexit
import subprocess
import sys
from collections.abc import Sequence

import msgspec

from oarlock.errors import UsageError
from oarlock.lab.code import play_traced
from oarlock.lab.commands import parse_all, rules_of
from oarlock.lab.run import Run

SECONDS_MAX = 30.0
"""Timeout for the subprocess that simulates a cluster with a rule of Raft disabled."""


def advance(
    commands: Sequence[Sequence[object]],
    until: float,
    seed: int = 1,
    since: float | None = None,
    code_since: float | None = None,
) -> Run:
    """Simulate a new cluster with the given commands, and return the recorded events (a `Run`).

    The result is deterministic. To explore a different outcome, call this function again with the same
    earlier commands and different later ones. The call blocks (half a second per simulated minute with five
    members), so a server has to use a worker thread.

    Args:
        commands: (time in seconds, command text) pairs: see `oarlock.lab.commands`.
        until: the end of the run, in seconds.
        seed: determines message delays and election timeouts.
        since: omit the events up to this time, which the caller already has. The run's `digest` is still
            computed over all events.
        code_since: for events from this time on, include the source lines that caused them: see
            `oarlock.lab.code`.

    Raises:
        UsageError: an argument is invalid. The error message is suitable for the user.
    """
    if not rules_of(parse_all(commands)):
        run = play_traced(commands, until, seed, code_since)
    elif sys.platform == "emscripten":  # a browser has no processes
        from oarlock.lab.worker import play_without

        run = play_without(commands, until, seed, code_since)
    else:
        run = _play_in_subprocess(commands, until, seed, code_since)
    if since is not None:
        run["events"] = [event for event in run["events"] if event[0] > since]
    return run


def _play_in_subprocess(*arguments: object) -> Run:
    """Simulate in a subprocess, because disabling a rule patches the core's functions."""
    with subprocess.Popen(
        [sys.executable, "-P", "-m", "oarlock.lab.worker"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,  # keep the terminal's Ctrl-C away from the worker
    ) as worker:
        atexit.register(worker.kill)  # the worker must not outlive this process
        try:
            request = msgspec.json.encode(arguments)
            output, _ = worker.communicate(request, timeout=SECONDS_MAX)
        except subprocess.TimeoutExpired:
            raise UsageError(f"the run took longer than {SECONDS_MAX:.0f} s: play a shorter one") from None
        finally:
            worker.kill()
            atexit.unregister(worker.kill)
    if not output:
        raise UsageError("the simulation failed: see the terminal for the traceback")
    answer: Run = msgspec.json.decode(output)
    if "refused" in answer:
        raise UsageError(answer["refused"])
    return answer
