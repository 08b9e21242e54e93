"""Right and wrong answers to the exercises, as the bodies of their functions."""

import inspect
import textwrap

from oarlock.lab.exercises import template
from oarlock.lab.exercises.trial import (
    APPEND_ONLY,
    COMMITS_LAST,
    NO_WAY_BACK,
    PATIENCE,
    PROGRESS,
    RIGHTFUL_LEADER,
)
from oarlock.lab.safety import (
    ELECTION_SAFETY,
    INVARIANTS,
    LEADER_COMPLETENESS,
    LOG_MATCHING,
    STATE_MACHINE_SAFETY,
)


def file_with(**bodies: str) -> str:
    """Return the learner's file, with these functions filled in."""
    source = inspect.getsource(template)
    for name, body in bodies.items():
        before, header, after = source.partition(f"def {name}(")
        filled = textwrap.indent(textwrap.dedent(body).strip("\n"), "    ")
        source = before + header + after.replace("    raise NotImplementedError", filled, 1)
    return source


RIGHT = {
    "handle_term": (
        """
        if message_term == current_term:
            return "process"
        return "reject" if message_term < current_term else "adopt"
        """,
        """
        sign = (message_term > current_term) - (message_term < current_term)
        return ["process", "adopt", "reject"][sign]
        """,
    ),
    "election_timeout": (
        "return minimum + chance * minimum / 2",
        "return minimum * (3 - 2 * chance)",
        "import random\nreturn random.uniform(minimum, 2 * minimum)",
    ),
    "grant_vote": (
        "return up_to_date and (voted_for is None or voted_for == candidate)",
        """
        if voted_for is not None and voted_for != candidate:
            return False
        return up_to_date
        """,
    ),
    "is_up_to_date": (
        """
        if candidate_term != voter_term:
            return candidate_term > voter_term
        return candidate_index >= voter_index
        """,
        "return not [voter_term, voter_index] > [candidate_term, candidate_index]",
    ),
    "majority": (
        "return size - (size - 1) // 2",
        "return next(count for count in range(size + 1) if 2 * count > size)",
    ),
    "log_matches": (
        "return log[prev_index : prev_index + 1] == [prev_term]",
        """
        try:
            return prev_index == 0 or log[prev_index] == prev_term
        except IndexError:
            return False
        """,
    ),
    "repair_log": (
        """
        for index, term in enumerate(entries, prev_index + 1):
            if index < len(log) and log[index] != term:
                del log[index:]
            if index == len(log):
                log.append(term)
        return log
        """,
        """
        leaders = log[: prev_index + 1] + entries
        conflict = any(mine != theirs for mine, theirs in zip(log, leaders))
        return leaders if conflict or len(leaders) > len(log) else log
        """,
    ),
    "new_commit_index": (
        """
        for index in range(len(log) - 1, commit_index, -1):
            copies = sum(match >= index for match in match_indexes)
            if log[index] == current_term and copies >= majority(len(match_indexes)):
                return index
        return commit_index
        """,
        """
        match_indexes.sort()
        index = match_indexes[(len(match_indexes) - 1) // 2]
        return max(commit_index, index) if log[index] == current_term else commit_index
        """,
    ),
    "joint_quorum": (
        "return len(agreeing & old) > len(old) / 2 and len(agreeing & new) > len(new) / 2",
        "return all(len(group & agreeing) > len(group - agreeing) for group in (old, new))",
    ),
    "entries_after_snapshot": (
        """
        if snapshot_index < len(log) and log[snapshot_index] == snapshot_term:
            return log[snapshot_index + 1 :]
        return []
        """,
        """
        last, *rest = log[snapshot_index:] or [None]
        return rest if last == snapshot_term else []
        """,
    ),
    "resets_timer": (
        'return accepted or (request == "AppendEntries" and message_term >= current_term)',
        """
        if message_term < current_term:
            return False
        return request != "RequestVote" or accepted
        """,
    ),
    "clears_vote": ("return new_term != current_term", "return current_term < new_term"),
    "follower_commit_index": (
        """
        last_new = prev_index + len(entries)
        return leader_commit if leader_commit < last_new else last_new
        """,
        "return min(leader_commit, prev_index + len(entries), len(log) - 1)",
    ),
    "progress_after_reply": (
        """
        if not success:
            return match_index, max(1, next_index - 1)
        stored = max(match_index, prev_index + len(entries))
        return stored, stored + 1
        """,
        """
        if prev_index != next_index - 1:
            return match_index, next_index
        if success:
            return prev_index + len(entries), next_index + len(entries)
        return match_index, match_index + 1
        """,
    ),
}

