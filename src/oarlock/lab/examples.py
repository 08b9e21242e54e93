"""For each rule of Raft, a scenario that violates a property of Raft when the rule is disabled.

With the rule enabled, the same scenario violates no property.
"""

import msgspec

from oarlock.lab.lessons import LESSONS
from oarlock.lab.lessons.lesson import Commands


class Example(msgspec.Struct, frozen=True):
    """A scenario that violates a property of Raft if one particular rule is disabled."""

    commands: Commands
    """The scenario's commands. The lab adds the command that disables the rule."""
    until: float


EXAMPLES = {
    scene.without: Example(scene.script, scene.until)
    for lesson in LESSONS
    for scene in lesson.scenes
    if scene.without
} | {
    "vote_granted_twice": Example(
        ((0, "cluster 3"), (0.01, "cut 1 3"), (0.05, "time_out 1"), (0.05, "time_out 3")), 2
    ),
    "minority_commits": Example(
        ((0, "cluster 5"), (0.05, "time_out 1"), (1, "split 1 2 | 3 4 5"), (1.1, "put x 1 1")), 4
    ),
    "acknowledged_before_durable": Example(
        (
            (0, "cluster 3"),
            (0.05, "time_out 1"),
            (1, "cut 3"),
            (1, "slow_disk 2 0.5"),
            (1.1, "put x 1"),
            (1.3, "power_cut 2"),
            (1.3, "crash 1"),
            (1.4, "heal"),
            (1.5, "restart 2"),
        ),
        4,
    ),
    "uncommitted_entries_applied": Example(
        ((0, "cluster 3"), (0.05, "time_out 1"), (1, "cut 1"), (1.1, "put x 1 1")), 4
    ),
    "previous_term_not_checked": Example(
        (
            (0, "cluster 3"),
            (0.05, "time_out 1"),
            (1, "cut 1"),
            (1.1, "put x 1 1"),
            (2.6, "transfer 2"),
            (3.2, "heal"),
        ),
        6,
    ),
    "read_before_first_commit": Example(
        (
            (0, "cluster 3"),
            (0.05, "time_out 1"),
            (1, "put x 1"),
            (1.061, "cut 1"),
            (2.23, "slow_disk 2 0.3"),
            (2.241, "read x"),
        ),
        4,
    ),
    "lease_survives_a_transfer": Example(
        (
            (0, "cluster 3 leases"),
            (1.1, "time_out 1"),
            (2, "put x 1"),
            (3, "transfer 2"),
            (3.05, "cut 1"),
            (3.4, "put x 2 2"),
            (3.6, "read x 1"),
        ),
        5,
    ),
}
"""The examples, by rule name."""
