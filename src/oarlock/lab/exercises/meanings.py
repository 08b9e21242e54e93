"""Says in a sentence what each of the lab's commands does, so that a counterexample can be read alone."""

from collections.abc import Sequence

from oarlock.lab.commands import OPTIONS, Command
from oarlock.lab.network import SLOW_LINK_SECONDS

_ENTRIES_KEPT = OPTIONS["short_logs"]["log_entries_kept"]
_OPTIONS = {
    "leases": "A leader with a lease answers reads alone.",
    "short_logs": f"Snapshots replace all but the last {_ENTRIES_KEPT} or so applied entries.",
    "single_entries": "A request carries at most one entry.",
}
_ABOUT_MEMBERS = {
    "crash": "{} crashes, and keeps what it has written to its disk.",
    "power_cut": "{} loses power, and with it the writes that are not yet durable.",
    "restart": "{} starts again from its disk, if it is down.",
    "time_out": "{}'s election timer expires.",
    "transfer": "The leader is asked to hand its leadership to {}.",
    "add": "The leader is asked to add {} to the voters.",
    "learn": "The leader is asked to send its log to {}, without giving them a vote.",
}


def meaning(command: Command) -> str:
    """Return what a command of a scenario does. The lab's other commands occur in none."""
    who = _names(command.members)
    match command.verb, command.members:
        case "cluster", [size]:
            start = "One member starts" if size == 1 else f"{size} members start"
            return " ".join([f"{start} a new cluster.", *(_OPTIONS[each] for each in command.options)])
        case "put", _:
            return f"A client asks {who or 'the leader'} to set {command.key} to {command.value}."
        case "cut", [_]:
            return f"{who} is cut off from all other members."
        case "cut", _:
            return f"The link between {who} is cut."
        case "split", _:
            return f"The network splits into groups: {'; '.join(map(_names, command.groups))}."
        case "slow", _:
            return f"Messages between {who} now take {command.seconds or SLOW_LINK_SECONDS:g} s longer."
        case "snapshot", _:
            return f"{who} takes a snapshot, which needs {command.seconds or 0:g} s."
        case "heal", []:
            return "All links work again, at their normal speed."
        case "heal", [_]:
            return f"All links of {who} work again, at their normal speed."
        case "heal", _:
            return f"The link between {who} works again, at its normal speed."
        case "replace", _:
            incoming, outgoing = map(_names, command.groups)
            return f"The leader is asked to make {incoming} voters, and to remove {outgoing}, in one change."
        case _:
            return _ABOUT_MEMBERS[command.verb].format(who)


def _names(members: Sequence[int]) -> str:
    """Name members as in "n1, n2 and n3"."""
    names = [f"n{member}" for member in members]
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
