"""The rules and clauses of the life cycle, each with the edit that removes it from the product."""

from collections.abc import Callable
from typing import NamedTuple

from oarlock.monitoring import doctor
from oarlock.node import force_new_cluster, history, quarantine, replace_request, restore, rules
from oarlock.node.bootstrap import is_confirmed
from oarlock.node.force_flag import apply_force_flag
from oarlock.node.high_water_marks import HighWaterMarks
from oarlock.node.history import HistoryTracker
from oarlock.node.instance import MemberInstance
from oarlock.node.node import Node, _first_of
from oarlock.node.replacement import JoinHandler, retry_join
from oarlock.node.suspect_data import stored_suspicion
from oarlock.node.vetting import Vetting
from oarlock.raft import reconfiguration
from oarlock.raft.log import RaftLog
from oarlock.runtime import addresses
from oarlock.runtime.replacement import complete_replacement
from oarlock.transport.handshake import Handshaker
from tests.model.properties import (
    ADDRESSED,
    CAUGHT_UP,
    CONFINED,
    CONNECTED,
    DOUBTED,
    EXITS,
    FILES_KEPT,
    FORCED,
    HEALS,
    KEEPS_ID,
    KEEPS_SERVING,
    KEPT,
    NO_SPLICE,
    NOT_LOST,
    ONE_CLUSTER,
    ONE_DIRECTORY,
    ONE_LOG,
    PASSES,
    SEATS,
    SEPARATE,
    SERVES,
    SETTLES,
    STATE_KEPT,
    STAYS,
    STAYS_OUT,
    TRUSTED,
    UNDISTURBED,
    WAITS,
    YIELDS,
)
from tests.raft.mutation import Mutation


class Clause(NamedTuple):
    name: str
    function: Callable[..., object]
    old: str
    new: str

    @property
    def removal(self) -> Mutation:
        return Mutation(self.name, self.name, self.function, self.old, self.new)


_same, _caller, _peer, _heard, _redundant = (
    rules._same_history,
    rules.yields_to_caller,
    rules.yields_to_peer,
    HighWaterMarks.heard,
    rules.is_redundant,
)
_initial = MemberInstance._initial_configuration

COMPARES_ENTRIES = Clause(
    "another entry at the mark is stale", rules.is_stale, "bool(mark.entry_term)", "False"
)

