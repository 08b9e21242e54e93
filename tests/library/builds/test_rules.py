"""The decisions about builds that `tests/model/builds.py` does not depend on."""

from typing import Any

import pytest
from msgspec.structs import replace

from oarlock.library.builds import rules
from oarlock.library.builds.rules import Condition, Report
from oarlock.machine.built_in.tenure import AUTOMATIC, Basis, Build, Tenure
from oarlock.raft.types import Configuration

THREE, TENURE = Configuration(voters=(1, 2, 3)), Tenure(1, "A")
OLD = Report("A", Condition.CURRENT, TENURE, 20, offer=5, code_version=2, version=2)
NEW = Report("B", Condition.STANDING_BY, TENURE, 10, awaits=TENURE, code_version=2)


@pytest.mark.parametrize(
    ("second", "switches"),
    [
        ({2: NEW}, True),
        ({4: NEW}, False),
        ({2: replace(NEW, condition=Condition.FAULTY)}, False),
        ({2: replace(NEW, leaving=(2,))}, False),
        ({2: replace(NEW, failure="the upgrade has failed")}, False),
        ({2: replace(NEW, code_version=1)}, False),
    ],
    ids=["voter", "learner", "unreadable snapshot", "stopping", "failed", "too old"],
)
def test_only_a_sound_voter_that_stays_counts_for_a_switch(second, switches) -> None:
    expected = Tenure(2, "A", is_paused=True) if switches else None
    assert rules.next_tenure(THREE, TENURE, {1: NEW, 3: OLD} | second) == expected


def test_a_member_that_completes_or_may_complete_the_majority_needs_the_state() -> None:
    assert not rules.needs_state(THREE, NEW, {1: NEW, 2: OLD, 3: OLD}, [])
    assert rules.needs_state(THREE, NEW, {1: NEW, 2: NEW, 3: OLD}, [])
    assert rules.needs_state(THREE, NEW, {1: NEW, 3: OLD}, [2])


def test_the_correction_of_a_failed_upgrade_on_sqlite_is_a_healthy_canary() -> None:
    own = replace(NEW, build=Build.of_version(2).name, files=1)
    failed = replace(own, failure="the upgrade has failed")
    assert rules.needs_state(THREE, own, {1: own, 2: failed, 3: OLD}, [])
    assert not rules.needs_state(THREE, own, {1: own, 2: replace(failed, files=2), 3: OLD}, [])


def test_a_member_that_stands_by_before_the_first_tenure_does_not_take_the_old_build_for_its_own() -> None:
    own = replace(NEW, tenure=Tenure(), code_version=3)
    assert rules.needs_state(THREE, own, {1: own, 2: own, 3: OLD}, [])
    assert not rules.needs_state(THREE, own, {1: own, 2: OLD, 3: OLD}, [])


def test_the_last_old_member_stays_until_the_new_ones_have_the_state() -> None:
    leaving = replace(OLD, leaving=(3,))
    switched = replace(leaving, tenure=Tenure(2, "B"), offer=0)
    offering, loaded = replace(switched, offer=20), Report("B", Condition.CURRENT, switched.tenure, 20)
    for first, last in ((NEW, leaving), (NEW, switched), (NEW, offering), (loaded, offering)):
        assert not rules.may_leave(THREE, {1: first, 2: NEW, 3: last})
    assert rules.may_leave(THREE, {1: loaded, 2: loaded, 3: offering})


def test_a_stop_that_ends_the_quorum_pauses_commands_unless_builds_were_given_up() -> None:
    leaving = replace(OLD, leaving=(1,))
    assert rules.next_tenure(THREE, TENURE, {1: leaving, 2: OLD}) == Tenure(2, "A", is_paused=True)
    alone = {1: replace(leaving, build="", tenure=Tenure(2, ""))}
    assert rules.next_tenure(THREE, Tenure(2, ""), alone) is None
    assert rules.may_leave(THREE, alone)


def test_an_operator_can_only_accept_what_no_running_member_can_execute() -> None:
    ahead = replace(NEW, applied=15)
    assert rules.accepting_tenure(THREE, TENURE, {1: ahead, 2: NEW}) == Tenure(2, "B", accepted_by=1)
    assert rules.accepting_tenure(THREE, TENURE, {1: ahead}) is None
    starting = replace(OLD, condition=Condition.BEHIND)
    assert rules.accepting_tenure(THREE, TENURE, {1: ahead, 2: NEW, 3: starting}) is None


def test_a_tenure_of_0_7_gets_its_source_files() -> None:
    own = replace(OLD, sources=7, commands=(8,))
    assert rules.proposal(THREE, own, {1: own, 2: own}, None) == Tenure(2, "A", sources=7, commands=(8,))


