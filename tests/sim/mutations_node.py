"""Bugs planted in a member's life cycle. Only accidents reveal most of them: see `oarlock.sim.accidents`."""

from oarlock.node import force_new_cluster, quarantine, rules
from oarlock.node.instance import MemberInstance
from oarlock.node.vetting import Vetting
from oarlock.runtime.changes import ChangeRequests
from oarlock.runtime.own_entry import wanted_changes
from oarlock.server.api.background.corruption_handler import CorruptionHandler
from tests.raft.mutation import Mutation
from tests.sim.planting import Planted, has


def _always(name: str, rule: str, function: object, result: str) -> Mutation:
    """Return a mutation that lets a function give the same result in every case."""
    assert callable(function)
    assert function.__doc__ is not None
    first = '"""' + function.__doc__.splitlines()[0]
    return Mutation(name, rule, function, first, f"return {result}\n    {first}")


_ANY_HISTORY = _always(
    "histories_not_compared",
    "members of different histories refuse each other",
    rules.relation,
    "HistoryRelation.SAME",
)

_FLEET = (
    Planted(
        Mutation(
            "newcomers_count_the_voters_at_the_same_time",
            "a learner promotes itself only if the voters are still those that it has counted",
            wanted_changes,
            "expected_index=facts.configuration_index",
            "expected_index=0",
        ),
        "node",
        has("add_self"),
    ),
    Planted(
        Mutation(
            "left_once_the_request_is_sent",
            "a member has left only once its removal is committed",
            ChangeRequests._append,
            " and self.removed.done()",
            "",
        ),
        "node",
        has("leave"),
    ),
    Planted(
        Mutation(
            "member_without_a_disk_keeps_its_id",
            "3.8: a member without a disk forgets its votes in a restart, so it returns with a new ID",
            MemberInstance.open,
            "skip=settings.skip_bootstrap_check",
            "skip=directory is None",
        ),
        "node",
        lambda plan: bool(plan.parameters.without_disk),
    ),
)

NODE = _FLEET + tuple(
    Planted(mutation, "node", accident=accident, also=tuple(also))  # type: ignore[arg-type]
    for accident, mutation, *also in (
        ("late_volumes", _ANY_HISTORY),
        (
            "late_volumes",
            Mutation(
                "data_deleted_instead_of_quarantined",
                "a replaced member keeps its data",
                quarantine.move_to_quarantine,
                "if (_is_blank(extent) or",
                "if (True or",
            ),
        ),
        (
            "late_volumes",
            _always(
                "every_quarantine_redundant",
                "a quarantine is deleted only if the cluster has committed all of it",
                rules.is_redundant,
                "True",
            ),
        ),
        (
            "late_volumes",
            _always(
                "suspicion_never_examined_again",
                "a member uses its data again when the right volume is mounted",
                rules.is_stored,
                "True",
            ),
        ),
        (
            "late_volumes",
            Mutation(
                "sole_founder_never_gives_way",
                "a member that has bootstrapped alone returns to the cluster that calls it",
                vars(rules.Standing)["alone"].fget,
                "return self.configuration.ids",
                "return False and self.configuration.ids",
            ),
        ),
        (
            "rewind",
            Mutation(
                "fork_ignored",
                "a member whose leader lacks committed entries leaves the cluster",
                Vetting.forked,
                "if self.fork:",
                "if True:",
            ),
            _always("landmarks_not_compared", "members compare committed entries", rules.has_forked, "False"),
        ),
        (
            "restore",
            Mutation(
                "restored_member_gives_way",
                "only a history that began without anybody's decision gives way",
                rules.yields_to_peer,
                "if own.empty and",
                "if own.history.origin == Origin.RESTORE and",
            ),
        ),
        (
            "force_flag",
            Mutation(
                "force_flag_obeyed_while_others_answer",
                "--force-new-cluster has no effect while another member runs",
                rules.obeys_force_flag,
                " and not others_answer",
                "",
            ),
        ),
        (
            "force_flag",
            Mutation(
                "force_flag_never_disarmed",
                "--force-new-cluster has no effect if the previous start had it, too",
                force_new_cluster.remember_flag,
                "if given != (",
                "if False and (",
            ),
        ),
        (
            "poison",
            Mutation(
                "poison_counted_as_damage",
                "an entry that fails twice is a bug: the member halts, and keeps its data",
                rules.remedy,
                "return RecoveryAction.HALT",
                "return RecoveryAction.REPLACE",
            ),
        ),
        (
            "store_damage",
            Mutation(
                "damaged_store_not_rebuilt",
                "a member whose store differs from the majority's rebuilds it",
                CorruptionHandler.differs,
                "self._go(",
                "(",
            ),
        ),
    )
)
