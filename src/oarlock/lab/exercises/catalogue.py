"""The exercises: which lines of the core each function replaces, and which results it may return.

The edits call `oarlock.lab.exercises.adapter.Adapter`, which is named `learner` in the edited code.
"""

import math
from collections.abc import Callable
from typing import Any

import msgspec

from oarlock.lab.rules import Edit


class Returns(msgspec.Struct, frozen=True):
    """The values that a function may return."""

    description: str
    accepts: Callable[[Any], bool]


class Exercise(msgspec.Struct, frozen=True):
    """One function of the learner's file."""

    name: str
    title: str
    returns: Returns
    edits: tuple[Edit, ...]
    has_one_answer: bool = True
    """Whether the paper prescribes the result, so that a verdict can show it."""


_BOOL = Returns("True or False", lambda result: type(result) is bool)
_INT = Returns("an int", lambda result: type(result) is int and abs(result) < 1 << 63)
_TERMS = Returns("a list of terms", lambda result: type(result) is list and all(map(_INT.accepts, result)))
_INDEXES = Returns(
    "a tuple of two ints",
    lambda result: type(result) is tuple and len(result) == 2 and all(map(_INT.accepts, result)),
)
_SECONDS = Returns(
    "a positive number of seconds",
    lambda result: (type(result) is float or _INT.accepts(result)) and 0 < result < math.inf,
)
_ACTION = Returns(
    '"process", "adopt" or "reject"',
    lambda result: type(result) is str and result in ("process", "adopt", "reject"),
)

_EXERCISES = (
    Exercise(
        "handle_term",
        "Terms",
        _ACTION,
        (
            Edit(
                "raft.Raft.step",
                "if message.term > self.term:",
                "if (action := learner.handle_term(self, message)) == 'adopt':",
            ),
            Edit("raft.Raft.step", "elif message.term < self.term and", "elif action == 'reject' and"),
        ),
    ),
    Exercise(
        "election_timeout",
        "The election timer",
        _SECONDS,
        (
            Edit(
                "election_timer.ElectionTimer._wait",
                "shortest * (1 + self._random.random())",
                "learner.election_timeout(self._config.id, shortest, self._random.random())",
            ),
        ),
        has_one_answer=False,
    ),
    Exercise(
        "grant_vote",
        "Granting a vote",
        _BOOL,
        (
            Edit(
                "votes.request_vote",
                "if raft.voted_for not in (NOBODY, message.sender):",
                "if (refusal := learner.refusal(raft, message, raft.voted_for)) is Reason.ALREADY_VOTED:",
            ),
            Edit("votes.request_vote", "elif log_is_behind(raft, message):", "elif refusal:"),
            # A pre-vote asks about the next term, in which the member has not voted yet.
            Edit(
                "pre_vote.handle_request",
                "votes.log_is_behind(raft, message)",
                "learner.refusal(raft, message, NOBODY)",
            ),
        ),
    ),
    Exercise(
        "is_up_to_date",
        "The up-to-date check",
        _BOOL,
        (
            Edit(
                "votes.log_is_behind",
                "raft.log.up_to_date(message.last_log_index, message.last_log_term)",
                "learner.is_up_to_date(raft, message)",
            ),
        ),
    ),
    Exercise(
        "majority",
        "Counting a majority",
        _INT,
        (Edit("quorum.majority", "size // 2 + 1", "learner.majority(size)"),),
    ),
    Exercise(
        "log_matches",
        "The consistency check",
        _BOOL,
        (
            Edit(
                "follower.append_entries",
                "raft.log.term_at(message.previous_index) != message.previous_term",
                "not learner.log_matches(raft, message)",
            ),
        ),
    ),
    Exercise(
        "repair_log",
        "Repairing a log",
        _TERMS,
        (Edit("follower.accept", "_store_entries(raft, message)", "learner.repair_log(raft, message)"),),
    ),
    Exercise(
        "new_commit_index",
        "The commit rule",
        _INT,
        (
            Edit(
                "leader.advance_commit",
                "agreed(raft.configuration, matches, 0)",
                "learner.new_commit_index(raft, matches)",
            ),
            Edit("leader.advance_commit", " or raft.log.term_at(index) != raft.term", ""),
        ),
    ),
    Exercise(
        "joint_quorum",
        "A joint quorum",
        _BOOL,
        (
            Edit(
                "quorum.agreed",
                "min(value, _agreed_half(configuration.outgoing, values, default))",
                "learner.jointly_agreed(configuration, values, default)",
            ),
            Edit(
                "quorum.vote_result",
                "halves.append(_vote_half(configuration.outgoing, votes))",
                "return learner.joint_vote_result(configuration, votes)",
            ),
        ),
    ),
    Exercise(
        "entries_after_snapshot",
        "Snapshots",
        _TERMS,
        (
            Edit(
                "snapshots._covered",
                "raft.log.term_at(snapshot.index) == snapshot.term",
                "learner.keeps_log(raft, snapshot)",
            ),
            Edit(
                "snapshots.SnapshotState.taken",
                "self.describing = 0",
                "self.describing = 0; learner.snapshot_taken(raft, stored.snapshot)",
            ),
        ),
    ),
    Exercise(
        "resets_timer",
        "Resetting the timer",
        _BOOL,
        (
            Edit("raft.Raft.step", "self.now = now", "self.now = now; learner.message_arrives(self)"),
            Edit(
                "follower._handle_append_entries",
                "_on_leader_contact(raft, message.sender)",
                "_on_leader_contact(raft, message.sender); learner.leader_heard(raft, message)",
            ),
            Edit("votes.request_vote", "raft.rearm_election()", "learner.answered(raft, message, True)"),
            Edit("votes.reject", "text = reason", "learner.answered(raft, message, False); text = reason"),
            Edit(
                "term_rule.reject_stale", "raft.send(", "learner.answered(raft, message, False); raft.send("
            ),
        ),
    ),
    Exercise(
        "clears_vote",
        "Clearing the vote",
        _BOOL,
        (
            Edit("raft.Raft.become_follower", "self.voted_for = NOBODY", "pass"),
            Edit("raft.Raft.become_follower", "changed = ", "learner.clear_vote(self, term); changed = "),
        ),
    ),
    Exercise(
        "follower_commit_index",
        "A follower's commit",
        _INT,
        (
            Edit(
                "follower.accept",
                "min(message.commit_index, match_index)",
                "learner.follower_commit_index(raft, message)",
            ),
        ),
    ),
    Exercise(
        "progress_after_reply",
        "Handling a reply",
        _INDEXES,
        (
            Edit(
                "leader._handle_reply",
                "if message.success:",
                "if learner.handles_reply(progress, message):\n"
                "            learner.handle_reply(raft, progress, message)\n"
                "        elif message.success:",
            ),
        ),
        has_one_answer=False,
    ),
)

EXERCISES = {exercise.name: exercise for exercise in _EXERCISES}
"""All exercises by the name of their function, in the order of the learner's file."""
