"""How soon a command is sent again after it was lost with its leader.

A command can end the process that runs it, and would then end one leader after the other. Its caller cannot
tell whose command it was, so it keeps trying until its timeout, but ever more slowly.

Later commands overtake one that pauses. So a leadership transfer and the clean stop of a client's member do
not count as losses, except for the command that was running when its leader began to stop. If the cause is
unknown, it does count.
"""

from oarlock.errors import Busy

_FIRST_SHARE, _FIRST_SECONDS_MAX = 1 / 16, 2.0
"""The first pause is this share of the timeout, so a call with a short timeout gets its retries, too."""


def pause_after(losses: int, timeout: float) -> float:
    """Return the seconds to wait after so many lost attempts. A single one is an ordinary failover."""
    return 0.0 if losses < 2 else min(_FIRST_SHARE * timeout, _FIRST_SECONDS_MAX) * 2.0 ** (losses - 2)


def lost_error(losses: int) -> Busy:
    """Return the error that tells a session of its command's losses.

    The session keeps the count, because it outlives its member.
    """
    error = Busy("the leader was lost before it had committed the command: retry later")
    error._losses = losses
    return error
