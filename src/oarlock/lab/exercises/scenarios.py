"""The scenarios that a learner's functions have to survive: some aimed at each rule, and random ones.

A scenario is a list of the lab's commands, after which a majority is running and connected. The first
scenario that fails is the one that the learner sees, so the most instructive ones come first.
"""

from collections.abc import Sequence
from hashlib import blake2b
from itertools import count

import msgspec

from oarlock.lab.exercises.verdict import TOGETHER

Commands = tuple[tuple[float, str], ...]


class Scenario(msgspec.Struct, frozen=True):
    """Commands with their times, and the seed of the message delays and election timeouts."""

    commands: Commands
    seed: int = 1


def _script(text: str) -> Scenario:
    """Parse commands such as "0 cluster 3; 1.5 crash 1", each of which begins with its time."""
    commands = (each.strip().partition(" ") for each in text.split(";"))
    return Scenario(tuple((float(time), command) for time, _, command in commands))


_THREE = "0 cluster 3; 0.05 time_out 1;"
_FIVE = "0 cluster 5; 0.05 time_out 1;"

_CALM = _script("0 cluster 3; 1.5 put x 1; 2 put x 2; 4 put x 3")
_FAILOVER = _script(f"{_THREE} 1 put x 1; 1.5 crash 1; 4 put x 2")
_TWO_OF_FIVE_FAIL = _script(f"{_FIVE} 1 put x 1; 1.5 crash 1; 1.5 crash 2; 4 put x 2")
_ONE_OF_FOUR_FAILS = _script("0 cluster 4; 0.05 time_out 1; 1 crash 4; 1.1 put x 1")
_FOLLOWER_FAILS = _script(f"{_THREE} 1 crash 2; 1.1 put x 1")
_NEWCOMER = _script(f"{_THREE} 1 put x 1; 1.5 add 4; 2.5 put x 2")
_LAGGING_FOLLOWER = _script(f"{_THREE} 1 crash 3; 1.1 put x 1; 1.3 put x 2; 2 restart 3; 2.1 put x 3")

# A request of the first leader arrives just after n2 has voted for the second.
_LATE_REQUEST = _script(
    f"{_THREE} 0.9 slow 1 2 1.5; 1 put x 1; 1.01 crash 1; 2.1 slow 2 3 0.1; 2.15 time_out 3"
)
_LATE_REQUEST_TO_FOLLOWER = _script(f"{_THREE} 0.9 slow 1 2 3; 1 put x 1; 1.01 crash 1; 4.5 put x 2")

# Both survivors need each other's vote, and their requests cross if they time out together.
_SPLIT_VOTES = _script("0 cluster 3; 0 crash 3; 0 slow 1 2 0.12")
_HICCUPS = _script(f"{_FIVE} 1 cut 1; 1.7 heal; 2 cut 1; 2.7 heal; 3 cut 1; 3.7 heal; 4 crash 1")

_TWO_CANDIDATES = _script("0 cluster 3; 0.01 cut 1 3; 0.05 time_out 1; 0.05 time_out 3; 1 heal")
_CANDIDATES_MEET = _script("0 cluster 3; 0 crash 3; 0.05 time_out 1; 0.05 time_out 2")
# The voter is restarted, so that it has forgotten its leader and listens to the candidate at once.
_SHORT_LOG_CAMPAIGNS = _script(
    f"{_THREE} 0.9 cut 3; 1 put x 1; 1.3 crash 1; 1.3 crash 2; 1.5 heal; 1.5 restart 2; 1.5 time_out 3"
)
# n1 collects entries that are never committed, while n3 commits fewer entries in a later term.
_DIVERGED = f"{_THREE} 1 cut 1; 1.1 put a 1 1; 1.2 put b 2 1; 1.3 put c 3 1;"
_LONG_LOG_CAMPAIGNS = _script(
    f"{_DIVERGED} 2.3 put x 1; 2.6 crash 2; 2.6 crash 3; 2.7 heal; 2.7 restart 2; 2.7 time_out 1; "
    "2.8 time_out 1"
)
_LONG_LOG_IS_REPAIRED = _script(f"{_DIVERGED} 2.6 put x 1; 3 heal")
_LONG_LOG_MEETS_NEXT_LEADER = _script(f"{_DIVERGED} 2.3 heal 1 2; 2.4 transfer 2; 3.2 heal")