def test_hosts_that_all_have_different_source_files_take_over_from_each_other() -> None:
    tenure = Tenure(1, "A", sources=1)
    reports = {each: replace(OLD, tenure=tenure, sources=each) for each in (1, 2, 3)}
    assert rules.successor(THREE, tenure, reports) is None
    del reports[1]
    assert rules.successor(THREE, tenure, reports) == Build("A", 3)


def test_a_member_that_sees_no_majority_follows_one_that_does() -> None:
    assert rules.successor(THREE, TENURE, {1: NEW, 3: OLD}) is None
    assert rules.successor(THREE, TENURE, {1: NEW, 3: replace(OLD, wants=Build("B"))}) == Build("B")


def test_a_corrected_build_needs_no_majority_once_all_others_have_failed() -> None:
    failed, corrected = replace(NEW, failure="the upgrade has failed"), replace(NEW, build="C")
    assert rules.successor(THREE, TENURE, {1: corrected, 2: failed, 3: failed}) == Build("C")
    assert rules.successor(THREE, TENURE, {1: corrected, 2: failed}) is None
    assert rules.successor(THREE, TENURE, {1: corrected, 2: failed, 3: OLD}) is None


def test_a_pause_ends_if_the_build_in_force_cannot_write_its_snapshot() -> None:
    paused = TENURE.continued(is_paused=True)
    old = replace(OLD, tenure=paused, offer=0)
    assert rules.next_tenure(THREE, paused, {1: NEW, 2: NEW, 3: old}) is None
    stuck = {1: NEW, 2: NEW, 3: replace(old, is_stuck=True)}
    assert rules.next_tenure(THREE, paused, stuck) == Tenure(3, "A")
    assert rules.next_tenure(THREE, Tenure(3, "A"), stuck) is None


def test_one_member_rehearses_and_a_healthy_one_goes_first() -> None:
    paused = TENURE.continued(is_paused=True)
    new = replace(NEW, condition=Condition.CURRENT, tenure=paused, code_version=3, is_unmigrated=True)
    reports = {1: new, 2: replace(new, was_ready=True), 3: replace(OLD, tenure=paused)}
    assert [each for each in reports if rules.needs_rehearsal(THREE, reports[each], reports, None)] == [2]


@pytest.mark.parametrize(
    ("was_ready", "has_loaded", "keeps_turn"),
    [(True, True, True), (True, False, False), (False, True, False)],
)
def test_a_healthy_member_keeps_its_turn_while_it_catches_up_after_the_snapshot(
    was_ready: bool, has_loaded: bool, keeps_turn: bool
) -> None:
    paused = TENURE.continued(is_paused=True)
    own = replace(NEW, condition=Condition.CURRENT, tenure=paused, code_version=3, is_unmigrated=True)
    tenure = paused if has_loaded else TENURE
    first = replace(own, condition=Condition.BEHIND, tenure=tenure, was_ready=was_ready)
    reports = {1: first, 2: own, 3: replace(OLD, tenure=paused)}
    assert rules.needs_rehearsal(THREE, own, reports, None) is not keeps_turn


@pytest.mark.parametrize("was_ready", [True, False])
def test_a_healthy_member_that_stands_by_before_the_first_tenure_rehearses_first(was_ready: bool) -> None:
    paused = TENURE.continued(is_paused=True)
    own = replace(NEW, condition=Condition.CURRENT, tenure=paused, code_version=3, is_unmigrated=True)
    other = replace(NEW, tenure=Tenure(), code_version=3, was_ready=was_ready)
    reports = {1: own, 2: other, 3: replace(OLD, tenure=paused)}
    assert rules.needs_rehearsal(THREE, own, reports, None) is not was_ready


def test_an_upgrade_waits_for_the_members_with_an_earlier_version_that_count_as_the_same_build() -> None:
    own, old = replace(OLD, sources=7, code_version=3, is_unmigrated=True), OLD
    for reports in ({1: own, 2: old, 3: old}, {1: own, 2: own, 3: old}):
        assert not rules.may_upgrade(THREE, own, reports, TENURE)
        assert not rules.needs_state(THREE, own, reports, [])
    assert rules.may_upgrade(THREE, own, {1: own, 2: own}, TENURE)


def test_a_peers_outdated_view_does_not_bring_a_failed_build_back() -> None:
    failed, unaware = replace(NEW, failure="the upgrade has failed"), replace(NEW, wants=Build("B"))
    assert rules.next_tenure(THREE, TENURE, {1: unaware, 2: failed, 3: OLD}) is None
    assert rules.successor(THREE, TENURE, {1: unaware, 2: failed}) == Build("B")


def test_a_second_pause_waits_for_the_outcome_of_the_first() -> None:
    paused = TENURE.continued(is_paused=True)
    resumed = paused.continued(is_paused=False)
    rehearsing = replace(NEW, condition=Condition.CURRENT, tenure=paused)
    reports = {1: rehearsing, 2: NEW, 3: replace(OLD, tenure=resumed)}
    assert rules.next_tenure(THREE, resumed, reports) is None
    reports[1] = replace(rehearsing, tenure=resumed)
    assert rules.next_tenure(THREE, resumed, reports) == resumed.continued(is_paused=True)


