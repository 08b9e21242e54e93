"""The lab's command language: timed faults, client requests and operator actions.

A simulation is specified as a list of commands with their times in seconds::

    [[0, "cluster 5"], [2.3, "crash 1"], [2.9, "cut 2 4"]]

`FORMS` lists all commands. Parts in brackets are optional, and uppercase words are placeholders:

===========  ===============================================================================================
Placeholder  Meaning
===========  ===============================================================================================
SIZE         The initial number of members, from 1 to 9.
MEMBER       The number of a member, from 1 to 9.
MEMBERS      One or more member numbers, separated by spaces.
KEY, VALUE   Up to 12 letters, digits, ``_`` or ``-``.
SECONDS      A time, from 0.001 to 60.
MESSAGE      The number of a message, as in the run's `send` events.
OPTIONS      One or more keys of the dictionary `OPTIONS`, separated by spaces.
RULE         The name of a rule in `oarlock.lab.rules`.
===========  ===============================================================================================

This module validates all commands.
"""

import math
import re
from collections.abc import Sequence

import msgspec

from oarlock.errors import UsageError
from oarlock.lab.rules import rule_named

MEMBERS_MAX = 9
COMMANDS_MAX = 500
TEXT_MAX = 200
NAME_MAX = 12
SECONDS_MAX = 60.0
TIME_MAX = 3600.0
KEYS_MAX = 16

FORMS = {
    "cluster": ("SIZE [OPTIONS]", "Bootstrap a cluster. Always the first command."),
    "without": ("RULE", "Disable a rule of the algorithm for the whole run."),
    "put": ("KEY VALUE [MEMBER]", "A client writes through a member, by default the leader."),
    "read": (
        "KEY [MEMBER] [local]",
        "A client reads. With `local`, the member skips the quorum check.",
    ),
    "crash": ("MEMBER", "Kill a member's process. Writes in progress still reach the disk."),
    "power_cut": ("MEMBER", "Cut a member's power. Writes that are not yet durable are lost."),
    "restart": ("MEMBER", "Restart a member from the state on its disk."),
    "cut": ("MEMBER [MEMBER]", "Cut the link between two members, or all links of one."),
    "split": ("MEMBERS | MEMBERS …", "Partition the network into these groups."),
    "slow": ("MEMBER MEMBER [SECONDS]", "Delay the messages between two members."),
    "heal": ("[MEMBER] [MEMBER]", "Restore all links, a member's links, or one link."),
    "drop": ("MESSAGE", "Drop a message in flight."),
    "slow_disk": ("MEMBER [SECONDS]", "Set the latency of a member's disk."),
    "fast_disk": ("MEMBER", "Restore the normal disk latency."),
    "time_out": ("MEMBER", "Expire a member's election timer."),
    "transfer": ("MEMBER", "Transfer leadership to a member."),
    "add": ("MEMBERS", "Add learners, and promote them once they have caught up."),
    "learn": ("MEMBERS", "Add learners."),
    "remove": ("MEMBERS", "Remove members from the cluster."),
    "replace": ("MEMBERS | MEMBERS", "Replace voters with learners in a single change."),
    "snapshot": ("MEMBER [SECONDS]", "Make a member take a snapshot, at once or within this time."),
}
"""The arguments and the description of each command."""

OPTIONS: dict[str, dict[str, int | bool]] = {
    "leases": {"lease_reads": True},
    "short_logs": {"log_entries_kept": 4},
    "single_entries": {"append_bytes_max": 1},
}
"""Maps each option of the `cluster` command to the settings of the Raft core that it changes."""

_NAME = re.compile(r"[A-Za-z0-9_-]+")


class Command(msgspec.Struct, frozen=True):
    """A parsed and validated command, such as `crash 1`. Unused fields keep their defaults."""

    verb: str
    text: str
    members: tuple[int, ...] = ()
    groups: tuple[tuple[int, ...], ...] = ()
    key: str = ""
    value: str = ""
    seconds: float | None = None
    message: int = 0
    options: tuple[str, ...] = ()
    local: bool = False
    rule: str = ""


def parse(text: str) -> Command:
    """Parse one command.

    Raises:
        UsageError: the command is invalid. The message states the problem and the expected syntax.
    """
    if not isinstance(text, str) or len(text) > TEXT_MAX:
        raise UsageError(f"a command is a text of at most {TEXT_MAX} characters")
    verb, *words = text.split() or [""]
    if verb not in FORMS:
        raise UsageError(f"there is no command {verb[:20]!r}; there are: {', '.join(FORMS)}")
    try:
        return _parse(verb, words, " ".join([verb, *words]))
    except _InvalidArguments as wrong:
        raise UsageError(f"{text!r}: {wrong}. The form is: {verb} {FORMS[verb][0]}") from None