_HALVES = _script("0 cluster 4; 0 split 1 2 | 3 4; 0.05 time_out 1; 0.05 time_out 3; 1 heal")
_MINORITY_CAMPAIGNS = _script("0 cluster 5; 0 split 1 2 | 3 4 5; 0.05 time_out 1; 0.05 time_out 3; 1 heal")
_MINORITY_OF_SEVEN = _script(
    "0 cluster 7; 0 split 1 2 3 | 4 5 6 7; 0.05 time_out 1; 0.05 time_out 4; 1 heal; 1 crash 1; 1 crash 2; "
    "1 crash 3"
)
_ALONE = _script("0 cluster 1; 0.5 put x 1")
_PAIR_APART = _script("0 cluster 2; 0 cut 1 2; 0.05 time_out 1; 0.05 time_out 2; 1 heal")
_PAIR = _script("0 cluster 2; 0.05 time_out 1; 1 put x 1")

# A heartbeat is overtaken by an entry, and arrives when only the leader knows that the entry is committed.
_OVERTAKEN = f"{_THREE} 0.9 crash 3; 0.9 slow 1 2 0.6;"
_OVERTAKEN_HEARTBEAT = _script(
    f"{_OVERTAKEN} 1.1 heal; 1.1 put x 1; 1.16 slow 1 2 5; 1.3 crash 1; 1.9 restart 3"
)
_OVERTAKEN_ENTRY = _script(f"{_OVERTAKEN} 1 put x 1; 1.01 heal; 1.05 put y 2; 2 put z 3")

# Figure 8 of the paper: an entry of an earlier term reaches a majority, and is overwritten all the same.
_FIGURE_8 = _script(
    "0 cluster 5 single_entries; 0.05 time_out 1; 1 split 1 2 | 3 | 4 | 5; 1.1 put x 1 1; 1.4 crash 1; "
    "2.1 split 1 2 | 3 4 5; 2.1 time_out 5; 2.27 cut 5; 2.4 crash 5; 2.6 split 1 2 3 | 4 | 5; 2.6 restart 1; "
    "2.7 time_out 1; 2.95 time_out 1; 3.15 slow 1 3 0.2; 4.05 crash 1; 4.05 split 1 2 | 3 | 4 | 5; "
    "4.4 restart 5; 5.5 split 1 2 | 3 4 5; 5.5 time_out 5; 5.75 time_out 5; 7 heal; 7.2 restart 1"
)
# The other ending of figure 8: the entry of the earlier term wins, and replaces one of a later term.
_EARLIER_TERM_WINS = _script(
    "0 cluster 5 single_entries; 0.05 time_out 1; 1 split 1 2 | 3 | 4 | 5; 1.1 put x 1 1; 1.4 crash 1; "
    "2.1 split 1 2 | 3 4 5; 2.1 time_out 5; 2.27 cut 5; 2.4 crash 5; 2.6 split 1 2 3 | 4 | 5; 2.6 restart 1; "
    "2.7 time_out 1; 2.95 time_out 1; 4 heal; 4 restart 5"
)
_MINORITY_WRITES = _script(f"{_FIVE} 1 split 1 2 | 3 4 5; 1.1 put x 1 1; 3.5 heal")
_INHERITED_ENTRY = _script(f"{_THREE} 1 put x 1; 1.055 crash 1")

_LEARNERS = f"{_THREE} 0.6 learn 4 5 6;"
_OLD_VOTERS_LEFT_OUT = _script(
    f"{_LEARNERS} 1.49 split 1 4 5 6 | 2 3; 1.5 replace 4 5 6 | 1 2 3; 1.55 put x 1; 4 heal"
)
# The old voters learn of the joint configuration, but not of the new one that follows it.
_OLD_VOTERS_STAY_JOINT = _script(
    f"{_LEARNERS} 1.4 slow 1 2 0.2; 1.4 slow 1 3 0.2; 1.5 replace 4 5 6 | 1 2 3; "
    "2.1 split 1 4 5 6 | 2 3; 4.5 heal"
)
# The same, but the two old voters stay, and are a minority of the five new ones.
_FEW_VOTERS_STAY_JOINT = _script(
    f"{_LEARNERS} 1.4 slow 1 2 0.2; 1.4 slow 1 3 0.2; 1.5 replace 4 5 6 | 1; "
    "2.1 split 1 4 5 6 | 2 3; 4.5 heal"
)
_REPLACEMENT_WITH_FAILURES = _script(
    f"{_LEARNERS} 1.4 crash 3; 1.4 crash 6; 1.5 replace 4 5 6 | 2 3; 2.5 put x 1"
)
_JOINT_HALVES = _script(
    "0 cluster 4; 0.05 time_out 1; 0.6 learn 5 6; 1.5 replace 5 6 | 2 4; 1.505 crash 1; "
    "1.6 split 1 2 5 | 3 4 6; 1.7 restart 1; 4.5 heal"
)

