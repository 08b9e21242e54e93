"""`NoState`: the state machine of a `Replica` that is created without one."""

from contextlib import suppress

from oarlock.errors import IncompatibleCode, Stopped
from oarlock.machine import StateMachine
from oarlock.runtime.runtime import Runtime

NEEDS_CLASS = (
    "this cluster has a state machine, but this member was started without one: give it the same class as "
    "the others, as the first argument of `Replica` or of `oarlock replica tie-breaker`"
)


class NoState(StateMachine):
    """A state machine without commands, for a cluster that only elects a leader, or only has locks."""

    # Only a class with an annotation gets derived snapshots, which bound the log. This attribute is never
    # set, so the snapshots are empty, and a class that the program adds later can load them.
    nothing: None


async def stop_if_cluster_has_state(runtime: Runtime) -> None:
    """Stop a member without a state machine when its log turns out to need one.

    A halted member would go on voting, so that the mistake would only show when its next start fails.
    """
    with suppress(Stopped):
        await runtime.until(lambda: isinstance(runtime.halted, IncompatibleCode))
        runtime.leave(IncompatibleCode(NEEDS_CLASS))