# ---- Automatic builds

FIRST = Tenure(1, AUTOMATIC, sources=1)
OPEN = Tenure(2)


def automatic(*sources: int, tenure: Tenure = FIRST, **fields: Any) -> dict[int, Report]:
    """Return the reports of current members, whose source files differ whenever their builds do."""
    report = Report(AUTOMATIC, Condition.CURRENT, tenure, 20, **fields)
    return {
        member: replace(report, sources=each, files=each, bytecode=each)
        for member, each in enumerate(sources, 1)
    }


@pytest.mark.parametrize(
    ("voters", "sources", "opens"),
    [
        (3, (1, 2, 3), True),
        (3, (4, 2, 3), True),
        (3, (1, 2, 2), False),
        (3, (1, 2), False),
        (2, (1, 2), False),
        (4, (1, 1, 2, 2), False),
        (4, (2, 2, 3, 3), False),
        (4, (1, 2, 2, 3), True),
    ],
)
def test_all_execute_only_if_all_voters_are_up_without_a_majority_or_a_tie(voters, sources, opens) -> None:
    configuration = Configuration(voters=tuple(range(1, voters + 1)))
    assert rules.must_open(configuration, FIRST, automatic(*sources), is_lasting=True) is opens


def test_a_lost_voter_of_a_joint_configuration_makes_no_split() -> None:
    assert not rules.is_split(Configuration(voters=(1, 2, 3), outgoing=(1, 2, 4)), FIRST, automatic(2, 1, 1))


def test_a_tie_between_two_equal_source_files_is_no_deployment_once_it_lasts() -> None:
    reports = {member: replace(each, files=7) for member, each in automatic(1, 2).items()}
    two = Configuration(voters=(1, 2))
    assert [rules.must_open(two, FIRST, reports, is_lasting=each) for each in (False, True)] == [False, True]


@pytest.mark.parametrize(
    ("shared", "opens"),
    [({}, False), ({"files": 7}, True), ({"bytecode": 7}, False), ({"bytecode": 1}, True)],
)
def test_three_edits_wait_for_their_deployment_to_go_on_but_three_hosts_do_not(shared, opens) -> None:
    reports = automatic(1, 2, 3)
    reports |= {member: replace(reports[member], **shared) for member in (2, 3)}
    assert rules.must_open(THREE, FIRST, reports, is_lasting=False) is opens


def test_an_open_tenure_ends_only_for_a_majority_that_can_write_snapshots() -> None:
    hosts = automatic(1, 2, 3, tenure=OPEN, wants=Build(AUTOMATIC, 1))  # That wish is out of date.
    assert rules.proposal(THREE, hosts[1], hosts, None) is None
    failing = automatic(1, 1, 1, tenure=OPEN, lacks_snapshots=True)
    assert rules.proposal(THREE, failing[1], failing, None) is None
    sound = automatic(1, 1, 2, tenure=OPEN)
    assert rules.proposal(THREE, sound[1], sound, None) == Tenure(3, is_paused=True)


def test_beside_a_member_without_a_build_one_name_ends_an_open_tenure_as_in_0_11() -> None:
    reports = automatic(1, 2, tenure=OPEN) | {3: Report("", Condition.CURRENT, OPEN, 20)}
    for own in reports.values():
        assert rules.proposal(THREE, own, reports, None) == Tenure(3, is_paused=True)


def test_an_entry_is_unclaimed_only_if_every_member_says_so() -> None:
    waiting = replace(NEW, build=AUTOMATIC, sources=2, tenure=FIRST, awaits=FIRST, executed=10)
    reports = {1: waiting, 2: replace(waiting, executed=14), 3: waiting}
    assert rules.first_unclaimed((1, 2, 3), reports) == 15
    assert rules.first_unclaimed((1, 2, 3, 4), reports) is None
    assert rules.first_unclaimed((1, 2, 3), reports | {1: NEW}) is None


BY_FILES = Tenure(2, AUTOMATIC, sources=7, commands=(Basis.FILES,))


def on_hosts(sources, files, tenure: Tenure, without_imports=None) -> dict[int, Report]:
    """Return the reports of members with these automatic builds and files. Files of 0 stand for 0.11."""
    sums = dict(enumerate(zip(sources, without_imports or sources, files, strict=True), 1))
    return {
        member: replace(
            each,
            sources=sums[member][1],
            all_sources=sums[member] if sums[member][2] else (),
            files=sums[member][2],
        )
        for member, each in automatic(*sources, tenure=tenure).items()
    }