def parse_all(commands: Sequence[Sequence[object]]) -> list[tuple[float, Command]]:
    """Parse the commands of a simulation, and return them ordered by time.

    Raises:
        UsageError: a command is invalid, there are too many, or the first is not `cluster`.
    """
    if not isinstance(commands, Sequence) or isinstance(commands, str) or len(commands) > COMMANDS_MAX:
        raise UsageError(f"a run is a list of at most {COMMANDS_MAX} commands")
    result: list[tuple[float, Command]] = []
    for each in commands:
        if not isinstance(each, Sequence) or isinstance(each, str) or len(each) != 2:
            raise UsageError(f"a command is a pair of a time and a text, not {str(each)[:40]!r}")
        result.append((_time(each[0]), parse(each[1])))  # type: ignore[arg-type]  # parse() checks it
    result.sort(key=lambda command: command[0])
    if not result or result[0][0] != 0 or result[0][1].verb != "cluster":
        raise UsageError("the first command starts the members, at time 0: for example 'cluster 5'")
    if sum(command.verb == "cluster" for _, command in result) > 1:
        raise UsageError("a run has one 'cluster' command")
    if any(time and command.verb == "without" for time, command in result):
        raise UsageError("a rule is disabled for the whole run, so 'without' must be at time 0")
    if len({command.key for _, command in result if command.key}) > KEYS_MAX:
        raise UsageError(f"a run has at most {KEYS_MAX} keys")
    return result


def rules_of(commands: Sequence[tuple[float, Command]]) -> list[str]:
    """Return the names of the Raft rules that the commands disable."""
    return list(dict.fromkeys(command.rule for _, command in commands if command.verb == "without"))


class _InvalidArguments(Exception):
    pass


def _time(value: object) -> float:
    numeric = isinstance(value, int | float) and not isinstance(value, bool)
    if not numeric or not 0 <= value <= TIME_MAX:  # type: ignore[operator]
        raise UsageError(
            f"a command's time is a number of seconds from 0 to {TIME_MAX:.0f}, not {value!r:.40}"
        )
    return round(float(value), 3)  # type: ignore[arg-type]


def _parse(verb: str, words: list[str], text: str) -> Command:
    match verb, words:
        case "cluster", [size, *options]:
            for option in options:
                if option not in OPTIONS:
                    raise _InvalidArguments(f"there is no option {option!r}; there are: {', '.join(OPTIONS)}")
            return Command(verb, text, (_member(size),), options=tuple(options))
        case "without", [rule]:
            return Command(verb, text, rule=rule_named(rule).name)
        case "put", [key, value, *member] if len(member) <= 1:
            return Command(verb, text, _members(member), key=_name(key), value=_name(value))
        case "read", [key, *rest] if len(rest) <= 2:
            local = rest[-1:] == ["local"]
            member = rest[:-1] if local else rest
            if len(member) > 1:
                raise _InvalidArguments("a read goes to a single member")
            return Command(verb, text, _members(member), key=_name(key), local=local)
        case "crash" | "power_cut" | "restart" | "fast_disk" | "time_out" | "transfer", [member]:
            return Command(verb, text, (_member(member),))
        case "slow_disk" | "snapshot", [member, *seconds] if len(seconds) <= 1:
            return Command(verb, text, (_member(member),), seconds=_seconds(seconds))
        case "slow", [one, other, *seconds] if len(seconds) <= 1:
            return Command(verb, text, _members([one, other]), seconds=_seconds(seconds))
        case ("cut", [_] | [_, _]) | ("heal", [] | [_] | [_, _]):
            return Command(verb, text, _members(words))
        case "drop", [message] if message.isascii() and message.isdigit() and len(message) < 8:
            return Command(verb, text, message=int(message))
        case "add" | "learn" | "remove", [_, *_]:
            return Command(verb, text, _members(words))
        case "split" | "replace", _:
            groups = tuple(_members(group.split()) for group in " ".join(words).split("|"))
            _members([str(member) for group in groups for member in group])
            if not all(groups) or len(groups) < 2 or (verb == "replace" and len(groups) > 2):
                raise _InvalidArguments("expected groups of members separated by |")
            return Command(verb, text, groups=groups)
        case _:
            raise _InvalidArguments("wrong number or type of arguments")


def _member(word: str) -> int:
    if len(word) != 1 or word not in "123456789":
        raise _InvalidArguments(f"{word[:20]!r} is not a number from 1 to {MEMBERS_MAX}")
    return int(word)


def _members(words: Sequence[str]) -> tuple[int, ...]:
    members = tuple(map(_member, words))
    if len({*members}) < len(members):
        raise _InvalidArguments("a member is listed twice")
    return members


def _name(word: str) -> str:
    if len(word) > NAME_MAX or not _NAME.fullmatch(word):
        raise _InvalidArguments(
            f"{word[:20]!r} is not a name of up to {NAME_MAX} letters, digits, '_' or '-'"
        )
    return word


def _seconds(words: Sequence[str]) -> float | None:
    if not words:
        return None
    try:
        seconds = round(float(words[0]), 3)
    except ValueError:
        seconds = math.nan
    if not 0 < seconds <= SECONDS_MAX:
        raise _InvalidArguments(
            f"{words[0][:20]!r} is not a number of seconds from 0.001 to {SECONDS_MAX:.0f}"
        )
    return seconds
