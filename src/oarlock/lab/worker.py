"""A subprocess that simulates one run with rules of Raft disabled. `oarlock.lab.advance` starts it.

Disabling a rule patches the core for the whole process. The process reads the arguments of
`oarlock.lab.play.play` as a JSON list, and writes the run as JSON, or ``{"refused": reason}``.
"""

from __future__ import annotations

import sys

import msgspec

from oarlock.errors import OarlockError
from oarlock.lab.commands import parse_all, rules_of
from oarlock.lab.play import play
from oarlock.lab.rules import rule_named
from oarlock.lab.without import disable


def main() -> None:
    commands, until, seed = msgspec.json.decode(sys.stdin.buffer.read())
    try:
        for name in rules_of(parse_all(commands)):
            disable(rule_named(name))
        answer = play(commands, until, seed)
    except OarlockError as error:
        answer = {"refused": str(error)}
    sys.stdout.buffer.write(msgspec.json.encode(answer))


if __name__ == "__main__":
    main()