NEEDED = {
    Clause("histories are compared", rules.relation, "not _same_history(own, peer, known)", "False"): (
        "late volumes",
        ONE_DIRECTORY,
    ),
    Clause("landmarks are compared", rules.relation, "HistoryRelation.FORKED", "HistoryRelation.SAME"): (
        "disk snapshots, one starts late",
        NO_SPLICE,
    ),
    Clause("cluster IDs are compared", _same, "one.cluster_id != other.cluster_id", "False"): (
        "restore by 0.1 beside an old member",
        STAYS,
    ),
    Clause("history IDs are compared", _same, "return one.id == other.id", "return True"): (
        "late volumes, one lags",
        SERVES,
    ),
    Clause("a member knows its own incarnation", _same, "return False  # an initial", "pass  # an initial"): (
        "late volumes, upgraded",
        HEALS,
    ),
    Clause("incarnations are compared", _same, "if agreements := _agreements(one, other):", "if False:"): (
        "late volumes, no ID",
        SERVES,
    ),
    Clause(
        "one incarnation identifies a bootstrap", _same, "return any(agreements)", "return all(agreements)"
    ): ("bootstrap", SERVES),
    Clause("all incarnations identify a restore", _same, "else all(agreements)", "else any(agreements)"): (
        "restore twice",
        TRUSTED,
    ),
    Clause("terms never decrease along a log", rules.has_forked, "first.term > second.term", "False"): (
        "fork and compaction",
        KEPT,
    ),
    Clause("an index has one term", rules.has_forked, "first.term != second.term or", ""): (
        "short fork and compaction",
        KEPT,
    ),
    Clause("an index has one checksum", rules.has_forked, "or 0 != first.checksum != second.checksum", ""): (
        "disk snapshots, one starts late",
        NO_SPLICE,
    ),
    Clause("incarnations are adopted", rules.merged, "dict(peer.incarnations) | ", ""): (
        "late volumes, no ID",
        SERVES,
    ),
    Clause(
        "an upgraded member adopts nothing from a bootstrap",
        rules.merged,
        "Origin.UPGRADE != peer.origin",
        "-1",
    ): ("late volumes, upgraded", HEALS),
    Clause(
        "the first landmark of a term is kept", rules.thinned, "(first, *later[-1:])", "(first, *later)[-1:]"
    ): ("fork and compaction", KEPT),
    Clause("the last landmark of a term is kept", rules.thinned, "(first, *later[-1:])", "(first,)"): (
        "fork and compaction",
        KEPT,
    ),
    Clause(
        "a recovery supersedes one cluster",
        rules.supersedes,
        "cluster_id != old.cluster_id",
        "not cluster_id",
    ): (
        "recover beside a restore",
        STAYS,
    ),
    Clause(
        "a recovery supersedes one history", rules.supersedes, "return history_id == old.id", "return True"
    ): ("recover beside a named history", STAYS),
    Clause(
        "a recovery supersedes members without the ID",
        rules.supersedes,
        "if history_id and old.id:",
        "if True:",
    ): ("recover beside one without the ID", HEALS),
    Clause("a recovery supersedes one bootstrap", rules.supersedes, "any(agreements) or", "True or"): (
        "recover beside another history",
        STAYS,
    ),
    Clause("a recovery supersedes upgraded members", rules.supersedes, " or not agreements", ""): (
        "recover, upgraded",
        HEALS,
    ),
    Clause(
        "a follower compares entries of one term", RaftLog._check_equal, "entry.index > 1 and", "False and"
    ): ("disk snapshots", NO_SPLICE),
    Clause("an earlier term is stale", rules.is_stale, "return own.term < mark.term", "return False"): (
        "stale term",
        ONE_LOG,
    ),
    Clause("a later term is not stale", rules.is_stale, "own.term != mark.term", "own.term < mark.term"): (
        "restarts",
        SERVES,
    ),
    Clause("a forgotten vote is stale", rules.is_stale, "mark.voted and not own.voted", "False"): (
        "stale vote",
        ONE_LOG,
    ),
    Clause("a shorter log is stale", rules.is_stale, "own.last_index < mark.index", "False"): (
        "stale follower",
        SERVES,
    ),
    COMPARES_ENTRIES: (
        "stale tail",
        SERVES,
    ),
    Clause("an unknown entry at the mark is not stale", rules.is_stale, "bool(mark.entry_term)", "True"): (
        "late volumes, no ID",
        SERVES,
    ),
    Clause("a learner claims no address", _caller, " or caller.learner", ""): (
        "rehearsal beside a sole member",
        KEEPS_SERVING,
    ),
    Clause("an unknown learner is rejected", rules.admits, "known or not caller.learner", "True"): (
        "rehearsal beside a sole member",
        SEPARATE,
    ),
    Clause("a known learner is admitted", rules.admits, "known or ", ""): ("lost directories", HEALS),
    Clause("a stale sole member yields", _caller, "return LossCause.SPLIT  #", "return None  #"): (
        "copy of a sole founder",
        ONE_CLUSTER,
    ),
    Clause("a sole member with writes only pauses", Vetting.answer, "self._member.has_writes()", "False"): (
        "leftovers beside a sole member",
        PASSES,
    ),
    Clause("a sole member without writes rejoins", Vetting.answer, " and self._member.has_writes()", ""): (
        "leftovers beside a sole member",
        HEALS,
    ),
    Clause("only a bootstrap yields", _caller, " and ours.origin == Origin.BOOTSTRAP", ""): (
        "restore",
        SERVES,
    ),
    Clause("a sole member yields to a working cluster", _caller, "(caller.has_leader and older)", "False"): (
        "founder at a new address",
        YIELDS,
    ),
    Clause("a sole member needs a leader's claim", _caller, "(caller.has_leader and older)", "older"): (
        "founder of two",
        KEEPS_SERVING,
    ),
    Clause("a younger cluster displaces nobody", _caller, "theirs.began <= ours.began", "True"): (
        "younger cluster",
        KEEPS_SERVING,
    ),
    Clause(
        "a copy is younger than its original", _caller, "theirs.parent != (ours.cluster_id, ours.id)", "True"
    ): ("rehearsal in the first second", KEEPS_SERVING),
    Clause("a new sole member yields to its predecessor", _caller, "(predecessor and own.young)", "False"): (
        "founder of two",
        YIELDS,
    ),
    Clause("a predecessor has to call at once", _caller, " and own.young", ""): (
        "founder of two",
        KEEPS_SERVING,
    ),
    Clause(
        "an empty member yields to no caller with another cluster ID",
        _caller,
        "own.empty and predecessor",
        "own.empty and (caller.has_leader or predecessor)",
    ): ("flags list no running member", PASSES),
    Clause(
        "a member with data yields to no caller",
        _caller,
        "own.empty and predecessor",
        "caller.has_leader or predecessor",
    ): ("late volumes", SERVES),
    Clause("a member with data yields to no peer", _peer, "own.empty and ", ""): ("late volumes", SERVES),
    Clause("an empty member yields only to committed entries", _peer, " and theirs.landmarks:", ":"): (
        "interrupted bootstrap",
        NOT_LOST,
    ),
    Clause("an empty member yields", _peer, "own.empty and theirs.landmarks", "False"): (
        "moved cluster",
        HEALS,
    ),
    Clause("a recovery alone displaces nobody", _peer, " and added and isolated and loses_nothing", ""): (
        "new member beside a recovery",
        KEEPS_ID,
    ),
    Clause("suspect data is kept", quarantine.move_to_quarantine, "_is_blank(extent) or", "True or"): (
        "fork and damage",
        KEPT,
    ),
    Clause("a superseded member yields", _peer, "supersedes(theirs, own.history)", "False"): (
        "recover, upgraded",
        HEALS,
    ),
    Clause("a superseded member waits to be added", _peer, " and added", ""): (
        "recover beside an unaware majority",
        KEEPS_SERVING,
    ),
    Clause("a majority does not yield", _peer, " and isolated", ""): (
        "recover beside an unaware majority",
        UNDISTURBED,
    ),
    Clause("a leader outgrows a recovered member", Vetting.review, "self._raft.extend_log()", "pass"): (
        "recover beside a majority",
        KEEPS_SERVING,
    ),
    Clause("a member with more entries does not yield", _peer, " and loses_nothing", ""): (
        "recover beside a majority",
        KEEPS_SERVING,
    ),
    Clause(
        "a second process is rejected",
        Handshaker._rejection,
        "self._process_of(hello.sender) not in (0, hello.process)",
        "False",
    ): ("running copy", CONNECTED),
    Clause(
        "a moved member dials no stored address",
        addresses.urls_of,
        "if moved:",
        "if False:",
    ): ("clone", CONFINED),
    Clause("a move waits for unlisted members", addresses.move, "if together and", "if False and"): (
        "clone",
        CONFINED,
    ),
    Clause("staleness is stored", rules.is_stored, "LossCause.STALE, ", ""): ("forgetful peers", SERVES),
    Clause("an order is stored", rules.is_stored, ", LossCause.ORDERED", ""): (
        "late log beside another history",
        HEALS,
    ),
    Clause("other suspicions are not stored", rules.is_stored, "return proven", "return True"): (
        "late logs",
        SERVES,
    ),
    Clause("staleness is examined again", rules.still_applies, "cause is LossCause.STALE", "False"): (
        "stale log",
        SERVES,
    ),
    Clause("stale data stays suspect", rules.still_applies, "own is None or is_stale(own, mark)", "False"): (
        "forgetful peers",
        SERVES,
    ),
    Clause("a member returns to its own history", rules.history_to_rejoin, "own is None or", "True or"): (
        "late log beside another history",
        STAYS,
    ),
    Clause("an empty member returns to any history", rules.history_to_rejoin, "LossCause.EMPTY, ", ""): (
        "lost directories",
        HEALS,
    ),
    Clause("a split member returns to any history", rules.history_to_rejoin, "LossCause.SPLIT, ", ""): (
        "sole founder",
        HEALS,
    ),
    Clause("an ordered member returns to any history", rules.history_to_rejoin, ", LossCause.ORDERED", ""): (
        "late log beside another history",
        HEALS,
    ),
    Clause("a recovery takes its parent's members", rules.may_replace, "or supersedes(own, wanted)", ""): (
        "recover beside one without the ID",
        HEALS,
    ),
    Clause(
        "a history takes its own members",
        rules.may_replace,
        "_same_history(HandshakeParty(0, own), HandshakeParty(0, wanted), True)",
        "False",
    ): ("late logs", HEALS),
    Clause("the flag acts once", rules.obeys_force_flag, "not disarmed and ", ""): ("force flag", SERVES),
    Clause("the flag needs silence", rules.obeys_force_flag, " and not others_answer", ""): (
        "force flag",
        SERVES,
    ),
    Clause("a rebuild comes first", rules.remedy, "rebuilt and damaged", "damaged"): ("damage", SERVES),
    Clause("lasting damage is replaced", rules.remedy, "rebuilt and damaged", "False"): ("damage", HEALS),
    Clause("a bug halts", rules.remedy, "entry and entry == failed_before", "False"): ("damage", SETTLES),
    Clause(
        "unreadable data is kept",
        _redundant,
        "return False  # the majority",
        "return extent is None  # the majority",
    ): ("fork and damage", KEPT),
    Clause("data of another history is kept", _redundant, "extent.history.id != current.id or ", ""): (
        "recover the one that lags",
        KEPT,
    ),
    Clause("a state beyond the log is kept", _redundant, " or extent.commit_index > last.index", ""): (
        "fork and damage",
        KEPT,
    ),
    Clause("a fork is kept", _redundant, "has_forked(extent.history.landmarks, landmarks)", "False"): (
        "copy of a sole founder",
        KEPT,
    ),
    Clause("data beyond the shared entries is kept", _redundant, "shared >= last.index or", "True or"): (
        "fork and damage",
        KEPT,
    ),
    Clause("a committed tail is kept", _redundant, " and shared >= max(extent.commit_index, 1)", ""): (
        "fork and damage",
        KEPT,
    ),
    Clause("acknowledgements are marked", _heard, "message.match_index if message.success else 0", "0"): (
        "stale follower",
        SERVES,
    ),
    Clause("a leader's log is marked", _heard, "index = message.stored_index", "index = 0"): (
        "stale leader",
        SERVES,
    ),
    Clause("a granted vote is marked", _heard, "kind is RequestVoteReply and message.granted", "False"): (
        "stale vote",
        ONE_LOG,
    ),
    Clause(
        "a refused vote is not marked",
        _heard,
        "kind is RequestVoteReply and message.granted",
        "kind is RequestVoteReply",
    ): ("restart after a refused vote", SERVES),
    Clause("a later term replaces a mark", _heard, "message.term > known.term", "known is _NONE"): (
        "stale term",
        ONE_LOG,
    ),
    Clause("an entry's term is marked", _heard, "entry_term or 0, known", "0, known"): ("stale tail", SERVES),
    Clause("a leader's entry has no known term", _heard, "kind is not AppendEntries and ", ""): (
        "restarts",
        SERVES,
    ),
    Clause("both other founders confirm", is_confirmed, "confirmations >=", "confirmations + 1 >="): (
        "interrupted bootstrap",
        HEALS,
    ),
    Clause(
        "a follower defends committed entries", RaftLog.check_committed, "index <= self.commit_index", "False"
    ): ("unnoticed copy", KEPT),
    Clause(
        "a follower defends compacted entries", RaftLog.check_committed, "term > self.base_term", "False"
    ): ("fork and compaction", NO_SPLICE),
    Clause(
        "a stranger does not join a history with an ID", _same, "not (theirs if one.id else ours) and", ""
    ): ("late volumes, new ID, first history named", SEPARATE),
    Clause("a member without a history has to be known", _same, " and (known or not one.id)", ""): (
        "late volumes, new ID, second history named",
        SEPARATE,
    ),
    Clause("the ID is adopted", rules.merged, "peer.id and not history.id", "False"): (
        "late volumes, new ID, name not committed",
        SEPARATE,
    ),
    Clause("a replacement is stored", rules.is_stored, "LossCause.REPLACED, ", ""): (
        "replaced directory",
        STAYS_OUT,
    ),
    Clause("a split is stored", rules.is_stored, "LossCause.SPLIT, ", ""): ("sole founder", STAYS_OUT),
    Clause("a bug is not damage", rules.remedy, "rebuilt and damaged", "rebuilt"): ("damage", TRUSTED),
    Clause("diverged data is kept", _redundant, "LossCause.DIVERGED, ", "None, "): ("damage", STATE_KEPT),
    Clause("ordered data is kept", _redundant, ", LossCause.ORDERED", ", None"): (
        "ordered replacement",
        STATE_KEPT,
    ),
    Clause("data of a history without an ID is kept", _redundant, "not current.id or ", ""): (
        "sole founder, no ID",
        KEPT,
    ),
    Clause("a tail of the current term is kept", _redundant, "term_is_over and ", ""): (
        "two leaders of a term, and damage",
        KEPT,
    ),
    Clause("restores agree on a third member", _same, "else all(agreements)", "else agreements[-1]"): (
        "restore a leader again",
        NO_SPLICE,
    ),
    Clause("uncommitted entries are compared", history._counterparts, " or own.term == each.term", ""): (
        "fork, and its leader dies",
        NO_SPLICE,
    ),
    Clause("a fork rejects all peers", Vetting._rejection, "if not self.fork:", "if True:"): (
        "fork of uncommitted entries, and its leader dies",
        NO_SPLICE,
    ),
    Clause("a fork ends with its leader", Vetting.unreachable, "peer == self._fork_ends_with", "False"): (
        "fork, and its stale leader dies",
        PASSES,
    ),
    Clause(
        "a fork in the leader's term lasts",
        Vetting.forked,
        " and self._raft.log.last_term < self._raft.term",
        "",
    ): ("fork before a term with two leaders", NO_SPLICE),
    Clause("a fork within a term lasts", Vetting.forked, "if self._raft and", "if True or"): (
        "fork of uncommitted entries, and its leader dies",
        NO_SPLICE,
    ),
    Clause("a member that exits stores why", rules.is_stored, " or not can_reopen", ""): (
        "recover, replicas",
        HEALS,
    ),
    Clause("the next start asks for a new ID", rules.still_applies, " or not opening_shows_it", ""): (
        "recover, replicas",
        HEALS,
    ),
    Clause(
        "only a member that would yield waits", Vetting._is_held, "cause is LossCause.SUPERSEDED and ", ""
    ): ("recover beside a majority", KEEPS_SERVING),
    Clause(
        "a join needs the same history",
        JoinHandler.answer,
        "not rules.may_replace(history, join.history)",
        "False",
    ): ("late log beside another history", STAYS),
    Clause("a voter never gets its ID again", rules.answer_join, "seat.votes or ", ""): (
        "wiped after its promotion",
        ONE_DIRECTORY,
    ),
    Clause(
        "a join needs the latest configuration",
        JoinHandler._answer_member,
        "not self._is_up_to_date(join)",
        "False",
    ): ("wiped after its promotion", ONE_DIRECTORY),
    Clause("a learner with stale data is replaced", rules.answer_join, "join.lost or ", ""): (
        "wiped learner",
        SETTLES,
    ),
    Clause("a running member is not replaced", rules.answer_join, "seat.is_connected", "False"): (
        "running copy",
        CONNECTED,
    ),
    Clause(
        "a voter with data takes its seat back",
        complete_replacement,
        "own is not None and is_lost_voter(own)",
        "False",
    ): ("lost directories", HEALS),
    Clause("an address stays settled", addresses.settle, "set(settled).union", "set().union"): (
        "settings out of date",
        ADDRESSED,
    ),
    Clause("a recorded address is settled", addresses.settle, "*map(_listed, committed.members)", ""): (
        "settings out of date",
        ADDRESSED,
    ),
    Clause("one unknown address is no move", addresses.settle, "else tuple(given)", "else ()"): (
        "settings out of date",
        ADDRESSED,
    ),
    Clause(
        "a list of unknown addresses is a move", addresses.settle, "() if listed and", "() if False and"
    ): ("clone of release 0.2", CONFINED),
    Clause(
        "a history is named once all have met", MemberInstance._commit_history_id, "and all(", "or all("
    ): ("late volumes, upgraded", HEALS),
    Clause(
        "a log has to agree with the landmarks",
        HistoryTracker.attach,
        "if rules.has_forked(",
        "if False and rules.has_forked(",
    ): ("stale log of the same length", HEALS),
    Clause("a learner says so", Vetting.introduce, "learner=not votes", "learner=False"): (
        "rehearsal beside a sole member",
        KEEPS_SERVING,
    ),
    Clause("a reply carries the mark", Vetting.answer, "seen_term=mark.term", "seen_term=0"): (
        "stale term",
        ONE_LOG,
    ),
    Clause(
        "a new member waits for confirmations", Vetting.begin, "and self._record.unconfirmed:", "and False:"
    ): ("interrupted bootstrap", HEALS),
    Clause("an accepted peer's history is merged", HistoryTracker.meet, "elif learn:", "elif False:"): (
        "late volumes, no ID",
        SERVES,
    ),
    Clause("a replaced ID is noticed", rules.loss_in_reply, " and reply.replaced", " and False"): (
        "replaced directory",
        HEALS,
    ),
    Clause(
        "doctor reports a forgotten member", doctor._membership, "elif view.members and", "elif False and"
    ): ("forgotten removal", HEALS),
    Clause("a start waits for replies", Vetting._has_replies, "asked <= self._replies.keys()", "True"): (
        "stale follower",
        SERVES,
    ),
    Clause("the peers' addresses are stored", MemberInstance._store_peers, "if urls and", "if False and"): (
        "sole founder, whose flags name no peer",
        HEALS,
    ),
    Clause("stored addresses are asked", Node._others, ", *remembered", ""): (
        "sole founder, whose flags name no peer",
        HEALS,
    ),
    Clause("the caller's address is asked", Node._others, "*suspicion.peer_urls, ", ""): (
        "sole founder, whose flags name no peer",
        HEALS,
    ),
    Clause(
        "a mount stops the member",
        MemberInstance._watch_mount,
        "return self.runtime.leave(unusable(path, error))",
        "pass",
    ): ("late volumes, second cluster", SEPARATE),
    Clause(
        "a damaged record counts as proof",
        stored_suspicion,
        "cause=LossCause.REPLACED)  # it",
        "cause=LossCause.UNREADABLE)  # it",
    ): ("forgetful peers, and an unusual record", ONE_LOG),
    Clause("a record of 0.1 counts as proof", stored_suspicion, "if found and", "if False and"): (
        "forgetful peers, and an unusual record",
        ONE_LOG,
    ),
    Clause(
        "a member adopts the history that it joins",
        MemberInstance._new_history,
        "join_response is not None and",
        "False and",
    ): ("sole founder, no ID", KEEPS_SERVING),
    Clause(
        "a replacement does not bootstrap alone",
        _initial,
        "bootstrap.sole_cluster_id(member_id) != cluster_id",
        "False",
    ): ("restarted replacement of a sole founder", ONE_LOG),
    Clause("stored IDs outrank the flags", Node._open, "join_response or stored", "join_response"): (
        "interrupted replacement",
        HEALS,
    ),
    Clause("only a learner gets its ID again", rules.answer_join, "seat.votes", "False"): (
        "wiped learner, restarted leader",
        SERVES,
    ),
    Clause("a failure is stored at once", Node._remember_failure, "path is not None and", "False and"): (
        "killed when it is found replaced",
        STAYS_OUT,
    ),
    Clause("a suspicion is stored", Node._handle, "and rules.is_stored(", "and False and rules.is_stored("): (
        "forgetful peers",
        SERVES,
    ),
    Clause("damage that opening misses stays suspect", rules.still_applies, " and not was_open", ""): (
        "damage while a replica runs",
        SETTLES,
    ),
    Clause("a record says that the member was open", Node._examine, "suspicion.applied_index > 0", "False"): (
        "damage while a replica runs",
        SETTLES,
    ),
    Clause("mixed volumes wait", rules._needs_operator, "facts.suspicion is LossCause.MIXED", "False"): (
        "log of another history",
        WAITS,
    ),
    Clause("automatic replacement can be off", rules._needs_operator, "not facts.auto_replace", "False"): (
        "no automatic replacement",
        WAITS,
    ),
    Clause("an order overrides that", rules._needs_operator, " LossCause.ORDERED", ""): (
        "no automatic replacement",
        HEALS,
    ),
    Clause(
        "a joining member then proposes no ID", Node._request_join, "lost or settings.auto_replace", "True"
    ): ("no automatic replacement, --join", WAITS),
    Clause("a quarantine needs room", quarantine.space_shortage, "free >= size", "True"): (
        "no room for a quarantine",
        WAITS,
    ),
    Clause("a deletion waits for a leader", MemberInstance._sweep, "runtime.leader_id and ", ""): (
        "no room for a quarantine",
        CAUGHT_UP,
    ),
    Clause(
        "a deletion waits until all is applied",
        MemberInstance._sweep,
        " and runtime.applied_index >= runtime.commit_index",
        "",
    ): ("no room for a quarantine", CAUGHT_UP),
    Clause(
        "only a blank directory is dropped",
        quarantine._is_blank,
        " and max(extent.last.index, extent.commit_index) <= BOOTSTRAP_INDEX",
        "",
    ): ("ordered replacement", STATE_KEPT),
    Clause(
        "applied entries count as committed",
        quarantine._extent,
        "commit_index, applied_index, ",
        "commit_index, ",
    ): ("fork and damage", KEPT),
    Clause(
        "a log has the directory's history ID", history.check_log_belongs, "if log_id and", "if False and"
    ): ("log of another history", WAITS),
    Clause(
        "a cancelled order restores the record",
        replace_request.cancel_replacement,
        "order.earlier is None",
        "True",
    ): ("cancelled replacement", ONE_LOG),
    Clause(
        "a start remembers the flag",
        force_new_cluster.remember_flag,
        "if given != ",
        "if False and given != ",
    ): ("force flag", SERVES),
    Clause("a caller of 0.1 is rejected", Vetting.answer, "HelloRejected(TOO_OLD)", "usual"): (
        "stranger of release 0.1",
        SEPARATE,
    ),
    Clause(
        "a listener of 0.1 is rejected",
        Vetting.review,
        "isinstance(answer, HelloAccepted) else",
        "False else",
    ): ("stranger of release 0.1", SEPARATE),
    Clause("a learner that has run is replaced", rules.answer_join, " or seat.has_started", ""): (
        "sole founder",
        HEALS,
    ),
    Clause("a learner's removal is conditional", JoinHandler._begin, "if change.remove:", "if False:"): (
        "damaged after its promotion",
        SEATS,
    ),
    Clause(
        "a leader checks that condition",
        reconfiguration.change,
        "if requested.exp",
        "if False and requested.exp",
    ): ("damaged after its promotion", SEATS),
    Clause(
        "a member without a log keeps its ID",
        Node._find_others,
        "self._join(runtime.node_id)",
        "self._join()",
    ): ("new member without a log", KEEPS_ID),
    Clause("a leader's log ends the lookup", _first_of, "FIRST_COMPLETED", "ALL_COMPLETED"): (
        "new member without a log",
        HEALS,
    ),
    Clause("a recovery needs silence", force_new_cluster.recover, "if not force:", "if False:"): (
        "recover without force",
        FORCED,
    ),
    Clause(
        "one running peer is enough", force_new_cluster._check_unreachable, "if found:", "if all(answers):"
    ): ("recover without force", FORCED),
    Clause(
        "a wrong state stays out of service",
        Node._open_eventually,
        "None if is_fresh and",
        "None if False and",
    ): ("wrong state", DOUBTED),
    Clause("a member without peers exits", rules._is_stranded, "facts.knows_peers and ", ""): (
        "sole member, and nobody to ask",
        EXITS,
    ),
    Clause("a suspect member never gives up", Node._request_join, "forever=lost", "forever=False"): (
        "peers that are down",
        EXITS,
    ),
    Clause("a new member waits for its replacement", retry_join, " or isinstance(error, RetryLater)", ""): (
        "new member, added late",
        EXITS,
    ),
    Clause(
        "a rejected new member exits",
        retry_join,
        "refused_since is not None and clock()",
        "False and clock()",
    ): ("new member, added late", EXITS),
    Clause("a new member without an answer exits", retry_join, "elif not refused and", "elif False and"): (
        "new member, added late",
        EXITS,
    ),
    Clause("a restore needs an empty directory", restore.create_directory, "if found:", "if False:"): (
        "interrupted restore",
        FILES_KEPT,
    ),
    Clause(
        "a member's data is no remains of a restore",
        restore._clear_unfinished,
        'target / "IDENTITY" not in target.iterdir()',
        "True",
    ): ("interrupted restore", FILES_KEPT),
    Clause("an operator's file keeps a quarantine", quarantine._has_foreign_files, "return True", "pass"): (
        "operator's files",
        FILES_KEPT,
    ),
    Clause(
        "so does one among the data",
        quarantine._has_foreign_files,
        "not all(map(_OWN_NAME.fullmatch, names))",
        "False",
    ): ("operator's files", FILES_KEPT),
}
"""With the scenario that has a counterexample without the clause, and the property that it violates."""

