"""The buttons of the page. Each says what the operator has seen, and is refused if that no longer holds."""

from __future__ import annotations

from typing import Annotated

import msgspec

from oarlock.errors import UsageError
from oarlock.library.named.state.job_queue import JobState
from oarlock.library.named.state.structures import Structures
from oarlock.library.remote.client import Cluster
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.ready.inspection import job_id
from oarlock.ready.wording import counted


class _Action(msgspec.Struct, tag_field="act", forbid_unknown_fields=True):
    name: str


class Retry(_Action, tag="retry"):
    id: str


class Delete(_Action, tag="delete"):
    id: str
    state: JobState


class RetryDead(_Action, tag="retry_dead"):
    pass


class DeleteDead(_Action, tag="delete_dead"):
    count: Annotated[int, msgspec.Meta(ge=0)]


class Unlock(_Action, tag="unlock"):
    owner: str


Action = Retry | Delete | RetryDead | DeleteDead | Unlock


async def perform(cluster: Cluster, action: Action) -> str:
    """Carry out an action, and return what it has done. Raises `OarlockError`."""
    name = action.name
    match action:
        case Retry():
            if not await cluster.queue(name).retry(job_id(action.id)):
                raise UsageError(f"job {action.id} is no longer dead or delayed")
            return f"Job {action.id} is back in the queue."
        case Delete():
            queue, id_ = cluster.queue(name), job_id(action.id)
            if (job := await queue.job(id_)) is not None and job.state != action.state:
                raise UsageError(f"job {id_} was not deleted, because it is {job.state} by now")
            return f"Job {id_} was deleted." if await queue.delete(id_) else f"Job {id_} has ended already."
        case RetryDead():
            return f"Retried {counted(await cluster.queue(name).retry_dead(), 'dead letter')}."
        case DeleteDead():
            found = (await cluster.query(Structures.overview, name, 1)).structures
            if found and found[0].name == name and found[0].dead > action.count:
                raise UsageError(
                    f"nothing was deleted, because there are {found[0].dead:,} dead letters by now"
                )
            return f"Deleted {counted(await cluster.queue(name).clear_dead(), 'dead letter')}."
        case Unlock():
            if not await cluster._built_in_locks().submit(LockTable.release, name, action.owner):
                raise UsageError(f"{action.owner} no longer holds the lock")
            return f"Took the lock away from {action.owner}."
