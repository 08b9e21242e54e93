"""Makes a tie-breaker pass the leadership on, so that a member that runs the leader's job gets it.

A tie-breaker has to campaign like any voter: if it has the longest log, nobody else can be elected. It then
leads until another voter has caught up. A shared member is in the same position until it has a worker.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from oarlock.errors import ChangeRefused, RequestError, Stopped
from oarlock.raft import NodeId, Role
from oarlock.raft.leader_state import leading_of, responsive
from oarlock.raft.progress import ProgressState
from oarlock.raft.types import NOBODY
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")


async def pass_leadership_on(
    runtime: Runtime, who: str = "this tie-breaker", may_lead: Callable[[], bool] = lambda: False
) -> None:
    """Transfer the leadership whenever this member has it. Runs until it stops, or `may_lead`."""
    config, target = runtime.raft.config, NOBODY

    def has_new_leader() -> bool:
        return runtime.role is Role.LEADER or runtime.leader_id not in (NOBODY, target)

    with suppress(Stopped):
        while True:
            await runtime.until(lambda: may_lead() or has_new_leader())
            if may_lead():
                return
            if runtime.role is not Role.LEADER:
                # That member gets its turn last, because it may be handing over in order to shut down.
                target = runtime.leader_id
                continue
            if not (ready := _ready_voters(runtime)):
                await asyncio.sleep(config.heartbeat_interval)
                continue
            # The voters take turns, because the last one may be a tie-breaker, too, or unable to lead.
            target = next((voter for voter in ready if voter > target), ready[0])
            _log.info("%s transfers the leadership to %s", who, member_name(runtime.raft, target))
            with suppress(ChangeRefused, RequestError):
                await runtime.transfer_leadership(target)
            # Commands wait during a transfer, so they need some time between two of them.
            await asyncio.sleep(config.election_timeout)


def _ready_voters(runtime: Runtime) -> list[NodeId]:
    """Return the other voters that keep up with this leader's entries, sorted by ID."""
    raft = runtime.raft
    if raft.role is not Role.LEADER:
        return []
    return sorted(
        peer
        for peer, progress in leading_of(raft).progress.items()
        if peer != raft.id
        and peer in raft.configuration.voters
        and peer not in raft.unfit_to_lead
        and peer not in raft.apply_lag
        and progress.state is ProgressState.REPLICATE
        and responsive(raft, progress)
    )
