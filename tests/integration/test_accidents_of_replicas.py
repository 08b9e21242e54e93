"""The accidents of `test_accidents` that can happen to programs with a `Replica`."""

import pytest

from tests.integration.accidents import Cluster, Replicas
from tests.integration.test_accidents import (  # noqa: F401
    cluster,
    test_a_cluster_survives_a_start_without_any_volume,
    test_a_cluster_waits_for_the_volumes_of_its_logs_and_says_so,
    test_a_leader_whose_writes_were_lost_keeps_them_and_reports_it,
    test_a_member_does_not_write_to_a_volume_that_is_mounted_while_it_runs,
    test_a_member_whose_volume_came_just_after_it_asked_takes_its_seat_back,
    test_a_member_without_data_refuses_a_backup,
    test_a_restored_cluster_serves_beside_a_member_of_the_old_one,
    test_a_sole_founder_returns_to_the_cluster_that_grew_from_it,
    test_a_stale_copy_is_noticed_although_its_log_is_longer,
    test_an_operator_chooses_a_side_and_can_still_use_the_other,
    test_the_newest_of_restored_machines_keeps_what_only_it_has,
    test_without_automatic_replacement_a_member_waits_for_an_order,
)

pytestmark = pytest.mark.processes


@pytest.fixture
def kind() -> type[Cluster]:
    return Replicas
