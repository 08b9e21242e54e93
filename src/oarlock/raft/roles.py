"""The roles that a member can have, and the transitions between them."""

import enum


class Role(enum.Enum):
    """The role of a member: follower, candidate or leader, or pre-candidate (dissertation 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


TRANSITIONS: dict[Role, tuple[Role, ...]] = {
    Role.FOLLOWER: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE),
    Role.PRE_CANDIDATE: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE),
    Role.CANDIDATE: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.LEADER),
    Role.LEADER: (Role.FOLLOWER,),
}
"""The allowed transitions between roles. Only the `become_*` methods of `Raft` change the role, and they
enforce this table. A follower skips the pre-candidate role only in a leadership transfer."""
