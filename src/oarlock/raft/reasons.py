"""The reasons in trace events, each with its human-readable text."""

import enum


class Reason(enum.StrEnum):
    """Why a member changed its role, rejected a vote or aborted a leadership transfer.

    Code must compare the enum members, never their texts. The values are templates for `str.format`. The
    texts for rejected votes are sent to peers and decoded by `of_rejection`, so they must not change.
    """

    # ---- Role changes
    NO_LEADER_AT_START = "no contact with a leader since startup"
    ELECTION_TIMEOUT = "no contact with a leader for an election timeout"
    LEADER_DOWN = "the leader is down"
    PRE_VOTE_WON = "a quorum would vote for this member"
    TRANSFER_TARGET = "leadership is being transferred to this member"
    ELECTED = "elected"
    ELECTION_LOST = "the election was lost"
    LEADER_FOUND = "the leader made contact"
    LATER_TERM = "{} of a later term"
    OTHER_CANDIDATE = "another member is campaigning"
    LEADERSHIP_TRANSFER = "leadership transfer"
    QUORUM_LOST = "no quorum answered for an election timeout"
    NOT_A_VOTER = "no longer a voter"
    DISK_STALLED = "the disk has stalled, and the leadership transfer failed"
    LOG_FORKED = "the leader lacks committed entries"
    STOPPING = "this member is stopping"

    # ---- Rejected votes
    STALE_TERM = "the term has passed"
    ALREADY_VOTED = "the vote of term {} went to {:x}"
    LOG_BEHIND = "the log is behind: it ends at index {} of term {}, the voter's at index {} of term {}"
    LEADER_ALIVE = "a leader is alive"
    LEASE_HELD = "a leader may still hold a lease"

    # ---- Aborted transfers
    TARGET_REMOVED = "the target was removed"
    TARGET_TIMED_OUT = "the target did not take over in time"
    TARGET_DOWN = "the target is down"

    @classmethod
    def of_rejection(cls, text: str) -> Reason | None:
        """Decode the `reason` field of a vote reply. Return None if the text is unknown."""
        rejections = (cls.STALE_TERM, cls.ALREADY_VOTED, cls.LOG_BEHIND, cls.LEADER_ALIVE, cls.LEASE_HELD)
        return next(
            (each for each in rejections if text.startswith(each.partition(":")[0].partition("{")[0])), None
        )
