"""Passes on the vote of a member with `bootstrap_expect` that stops, because it may never return.

The member waits for a learner that is busy, cut off or still catching up. It does not wait for one that has
exited or is stopping too, so a full stop is quick. If all members that answer are stopping, it waits for the
others only if they are enough for a majority.
"""

import asyncio
import logging
from contextlib import suppress

from oarlock.errors import RequestError
from oarlock.node.locator import Locator
from oarlock.node.planning import ClusterFacts, parting_changes, staying_voters
from oarlock.raft.quorum import majority
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.node")

PASSING_SECONDS = 20.0
"""Kubernetes, ECS and gunicorn kill a process after 30 seconds, and the last snapshot needs time, too."""
STOP_SECONDS = 28.0
"""How long an exiting process waits for the whole stop of its member."""
_ATTEMPT_SECONDS = 1.0
_PAUSE_SECONDS = 0.1
_KEEPS_VOTE = (
    "this member stops with its vote, because %s. Keep its data: the others may need it to have a majority"
)


def may_pass_vote(runtime: Runtime, expected: int) -> bool:
    """Return whether `pass_vote_on` would have work to do for a member with this `bootstrap_expect`."""
    configuration = runtime.configuration
    if not _votes(runtime):
        return _may_be_promoted_soon(runtime)
    has_spare = len(configuration.voters) > expected
    return has_spare or _is_changing(runtime) or any(map(runtime.may_be_running, configuration.learners))


async def pass_vote_on(runtime: Runtime, locator: Locator) -> None:
    """Make this member a learner if the others can do without its vote, and warn if they need it."""
    try:
        async with asyncio.timeout(PASSING_SECONDS):
            while await _take_step(runtime, locator):  # noqa: ASYNC110 - only a survey shows the others' state
                await asyncio.sleep(_PAUSE_SECONDS)
    except TimeoutError:
        _log.warning(_KEEPS_VOTE, f"no other member has taken it within {PASSING_SECONDS:g} s")


async def _take_step(runtime: Runtime, locator: Locator) -> bool:
    """Try to pass the vote on, and return whether the member has to stay."""
    if runtime.failed.done() or runtime.removed.done():
        return False
    if not _votes(runtime):
        return _may_be_promoted_soon(runtime) and _may_have_majority(runtime)
    found, silent = await locator.ask_members(runtime.others)
    configuration = runtime.configuration
    undecided = silent + [each.member.id for each in found if each.may_stay]
    facts = ClusterFacts(locator.own, configuration, runtime.configuration_index, found)
    others_stay = not all(each.is_stopping for each in found)
    if not _votes(runtime):
        return False
    fewest_voters = min(len(configuration.voters), facts.own.expected)
    is_full_stop = not others_stay and len(undecided) < majority(fewest_voters)
    if _may_have_majority(runtime) and not is_full_stop:
        if _is_changing(runtime):
            return True  # The change that is in progress may need this member's acknowledgement.
        changes = parting_changes(facts)
        for change in changes:
            with suppress(RequestError):  # The learner has not caught up, or has got another vote.
                await runtime.change_membership(change, _ATTEMPT_SECONDS)
                _log.info("this member has passed its vote on")
                return False
        is_spare = len(configuration.voters) > facts.own.expected
        if changes or any(is_spare or each in configuration.learners for each in undecided):
            return True
    remaining = len(staying_voters(facts)) + sum(each in configuration.voters for each in undecided)
    if (others_stay or silent) and remaining < majority(len(configuration.voters)):
        _log.warning(_KEEPS_VOTE, "no other member can take it")
    return False


def _votes(runtime: Runtime) -> bool:
    return runtime.raft.may_stand()


def _is_changing(runtime: Runtime) -> bool:
    return runtime.configuration.joint or runtime.node_id not in runtime.configuration.voters


def _may_be_promoted_soon(runtime: Runtime) -> bool:
    return asyncio.get_running_loop().time() < runtime.departure.offered_until


def _may_have_majority(runtime: Runtime) -> bool:
    voters = runtime.configuration.voters
    return sum(each == runtime.node_id or runtime.may_be_running(each) for each in voters) >= majority(
        len(voters)
    )