REACHING = {
    Clause("a bootstrap has a date", MemberInstance._new_history, "int(self._environment.date())", "0"): (
        "restore with a new token",
        "a is suspect (split)",
    ),
    Clause(
        "a record of an exit lasts one round",
        Node._seek_replacement,
        "not rules.is_stored(suspicion.cause)",
        "False",
    ): ("recover, replicas, and the recovered one dies", "elects b"),
    Clause(
        "an interrupted recovery is completed",
        force_new_cluster.complete_recovery,
        "identity.recovering",
        "False",
    ): ("interrupted recovery", "a elects itself"),
    Clause(
        "a restore disarms the flag",
        force_new_cluster.mark_as_restored,
        "write_file(files, path, FORCED, ForcedFileContent())",
        "pass",
    ): ("force flag after a restore", "elects a in term 2"),
    Clause("an initial member writes its log", _initial, "return initial", "return None"): (
        "interrupted first start",
        "elects c",
    ),
    Clause("a sole member finishes its start elsewhere", _initial, "history is None or", "True or"): (
        "interrupted first start, new address",
        "d elects itself",
    ),
    Clause("PEERS without IDENTITY is no first start", Node._examine, "== {PEERS}", "is None"): (
        "interrupted replacement",
        "a starts; a is suspect (empty)",
    ),
    Clause("an interrupted move is finished", Node._examine, " and suspicion.quarantine", " and False"): (
        "interrupted move",
        "b starts; b is suspect (empty)",
    ),
    Clause(
        "a repeated recovery keeps its parent",
        force_new_cluster._complete,
        "old.parent if never_ran",
        "old.parent if False",
    ): ("repeated recovery", "gives b its seat"),
    Clause("the flag revives a suspect sole member", apply_force_flag, " or recovered.given_up", ""): (
        "force flag on a suspect sole member",
        "a elects itself",
    ),
    Clause(
        "the bootstrap check can be skipped", Vetting.begin, "own.has_data or self._skip", "own.has_data"
    ): ("skipped bootstrap check", "b elects a"),
    Clause(
        "a member without a log dials those in its flags",
        Node._find_others,
        "set_members(GROUP, others)",
        "set_members(GROUP, ())",
    ): ("replacement without a log", "c is suspect (replaced)"),
    Clause(
        "or those in the response", Node._find_others, "set_members(GROUP, members)", "set_members(GROUP, ())"
    ): ("new member without a log", "a dials b"),
    Clause("--force overrides a running peer", force_new_cluster.recover, "if not force:", "if True:"): (
        "recover with force",
        "recover: a",
    ),
    Clause("other suspicions are examined again", Node._open_eventually, "else seconds", "else None"): (
        "recover, replicas, and the recovered one dies",
        "elects b",
    ),
    Clause(
        "a restore removes its remains",
        restore._clear_unfinished,
        'target / "IDENTITY" not in target.iterdir()',
        "False",
    ): ("repeated restore", "a elects itself"),
}
"""With a scenario, and the step in its `reaches` that it no longer takes without the clause."""
