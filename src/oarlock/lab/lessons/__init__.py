"""Short lessons about Raft. Each lesson simulates a cluster that runs the production Raft core."""

from oarlock.lab.lessons import basics, operations, safety
from oarlock.lab.lessons.lesson import Lesson, Scene, Step

__all__ = ["CHAPTERS", "LESSONS", "Lesson", "Scene", "Step"]

CHAPTERS = {
    "The basics": (basics.WHY, basics.ELECTION, basics.REPLICATION, basics.SPLIT_VOTE, basics.PARTITION),
    "Why Raft is safe": (
        safety.WHO_MAY_WIN,
        safety.REPAIR,
        safety.OLD_TERMS,
        safety.DURABILITY,
        safety.NO_MAJORITY,
    ),
    "Raft in production": (
        operations.PRE_VOTE,
        operations.TRANSFER,
        operations.READS,
        operations.SNAPSHOTS,
        operations.NEW_MEMBER,
        operations.JOINT_CONSENSUS,
    ),
    "Challenge": (safety.CHALLENGE,),
}

LESSONS = tuple(lesson for lessons in CHAPTERS.values() for lesson in lessons)
"""All lessons, in reading order."""