_SNAPSHOT_DURING_WRITES = _script(
    f"{_THREE} 1 put x 1; 1.5 snapshot 2 0.1; 1.52 put x 2; 1.56 put x 3; 2.5 snapshot 1 0.1; 2.52 put x 4"
)
_SNAPSHOT_OF_NEW_LEADER = _script(
    f"{_THREE} 0.9 slow 1 2 0.2; 0.9 slow 2 3 0.2; 1.2 transfer 2; 2.1 snapshot 2 0.1"
)


def _writes(member: int, start: float, number: int) -> str:
    return "".join(f" {start + 0.06 * each:.2f} put k{member} {each} {member};" for each in range(number))


# Each write arrives before the previous one can be committed.
_STEADY_WRITES = _script("0 cluster 3" + "".join(f"; {2.5 + 0.04 * n:.2f} put x {n}" for n in range(25)))

_SHORT_LOGS = "0 cluster 3 short_logs; 0.05 time_out 1;"
_SNAPSHOT_FOR_SHORT_LOG = _script(f"{_SHORT_LOGS} 0.9 crash 3; {_writes(1, 2, 8)} 3 restart 3")
_SNAPSHOT_FOR_DIVERGED_LOG = _script(
    f"{_SHORT_LOGS} 1 cut 1; {_writes(1, 1.05, 10)} {_writes(2, 3.3, 6)} 4 heal"
)

# n2 lacks an entry, so it rejects the winner's first request. Then the other candidate's request arrives.
_LATE_CANDIDATE = _script(
    f"{_THREE} 0.9 crash 2; 1 put x 1; 1.3 crash 1; 1.3 crash 3; 1.4 cut 1 3; 1.5 restart 1; 1.5 restart 2; "
    "1.5 restart 3; 1.5 time_out 1; 1.5 time_out 3; 1.551 slow 2 3 0.15; 1.62 heal 2 3; 1.65 slow 1 2 0.3; "
    "3 heal"
)
# The reply to a heartbeat arrives after the leader has sent an entry, which is then lost.
_REPLY_BEFORE_ENTRY = _script(
    f"{_THREE} 0.9 crash 3; 0.9 slow 1 2 0.3; 2 put x 1; 2.3 cut 1; 2.3 crash 1; 2.4 restart 3"
)