_MEDIAN = "index = sorted(match_indexes)[(len(match_indexes) - 1) // 2]\n"
_IF_OWN_TERM = "return index if index > commit_index and log[index] == current_term else commit_index"
COUNTS_OLD_TERMS = _MEDIAN + "return max(commit_index, index)"
TRUNCATES_EARLIER_TERMS = """
for index, term in enumerate(entries, prev_index + 1):
    if index < len(log) and log[index] < term:
        del log[index:]
    if index >= len(log):
        log.append(term)
return log
"""
_IF_REJECTED = "if not success:\n    return match_index, max(1, min(next_index, prev_index))\n"

WRONG = {
    "handle_term": {
        "never rejects": ('return "adopt" if message_term > current_term else "process"', RIGHTFUL_LEADER),
        "never adopts": ('return "reject" if message_term < current_term else "process"', PROGRESS),
        "adopts its own term": ('return "adopt" if message_term >= current_term else "reject"', PROGRESS),
        "adopts any term": ('return "process" if message_term == current_term else "adopt"', INVARIANTS),
        "always refuses": ('return "reject"', PROGRESS),
    },
    "election_timeout": {
        "is not random": ("return 1.5 * minimum", PROGRESS),
        "is hardly random": ("return minimum + chance / 1000", PROGRESS),
        "has no minimum": ("return 2 * minimum * chance", PATIENCE),
        "is centred on the minimum": ("return minimum * (0.5 + chance)", PATIENCE),
        "returns milliseconds": ("return 150 + 150 * chance", PROGRESS),
    },
    "grant_vote": {
        "votes twice": ("return up_to_date", ELECTION_SAFETY),
        "ignores the log": ("return voted_for in (None, candidate)", LEADER_COMPLETENESS),
        "takes either condition": ("return voted_for is None or up_to_date", ELECTION_SAFETY),
        "always refuses": ("return False", PROGRESS),
    },
    "is_up_to_date": {
        "compares lengths before terms": (
            "return (candidate_index, candidate_term) >= (voter_index, voter_term)",
            LEADER_COMPLETENESS,
        ),
        "compares only terms": ("return candidate_term >= voter_term", LEADER_COMPLETENESS),
        "takes either comparison": (
            "return candidate_term > voter_term or candidate_index >= voter_index",
            LEADER_COMPLETENESS,
        ),
        "demands both": ("return candidate_term >= voter_term and candidate_index >= voter_index", PROGRESS),
        "demands a better log": (
            "return (candidate_term, candidate_index) > (voter_term, voter_index)",
            PROGRESS,
        ),
    },
    "majority": {
        "rounds down": ("return size // 2", ELECTION_SAFETY),
        "accepts half": ("return (size + 1) // 2", ELECTION_SAFETY),
        "rounds up and adds one": ("return (size + 1) // 2 + 1", PROGRESS),
        "demands all": ("return size", PROGRESS),
        "lets one of two decide": ("return size // 2 + 1 if size > 2 else 1", ELECTION_SAFETY),
    },
    "log_matches": {
        "ignores the term": ("return prev_index < len(log)", LOG_MATCHING),
        "accepts a gap": ("return prev_index >= len(log) or log[prev_index] == prev_term", INVARIANTS),
        "accepts earlier terms": (
            "return prev_index < len(log) and log[prev_index] <= prev_term",
            LOG_MATCHING,
        ),
        "accepts later terms": (
            "return prev_index < len(log) and log[prev_index] >= prev_term",
            STATE_MACHINE_SAFETY,
        ),
        "only looks at the end": ("return (len(log) - 1, log[-1]) == (prev_index, prev_term)", PROGRESS),
        "always refuses": ("return False", PROGRESS),
    },
    "repair_log": {
        "truncates on every append": ("return log[: prev_index + 1] + entries", LEADER_COMPLETENESS),
        "truncates except on heartbeats": (
            "return log[: prev_index + 1] + entries if entries else log",
            COMMITS_LAST,
        ),
        "never truncates": ("return log + entries[len(log) - prev_index - 1 :]", STATE_MACHINE_SAFETY),
        "truncates only earlier terms": (TRUNCATES_EARLIER_TERMS, STATE_MACHINE_SAFETY),
        "keeps what follows a conflict": (
            "log[prev_index + 1 : prev_index + 1 + len(entries)] = entries\nreturn log",
            LOG_MATCHING,
        ),
    },
    "new_commit_index": {
        "commits an old term by counting": (COUNTS_OLD_TERMS, LEADER_COMPLETENESS),
        "commits what anyone has": ("index = max(match_indexes)\n" + _IF_OWN_TERM, LEADER_COMPLETENESS),
        "forgets to sort": (
            "index = match_indexes[(len(match_indexes) - 1) // 2]\n" + _IF_OWN_TERM,
            PROGRESS,
        ),
        "waits for all": ("index = min(match_indexes)\n" + _IF_OWN_TERM, PROGRESS),
        "goes back": (_MEDIAN + "return index if log[index] == current_term else 0", NO_WAY_BACK),
        "stops at an old term": (
            _MEDIAN + "return max(commit_index, index) if log[commit_index + 1 :][:1] == [current_term] "
            "else commit_index",
            PROGRESS,
        ),
    },
    "joint_quorum": {
        "asks only the new": ("return 2 * len(agreeing & new) > len(new)", ELECTION_SAFETY),
        "asks only the old": ("return 2 * len(agreeing & old) > len(old)", ELECTION_SAFETY),
        "counts all as one group": ("return 2 * len(agreeing) > len(old | new)", ELECTION_SAFETY),
        "accepts half": (
            "return all(2 * len(agreeing & group) >= len(group) for group in (old, new))",
            ELECTION_SAFETY,
        ),
        "counts both by the old size": (
            "return all(len(agreeing & group) > len(old) // 2 for group in (old, new))",
            ELECTION_SAFETY,
        ),
        "demands all": ("return agreeing >= old | new", PROGRESS),
    },
    "entries_after_snapshot": {
        "discards everything": ("return []", COMMITS_LAST),
        "ignores the term": ("return log[snapshot_index + 1 :]", STATE_MACHINE_SAFETY),
        "discards one too many": (
            "return log[snapshot_index + 2 :] if log_matches(log, snapshot_index, snapshot_term) else []",
            COMMITS_LAST,
        ),
        "compares the last term": (
            "return log[snapshot_index + 1 :] if log[-1] == snapshot_term else []",
            APPEND_ONLY,
        ),
    },
    "resets_timer": {
        "never resets": ("return False", PATIENCE),
        "resets only for votes": ('return request == "RequestVote" and accepted', PATIENCE),
    },
    "clears_vote": {
        "always clears": ("return True", ELECTION_SAFETY),
        "never clears": ("return False", PROGRESS),
    },
    "follower_commit_index": {
        "stops at the end of its log": ("return min(leader_commit, len(log) - 1)", STATE_MACHINE_SAFETY),
        "commits what it has stored": ("return prev_index + len(entries)", LEADER_COMPLETENESS),
        "never commits": ("return 0", PROGRESS),
    },
    "progress_after_reply": {
        "counts the leader's whole log": (
            _IF_REJECTED + "return len(log) - 1, len(log)",
            LEADER_COMPLETENESS,
        ),
        "counts all that was sent since": (
            _IF_REJECTED + "last = max(next_index - 1, prev_index + len(entries))\nreturn last, last + 1",
            LEADER_COMPLETENESS,
        ),
        "believes a stale reply": (
            _IF_REJECTED + "return prev_index + len(entries), prev_index + len(entries) + 1",
            NO_WAY_BACK,
        ),
        "never goes back": (
            "stored = max(match_index, prev_index + len(entries)) if success else match_index\n"
            "return stored, max(next_index, stored + 1)",
            PROGRESS,
        ),
    },
}
"""For each exercise, plausible mistakes with the property that each violates."""
