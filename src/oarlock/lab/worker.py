"""Simulates a cluster with rules of Raft disabled. Disabling a rule patches the core for the whole process.

On CPython, `oarlock.lab.advance` therefore starts this module as a subprocess. The subprocess reads the
arguments of `play_without` as a JSON list, and writes the run as JSON, or ``{"refused": reason}``. In the
browser, Python runs in a single-threaded web worker, which calls `play_without` directly.
"""

import sys
from collections.abc import Sequence

import msgspec

from oarlock.errors import OarlockError
from oarlock.lab.code import play_traced
from oarlock.lab.commands import parse_all, rules_of
from oarlock.lab.rules import rule_named
from oarlock.lab.run import Run
from oarlock.lab.without import disabled


def play_without(
    commands: Sequence[Sequence[object]], until: float, seed: int, code_since: float | None
) -> Run:
    """Like `play_traced`, but temporarily disable the Raft rules that the `without` commands name."""
    with disabled(map(rule_named, rules_of(parse_all(commands)))):
        return play_traced(commands, until, seed, code_since)


def main() -> None:
    try:
        response = play_without(*msgspec.json.decode(sys.stdin.buffer.read()))
    except OarlockError as error:
        response = {"refused": str(error)}
    sys.stdout.buffer.write(msgspec.json.encode(response))


if __name__ == "__main__":
    main()
