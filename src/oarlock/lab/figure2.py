"""Maps each trace event to the Raft rule that caused it: a rule in the paper's Figure 2, or an extension."""

from oarlock.raft import trace
from oarlock.raft.raft import Raft
from oarlock.raft.reasons import Reason


def rule_of(event: trace.Event, raft: Raft) -> tuple[str, str]:
    """Return a reference to the Raft rule that caused a trace event, and a paraphrase of that rule."""
    leads = raft.leading is not None
    match event:
        case trace.RoleChanged():
            return _role_rule(event)
        case trace.VoteCast(cause=Reason.LEADER_ALIVE | Reason.LEASE_HELD):
            return _extension("4.2.3"), "While a leader may still be active, support no other candidate."
        case trace.VoteCast(pre=True):
            return _extension("9.6"), (
                "Answer a pre-vote as you would answer RequestVote in Figure 2, but record nothing: yes only "
                "if the proposed term is new and the sender's log is at least as up to date as yours."
            )
        case trace.VoteCast():
            return "Figure 2, RequestVote", (
                "Deny a request from an earlier term. Otherwise grant it, provided that you have not voted "
                "for another candidate in this term and its log is at least as up to date as yours."
            )
        case trace.EntriesAppended() if leads:
            return "Figure 2, leaders", (
                "Append each client command to your own log, and send every follower the entries from its "
                "next_index on. (No-ops and membership changes are appended in the same way.)"
            )
        case trace.EntriesAppended():
            return "Figure 2, AppendEntries", (
                "If your log contains the entry that precedes the new ones, append those that you lack."
            )
        case trace.MessageQueued():
            return "Figure 2, AppendEntries", (
                "Reject a message from an earlier term. Also reject it if your log lacks the entry that "
                "precedes the new ones, or has one from a different term at that index."
            )
        case trace.LogTruncated():
            return "Figure 2, AppendEntries", (
                "If one of your entries has the same index as a new entry but a different term, remove it "
                "and everything after it."
            )
        case trace.Committed() if leads:
            return "Figure 2, leaders", (
                "Move the commit index to the highest index that match_index shows to be on a majority, "
                "provided that the entry at that index is from your own term."
            )
        case trace.Committed():
            return "Figure 2, AppendEntries", (
                "Adopt the leader's commit index, but not beyond the last entry that this message confirms."
            )
        case trace.ConfigurationChanged():
            return _extension("4.1"), "Use the latest configuration in your log, committed or not."
        case trace.SnapshotTaken() | trace.SnapshotInstalled():
            return _extension("5.1"), (
                "A snapshot of the state machine replaces the log up to its index. A follower that needs "
                "discarded entries receives the snapshot instead."
            )
        case _:
            return _extension("3.10"), (
                "To transfer leadership, stop accepting commands, bring the target up to date, and tell it "
                "to campaign. Abort if that takes longer than an election timeout."
            )


def _role_rule(event: trace.RoleChanged) -> tuple[str, str]:
    match event.role, event.cause:
        case "pre-candidate", _:
            return "Figure 2, followers", (
                "If the election timer expires before you hear from a leader or grant a vote, campaign. "
                "(This core holds a pre-vote first: dissertation § 9.6.)"
            )
        case "candidate", _:
            return "Figure 2, candidates", (
                "To campaign, move to the next term, vote for yourself, restart the election timer, and "
                "request the other members' votes."
            )
        case "leader", _:
            return "Figure 2, candidates", "Once a majority has voted for you, you are the leader."
        case _, Reason.LEADER_FOUND:
            return "Figure 2, candidates and followers", (
                "AppendEntries in the current term can only come from its leader: follow the sender."
            )
        case _, Reason.LATER_TERM | Reason.OTHER_CANDIDATE | Reason.LEADERSHIP_TRANSFER:
            return "Figure 2, all servers", (
                "When any message carries a later term than yours, adopt that term and be a follower."
            )
        case _, Reason.QUORUM_LOST:
            return _extension("6.2"), "Step down if no majority responds within an election timeout."
        case _, Reason.ELECTION_LOST:
            return _extension("3.4"), "A candidate that can no longer win waits for the next election."
        case _:
            return _extension("4.2.2"), "A leader that was removed, or cannot do its work, steps down."


def _extension(section: str) -> str:
    return f"Beyond Figure 2: dissertation § {section}"