AIMED: dict[str, tuple[Scenario, ...]] = {
    "handle_term": (_CALM, _FAILOVER, _LATE_REQUEST, _LATE_REQUEST_TO_FOLLOWER, _LONG_LOG_IS_REPAIRED),
    "election_timeout": (_CALM, _SPLIT_VOTES, _FAILOVER, _HICCUPS),
    "grant_vote": (_TWO_CANDIDATES, _CANDIDATES_MEET, _SHORT_LOG_CAMPAIGNS, _FAILOVER),
    "is_up_to_date": (_CALM, _SHORT_LOG_CAMPAIGNS, _LONG_LOG_CAMPAIGNS, _FAILOVER),
    "majority": (
        _MINORITY_CAMPAIGNS,
        _HALVES,
        _TWO_OF_FIVE_FAIL,
        _FAILOVER,
        _ONE_OF_FOUR_FAILS,
        _MINORITY_OF_SEVEN,
        _PAIR_APART,
        _PAIR,
        _ALONE,
    ),
    "log_matches": (
        _CALM,
        _LONG_LOG_MEETS_NEXT_LEADER,
        _LAGGING_FOLLOWER,
        _LONG_LOG_IS_REPAIRED,
        _NEWCOMER,
        _EARLIER_TERM_WINS,
    ),
    "repair_log": (
        _OVERTAKEN_HEARTBEAT,
        _OVERTAKEN_ENTRY,
        _LONG_LOG_IS_REPAIRED,
        _LAGGING_FOLLOWER,
        _NEWCOMER,
        _EARLIER_TERM_WINS,
    ),
    "new_commit_index": (
        _MINORITY_WRITES,
        _FIGURE_8,
        _TWO_OF_FIVE_FAIL,
        _FOLLOWER_FAILS,
        _INHERITED_ENTRY,
        _ONE_OF_FOUR_FAILS,
        _NEWCOMER,
        _ALONE,
        _STEADY_WRITES,
    ),
    "joint_quorum": (
        _OLD_VOTERS_LEFT_OUT,
        _OLD_VOTERS_STAY_JOINT,
        _REPLACEMENT_WITH_FAILURES,
        _JOINT_HALVES,
        _FEW_VOTERS_STAY_JOINT,
    ),
    "entries_after_snapshot": (
        _SNAPSHOT_DURING_WRITES,
        _SNAPSHOT_OF_NEW_LEADER,
        _SNAPSHOT_FOR_SHORT_LOG,
        _SNAPSHOT_FOR_DIVERGED_LOG,
    ),
    "resets_timer": (_CALM, _FAILOVER, _LATE_REQUEST_TO_FOLLOWER),
    "clears_vote": (_LATE_CANDIDATE, _FAILOVER, _CANDIDATES_MEET),
    "follower_commit_index": (
        _LONG_LOG_IS_REPAIRED,
        _MINORITY_WRITES,
        _LAGGING_FOLLOWER,
        _CALM,
        _STEADY_WRITES,
    ),
    "progress_after_reply": (
        _REPLY_BEFORE_ENTRY,
        _OVERTAKEN_ENTRY,
        _LAGGING_FOLLOWER,
        _LONG_LOG_MEETS_NEXT_LEADER,
        _NEWCOMER,
        _STEADY_WRITES,
    ),
    TOGETHER: (_FIGURE_8, _LONG_LOG_CAMPAIGNS, _OLD_VOTERS_STAY_JOINT, _SNAPSHOT_FOR_DIVERGED_LOG),
}
"""The aimed scenarios of each verdict."""

_RANDOM_SECONDS = 7
_RANDOM_COMMANDS = 24


def random_scenario(name: str, number: int) -> Scenario:
    """Return a few seconds of random faults and writes, after which all faults are repaired.

    Args:
        name: the verdict that the scenario is for. Each gets other scenarios, in which its function is used.
    """
    draws = count()

    def pick[Option](options: Sequence[Option]) -> Option:
        # The methods of `random.Random` may change between versions of Python.
        digest = blake2b(f"{name} {number} {next(draws)}".encode(), digest_size=4).digest()
        return options[int.from_bytes(digest) % len(options)]

    size = pick((3, 3, 4, 5))
    options = ("short_logs",) if name == "entries_after_snapshot" else ("", "short_logs", "single_entries")
    commands = [(0.0, f"cluster {size} {pick(options)}".strip())]
    replacements = []
    if name in ("joint_quorum", TOGETHER):
        commands += [(0.05, "time_out 1"), (0.6, f"learn {size + 1} {size + 2}")]
        replacements = [f"replace {size + 1} {size + 2} | {leaving}" for leaving in ("1", "2 3", "1 2")]
        size += 2
    members = range(1, size + 1)
    for serial in range(_RANDOM_COMMANDS):
        one = pick(members)
        other = pick([member for member in members if member != one])
        rest = " ".join(str(member) for member in members if member not in (one, other))
        texts = [
            *[f"put x {serial}", f"put y {serial} {one}"] * 3,
            *[f"restart {one}", f"restart {other}", "heal", "heal"],
            *[
                f"crash {one}",
                f"power_cut {one}",
                f"cut {one}",
                f"cut {one} {other}",
                f"split {one} {other} | {rest}",
            ],
            *[f"slow {one} {other} 0.3", f"time_out {one}", f"transfer {one}", f"snapshot {one} 0.1"],
            *replacements,
        ]
        commands.append((pick(range(100, 100 * _RANDOM_SECONDS)) / 100, pick(texts)))
    crashed = sorted({text.split()[1] for _, text in commands if text.startswith(("crash", "power_cut"))})
    commands += [(_RANDOM_SECONDS, text) for text in ("heal", *(f"restart {member}" for member in crashed))]
    return Scenario(tuple(sorted(commands, key=lambda command: command[0])), seed=number)
