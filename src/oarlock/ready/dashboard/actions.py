"""The buttons of the page. Each says what the operator has seen, and is refused if that no longer holds."""

import asyncio
from typing import Annotated, Any, Literal

import msgspec

from oarlock.errors import OarlockError, RequestError, UsageError, without_outcome
from oarlock.library.named.client.queue_handles import NamedQueue
from oarlock.library.named.state.job_queue import JobState
from oarlock.library.remote.client import Cluster
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.ready.dashboard.views import DEAD_MAX
from oarlock.ready.inspection import job_id
from oarlock.ready.wording import counted

_AT_ONCE = 100
"""How many jobs are changed concurrently, so that their commands share a write to the log."""


_Verb = Literal["retried", "made available", "deleted"]
_Ids = Annotated[list[str], msgspec.Meta(max_length=DEAD_MAX)]


class _Action(msgspec.Struct, tag_field="act", forbid_unknown_fields=True):
    name: str


class Retry(_Action, tag="retry"):
    id: str
    state: Literal["dead", "delayed"]


class Delete(_Action, tag="delete"):
    id: str
    state: JobState


class RetryDead(_Action, tag="retry_dead"):
    ids: _Ids


class DeleteDead(_Action, tag="delete_dead"):
    ids: _Ids


class Unlock(_Action, tag="unlock"):
    owner: str
    token: str
    """An owner may have released the lock and taken it again, but then it has another token."""


Action = Retry | Delete | RetryDead | DeleteDead | Unlock


async def perform(cluster: Cluster, action: Action) -> str:
    """Carry out an action, and return what it has done. Raises `OarlockError`."""
    verb: _Verb
    match action:
        case Retry() | Delete():
            verb = "deleted"
            if isinstance(action, Retry):
                verb = "retried" if action.state == "dead" else "made available"
            if reason := await _change(cluster.queue(action.name), verb, job_id(action.id), action.state):
                raise UsageError(f"job {action.id} was not {verb}, because {reason}")
            return f"Job {action.id} was {verb}."
        case RetryDead() | DeleteDead():
            verb = "retried" if isinstance(action, RetryDead) else "deleted"
            return await _change_dead(cluster.queue(action.name), verb, list(map(job_id, action.ids)))
        case Unlock():
            locks = cluster._built_in_locks()
            grant = (await locks.query(LockTable.holders, action.name)).get(action.owner)
            if grant is not None and str(grant.token) != action.token:
                raise UsageError(f"nothing was unlocked, because {action.owner} has taken the lock again")
            if grant is None or not await locks.submit(LockTable.release, action.name, action.owner):
                raise UsageError(f"{action.owner} no longer holds the lock")
            return f"Took the lock away from {action.owner}."


async def _change(queue: NamedQueue[Any], verb: _Verb, id_: int, seen: JobState) -> str:
    """Retry or delete a job if it is still in the state `seen`. Return why not, or ""."""
    job = await queue.job(id_)
    if job is not None and job.state != seen:
        return f"it is {job.state} by now"
    if job is None or not await (queue.delete(id_) if verb == "deleted" else queue.retry(id_)):
        return f"it is no longer {seen}"
    return ""


async def _change_dead(queue: NamedQueue[Any], verb: _Verb, ids: list[int]) -> str:
    """Retry or delete dead letters by their IDs.

    `retry_dead` and `clear_dead` would also reach the jobs that have died since the operator was asked.
    """
    done = 0
    for first in range(0, len(ids), _AT_ONCE):
        changes = (_change(queue, verb, each, "dead") for each in ids[first : first + _AT_ONCE])
        outcomes = await asyncio.gather(*changes, return_exceptions=True)
        done += outcomes.count("")
        errors = [each for each in outcomes if isinstance(each, BaseException)]
        for error in errors:
            if not isinstance(error, OarlockError):
                raise error
        if errors:
            raise UsageError(_describe_interruption(verb, done, len(ids), errors)) from errors[0]
    if not done:
        raise UsageError(f"nothing was {verb}, because the chosen jobs are no longer dead")
    others = f" {len(ids) - done:,} of the chosen jobs had changed meanwhile." if done < len(ids) else ""
    return f"{verb.capitalize()} {counted(done, 'dead letter')}.{others}"


def _describe_interruption(verb: _Verb, done: int, chosen: int, errors: list[BaseException]) -> str:
    """Say how far an action on many dead letters has come, and why it has not gone on."""
    unknown = sum(isinstance(each, RequestError) and each.outcome_unknown for each in errors)
    outcomes = []
    if done:
        outcomes.append(f"{done:,} {'was' if done == 1 else 'were'} {verb}")
    if unknown:
        outcomes.append(f"{unknown:,} may still be {verb}")
    outcome = f"of {counted(chosen, 'dead letter')}, {' and '.join(outcomes)}"
    return f"{outcome if outcomes else f'nothing was {verb}'}: {without_outcome(str(errors[0]))}"