@pytest.mark.parametrize(
    ("voters", "tenure", "sources", "files", "expected"),
    [
        pytest.param(3, FIRST, (1, 2, 3), (6, 7, 7), Basis.FILES, id="hosts"),
        pytest.param(3, OPEN, (1, 2, 3), (7, 7, 7), Basis.FILES, id="open"),
        pytest.param(3, FIRST, (1, 2, 2), (7, 7, 7), Basis.EFFECT, id="majority"),
        pytest.param(3, FIRST, (1, 2), (7, 7), Basis.EFFECT, id="one is down"),
        pytest.param(3, FIRST, (1, 2, 3), (0, 7, 7), Basis.EFFECT, id="0.11"),
        pytest.param(3, FIRST, (1, 2, 3), (6, 7, 8), Basis.EFFECT, id="three edits"),
        pytest.param(2, FIRST, (1, 2), (7, 7), Basis.EFFECT, id="a rolling change of a setting"),
        pytest.param(4, FIRST, (1, 2, 3, 4), (7, 7, 8, 8), Basis.FILES, id="a tie of files"),
        pytest.param(3, BY_FILES, (1, 2), (7, 8), Basis.FILES, id="stays during a deployment"),
        pytest.param(3, BY_FILES, (1, 2, 2), (7, 7, 7), Basis.EFFECT, id="returns"),
    ],
)
def test_source_files_only_count_while_no_majority_shares_a_build(voters, tenure, sources, files, expected):
    configuration = Configuration(voters=tuple(range(1, voters + 1)))
    reports = on_hosts(sources, files, tenure)
    assert rules.wanted_basis(configuration, tenure, reports, is_lasting=False) is expected


def test_an_imported_file_that_differs_between_hosts_is_left_out_of_the_build_that_0_11_has_logged() -> None:
    tenure = replace(FIRST, sources=9)
    reports = on_hosts((1, 2, 3), (6, 7, 8), tenure, without_imports=(9, 9, 9))
    assert rules.wanted_basis(THREE, tenure, reports, is_lasting=False) is Basis.WITHOUT_IMPORTS
    reports = rules.on_basis(Basis.WITHOUT_IMPORTS, reports)
    following = rules.proposal(THREE, reports[1], reports, None)
    assert (following.sources, following.basis, following.is_paused) == (9, Basis.WITHOUT_IMPORTS, False)


def test_a_setting_stays_covered_while_an_imported_file_differs_on_one_host() -> None:
    reports = on_hosts((1, 2, 3), (7, 7, 8), FIRST, without_imports=(8, 9, 8))
    assert rules.wanted_basis(THREE, FIRST, reports, is_lasting=False) is Basis.WITHOUT_IMPORTS


@pytest.mark.parametrize(("voters", "files"), [(3, (0, 7, 8)), (2, (7, 8))], ids=["upgrade", "two voters"])
def test_all_members_keep_the_build_of_0_11_if_their_imported_files_differ(voters, files) -> None:
    configuration, tenure = Configuration(voters=tuple(range(1, voters + 1))), replace(FIRST, sources=9)
    reports = on_hosts((1, 2, 3)[:voters], files, tenure, without_imports=(9,) * voters)
    reports = rules.on_basis(rules.wanted_basis(configuration, tenure, reports, is_lasting=False), reports)
    following = rules.proposal(configuration, reports[2], reports, None) or tenure
    assert (following.sources, following.is_paused) == (9, False)


def test_a_member_executes_under_any_checksum_of_its_build() -> None:
    for basis in Basis:
        view = rules.on_basis(basis, on_hosts((1, 2), (7, 8), FIRST))
        allowed = [tenure.allows(each.identity) for tenure in (FIRST, BY_FILES) for each in view.values()]
        assert allowed == [True, False, True, False]


def test_all_execute_at_once_when_a_rollback_brings_a_member_that_ignores_source_files() -> None:
    two = Configuration(voters=(1, 2))
    assert rules.must_open(two, BY_FILES, on_hosts((1, 2), (0, 7), BY_FILES), is_lasting=False)
    assert not rules.must_open(two, BY_FILES, on_hosts((1, 1), (0, 7), BY_FILES), is_lasting=False)


def test_a_member_that_can_get_no_snapshot_does_not_keep_another_from_rehearsing() -> None:
    paused = replace(FIRST, number=2, is_paused=True)
    heir = Report(AUTOMATIC, Condition.CURRENT, paused, 12, sources=2, is_unmigrated=True)
    waiting = Report(AUTOMATIC, Condition.STANDING_BY, Tenure(), 6, offer=4, awaits=FIRST, sources=2)
    assert rules.needs_rehearsal(THREE, heir, {1: waiting, 2: waiting, 3: heir}, None)
    assert not rules.needs_rehearsal(THREE, heir, {1: waiting, 2: replace(heir, sources=1), 3: heir}, None)
