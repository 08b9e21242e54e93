"""Translates between the core's objects and the plain values of the learner's functions."""

from collections.abc import Callable, Mapping
from typing import Any

from oarlock.lab.exercises.trial import APPEND_ONLY, COMMITS_LAST, NO_WAY_BACK, Trial, Violated
from oarlock.raft import leader, log_changes, votes
from oarlock.raft.messages import AppendEntries, AppendEntriesReply, Message, PreVote, RequestVote
from oarlock.raft.progress import Progress, ProgressState
from oarlock.raft.quorum import VoteResult
from oarlock.raft.raft import Raft
from oarlock.raft.reasons import Reason
from oarlock.raft.roles import Role
from oarlock.raft.types import NOBODY, Configuration, Index, NodeId, Snapshot, Term

Ask = Callable[..., Any]
"""Takes the member that asks, the name of a function and its arguments, and returns the function's result."""


class Adapter:
    """The methods that the edited core calls in place of its own rules.

    Attributes:
        trial: the simulation in progress. It has to be set before the core runs, and so does `ask`.
    """

    trial: Trial
    ask: Ask
    _term_before: Term
    _deadline_before: float
    """The term and the election deadline of the member that handles a message, from before it arrived."""

    def handle_term(self, raft: Raft, message: Message) -> str:
        return str(self.ask(raft.id, "handle_term", raft.term, message.term))

    def election_timeout(self, member: NodeId, minimum: float, chance: float) -> float:
        return float(self.ask(member, "election_timeout", minimum, chance))

    def refusal(self, raft: Raft, message: PreVote | RequestVote, voted_for: NodeId) -> Reason | None:
        """Return why the vote is refused, or None if it is granted."""
        up_to_date = not votes.log_is_behind(raft, message)
        if self.ask(raft.id, "grant_vote", voted_for or None, message.sender, up_to_date):
            return None
        return Reason.LOG_BEHIND if voted_for in (NOBODY, message.sender) else Reason.ALREADY_VOTED

    def is_up_to_date(self, raft: Raft, message: PreVote | RequestVote) -> bool:
        ends = message.last_log_term, message.last_log_index, raft.log.last_term, raft.log.last_index
        return bool(self.ask(raft.id, "is_up_to_date", *ends))

    def majority(self, size: int) -> int:
        if not size:  # a new member that knows no configuration yet
            return 1
        needed: int = self.ask(NOBODY, "majority", size)
        if not 1 <= needed <= size:
            raise Violated(None, f"The result has to be from 1 to {size}, the number of voting members.")
        return needed

    def log_matches(self, raft: Raft, message: AppendEntries) -> bool:
        previous = message.previous_index, message.previous_term
        return bool(self.ask(raft.id, "log_matches", self._terms(raft), *previous))

    def repair_log(self, raft: Raft, message: AppendEntries) -> None:
        """Truncate and extend the log, so that it has the terms that the learner's function returns."""
        before, sent = self._terms(raft), [entry.term for entry in message.entries]
        after = self.ask(raft.id, "repair_log", before, message.previous_index, sent)
        if after[:1] != [0]:
            raise Violated(None, "The result has to be the whole log, beginning with the placeholder 0.")
        shorter = min(len(before), len(after))
        first = next((index for index in range(shorter) if before[index] != after[index]), shorter)
        own = raft.log.slice(max(first, raft.log.first_index), raft.log.last_index)
        known = {(entry.index, entry.term): entry for entry in (*own, *message.entries)}
        self._truncate(raft, first)
        wanted = list(enumerate(after[first:], first))
        for index, term in wanted:
            if (index, term) not in known:
                raise Violated(
                    None,
                    f"n{raft.id} puts an entry of term {term} at index {index}. "
                    "Neither its log nor the request has such an entry there.",
                )
        log_changes.append(raft, [known[each] for each in wanted])

    def new_commit_index(self, raft: Raft, matches: Mapping[NodeId, Index]) -> Index:
        """Ask for the commit index. In joint consensus, ask for each group of voters, and take the lower."""
        log, configuration = self._terms(raft), raft.configuration
        results: list[Index] = []
        for voters in filter(None, (configuration.voters, configuration.outgoing)):
            stored = [matches.get(voter, 0) for voter in voters]
            index = self.ask(raft.id, "new_commit_index", log, raft.term, raft.commit_index, stored)
            if index < raft.commit_index:
                text = f"n{raft.id} lowers its commit index from {raft.commit_index} to {index}."
                raise Violated(NO_WAY_BACK, text)
            if index > raft.log.last_index:
                raise Violated(None, f"The log has no entry {index}: it ends at {raft.log.last_index}.")
            results.append(index)
        return min(results)

    def jointly_agreed[Value: (int, float)](
        self, configuration: Configuration, values: Mapping[NodeId, Value], default: Value
    ) -> Value:
        """Like `oarlock.raft.quorum.agreed`, for a joint configuration."""
        voters = (*configuration.voters, *configuration.outgoing)
        for value in sorted({values.get(voter, default) for voter in voters}, reverse=True):
            if self._is_quorum(
                configuration, {each for each in voters if values.get(each, default) >= value}
            ):
                return value
        return default

    def joint_vote_result(self, configuration: Configuration, cast: Mapping[NodeId, bool]) -> VoteResult:
        """Like `oarlock.raft.quorum.vote_result`, for a joint configuration."""
        voters = {*configuration.voters, *configuration.outgoing}
        if self._is_quorum(configuration, {voter for voter in voters if cast.get(voter)}):
            return VoteResult.WON
        if self._is_quorum(configuration, {voter for voter in voters if cast.get(voter, True)}):
            return VoteResult.PENDING
        return VoteResult.LOST

    def _is_quorum(self, configuration: Configuration, agreeing: set[NodeId]) -> bool:
        old, new = {*configuration.outgoing}, {*configuration.voters}
        return bool(self.ask(NOBODY, "joint_quorum", agreeing, old, new))

    def keeps_log(self, raft: Raft, snapshot: Snapshot) -> bool:
        """Whether a follower keeps its own log, instead of replacing it with the leader's snapshot."""
        if kept := self._kept(raft, snapshot):
            self._truncate(raft, snapshot.index + kept + 1)
            return True
        # If the log ends with the snapshot's last entry, both ways leave no entries.
        return raft.log.ends_with(snapshot.index, snapshot.term)

    def snapshot_taken(self, raft: Raft, snapshot: Snapshot) -> None:
        """Discard the entries after a member's own snapshot that the learner's function does not keep."""
        self._truncate(raft, snapshot.index + self._kept(raft, snapshot) + 1)

    def message_arrives(self, raft: Raft) -> None:
        self._term_before, self._deadline_before = raft.term, raft.timer.deadline

    def leader_heard(self, raft: Raft, message: AppendEntries) -> None:
        """Undo the core's reset of the election timer, unless the learner's function resets it too."""
        compacted = message.previous_index < raft.log.base_index
        accepted = compacted or raft.log.term_at(message.previous_index) == message.previous_term
        if not self._resets_timer(raft, message, accepted):
            raft.timer.deadline = max(raft.now, self._deadline_before)

    def answered(self, raft: Raft, message: Message, accepted: bool) -> None:
        """Reset the election timer after a vote or a refusal, if the learner's function says so."""
        if not isinstance(message, PreVote) and self._resets_timer(raft, message, accepted):
            raft.rearm_election()

    def _resets_timer(self, raft: Raft, message: Message, accepted: bool) -> bool:
        request = type(message).__name__
        return bool(self.ask(raft.id, "resets_timer", request, self._term_before, message.term, accepted))

    def clear_vote(self, raft: Raft, term: Term) -> None:
        role = Role.FOLLOWER if raft.role is Role.PRE_CANDIDATE else raft.role
        if self.ask(raft.id, "clears_vote", role.value, raft.term, term):
            raft.voted_for = NOBODY

    def follower_commit_index(self, raft: Raft, message: AppendEntries) -> Index:
        request = message.previous_index, [entry.term for entry in message.entries], message.commit_index
        index: Index = self.ask(raft.id, "follower_commit_index", self._terms(raft), *request)
        return index

    def handles_reply(self, progress: Progress, reply: AppendEntriesReply) -> bool:
        """Whether a reply is the learner's to handle. Snapshots and requests of earlier terms are not."""
        return progress.state is not ProgressState.SNAPSHOT and (reply.success or reply.match_index > 0)

    def handle_reply(self, raft: Raft, progress: Progress, reply: AppendEntriesReply) -> None:
        match_index, next_index = self._progress_after(raft, progress, reply)
        last = raft.log.last_index
        if match_index < progress.match_index:
            change = f"from {progress.match_index} to {match_index}"
            raise Violated(NO_WAY_BACK, f"n{raft.id} lowers n{reply.sender}'s match index {change}.")
        if match_index > last or not 1 <= next_index <= last + 1:
            text = f"`match_index` can be at most {last}, and `next_index` has to be from 1 to {last + 1}."
            raise Violated(None, text)
        if reply.success or match_index > progress.match_index:
            leader._on_match(raft, reply.sender, progress, match_index)
        if reply.success:
            # The core sends entries without waiting for replies, and does not repeat those in flight.
            progress.next_index = max(progress.next_index, next_index)
        elif next_index != progress.next_index:
            progress.become_probe(next_index)

    def _progress_after(
        self, raft: Raft, progress: Progress, reply: AppendEntriesReply
    ) -> tuple[Index, Index]:
        """Return the learner's new match index and next index."""
        known, (previous, entries) = progress.match_index, self._request(reply)

        def ask(next_index: Index) -> tuple[Index, Index]:
            arguments = self._terms(raft), known, next_index, previous, entries, reply.success
            result: tuple[Index, Index] = self.ask(raft.id, "progress_after_reply", *arguments)
            return result

        result = ask(progress.next_index)
        # The core advances `next_index` when it sends, and the paper's leader only after the reply. A rule
        # that ignores replies to earlier requests is right for the paper's, so it gets that leader's state.
        if reply.success and entries and result[0] == known <= previous < progress.next_index - 1:
            return ask(previous + 1)
        return result

    def _request(self, reply: AppendEntriesReply) -> tuple[Index, list[Term]]:
        """Return the previous index and the entries of a request that has this reply."""
        for request in reversed(self.trial.requests.get((reply.term, reply.sender), [])):
            acknowledged = len(request.entries) if reply.success else 0
            if request.previous_index + acknowledged == reply.match_index:
                return request.previous_index, [entry.term for entry in request.entries]
        return reply.match_index, []  # the follower has stored only a part so far

    def _kept(self, raft: Raft, snapshot: Snapshot) -> int:
        log = self._terms(raft)
        kept = self.ask(raft.id, "entries_after_snapshot", log, snapshot.index, snapshot.term)
        following = log[snapshot.index + 1 :]
        if kept != following[: len(kept)]:
            raise Violated(
                None, f"A member can only keep entries that follow the snapshot, which here are {following}."
            )
        return len(kept)

    def _truncate(self, raft: Raft, index: Index) -> None:
        """Remove the entries from `index` on, if there are any."""
        if index > raft.log.last_index:
            return
        if index <= raft.commit_index:
            raise Violated(COMMITS_LAST, f"n{raft.id} deletes entry {index}, which is committed.")
        if raft.leading is not None:
            raise Violated(APPEND_ONLY, f"n{raft.id} is the leader, and deletes its entry {index}.")
        log_changes.truncate(raft, index)

    def _terms(self, raft: Raft) -> list[Term]:
        """Return a log as the learner sees it: complete, even if the member has compacted it."""
        log = raft.log
        compacted = [self.trial.safety.applied_term(index) for index in range(1, log.first_index)]
        return [0, *compacted, *(entry.term for entry in log.slice(log.first_index, log.last_index))]
