"""Executes the lab's commands on a new simulated cluster, and returns the run."""

from collections.abc import Callable, Sequence
from hashlib import blake2b

import msgspec

from oarlock import __version__
from oarlock.errors import UsageError
from oarlock.lab.commands import TIME_MAX, Command, parse_all, rules_of
from oarlock.lab.engine import Engine
from oarlock.lab.run import EVENTS_MAX, FORMAT, Run
from oarlock.lab.world import SETTINGS


def play(
    commands: Sequence[Sequence[object]],
    until: float,
    seed: int = 1,
    drive: Callable[[Engine, float], bool] = Engine.run,
) -> Run:
    """Simulate `commands` for `until` seconds.

    If a `without` command names a Raft rule, the caller must already have disabled that rule.

    Args:
        drive: advances the engine, like `Engine.run`.

    Raises:
        UsageError: a command, `until` or `seed` is invalid.
    """
    parsed = parse_all(commands)
    if isinstance(until, bool) or not isinstance(until, int | float) or not 0 <= until <= TIME_MAX:
        raise UsageError(f"a run lasts from 0 to {TIME_MAX:.0f} seconds, not {until!r:.40}")
    if isinstance(seed, bool) or not isinstance(seed, int) or not 0 <= seed < 1 << 32:
        raise UsageError(f"a seed is a number from 0 to 2^32-1, not {seed!r:.40}")
    engine = Engine(seed, parsed)
    complete = drive(engine, round(until, 3))
    run = run_of(engine, parsed)
    if not complete:
        run["ended"] = f"The run has reached the limit of {EVENTS_MAX} events."
    return run


def run_of(engine: Engine, commands: Sequence[tuple[float, Command]]) -> Run:
    """Return what an engine has recorded so far, given the commands that it was created with."""
    events = engine.recorder.events
    return {
        "format": FORMAT,
        "oarlock": __version__,
        "source": "lab",
        "seed": engine.seed,
        "until": round(engine.now, 3),
        "digest": blake2b(msgspec.json.encode(events), digest_size=8).hexdigest(),
        "settings": {
            "election_timeout": SETTINGS["election_timeout"],
            "heartbeat_interval": SETTINGS["heartbeat_interval"],
            "without": rules_of(commands),
        },
        "commands": [[when, command.text] for when, command in commands],
        "events": events,
    }
