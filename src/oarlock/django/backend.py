"""`TaskBackend`: enqueues tasks, and reads their results."""

import json
import secrets
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from enum import Enum
from typing import Any

import msgspec
from django.conf import settings

from oarlock.django.declared import check_arguments, find_task
from oarlock.django.framework import (
    BaseTaskBackend,
    InvalidTask,
    TaskError,
    TaskResult,
    TaskResultDoesNotExist,
    TaskResultStatus,
    signals,
)
from oarlock.django.options import read_options
from oarlock.django.records import Call, Record, to_json
from oarlock.django.store import Store


class TaskBackend(BaseTaskBackend):
    """Keeps the tasks of Django's tasks framework in a cluster. `manage.py oarlock_worker` runs them."""

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._options = read_options(alias, self.options)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Store a task on a majority of the members, and return its `TaskResult`.

        Raises:
            RequestError: The cluster is unreachable or full. See its `outcome_unknown`.
        """
        self.validate_task(task)
        # Workers leave a call that they cannot make to newer workers, so a mistake has to be refused here.
        find_task(task.func.__module__, task.func.__qualname__)
        check_arguments(task, args, kwargs)
        call = Call(
            nonce=secrets.token_hex(12),
            module=task.func.__module__,
            name=task.func.__qualname__,
            arguments=to_json([args, kwargs], "the arguments of a task"),
            queue=str(task.queue_name.value if isinstance(task.queue_name, Enum) else task.queue_name),
            priority=int(task.priority),
            enqueued_at=time.time(),
            run_after=None if task.run_after is None else _seconds(task.run_after),
        )
        result = to_result(store_of(self).put(call), self.alias, task)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Return the current `TaskResult` of a task. Raises `TaskResultDoesNotExist`."""
        record = store_of(self).get(str(result_id))
        if record is None:
            raise TaskResultDoesNotExist(result_id)
        return to_result(record, self.alias)


def store_of(backend: TaskBackend) -> Store:
    """Return a backend's store. A backend has none of its own, so that `@task` needs no client's file."""
    return Store(backend._options, backend.queues)


def to_result(record: Record, alias: str, task: Any = None) -> Any:
    """Return a record as a `TaskResult`. Raises `InvalidTask` if this process does not know the task."""
    call, failure = record.call, record.failure
    if task is None:
        task = find_task(call.module, call.name).using(
            priority=call.priority, queue_name=call.queue, run_after=_datetime(call.run_after), backend=alias
        )
    args, kwargs = json.loads(call.arguments)
    result = TaskResult(
        task=task,
        id=record.id,
        status=TaskResultStatus(record.status),
        enqueued_at=_datetime(call.enqueued_at),
        started_at=_datetime(record.started_at),
        last_attempted_at=_datetime(record.started_at),
        finished_at=_datetime(record.finished_at),
        args=args,
        kwargs=kwargs,
        backend=alias,
        errors=[] if failure is None else [TaskError(**msgspec.structs.asdict(failure))],
        # Django counts the attempts by this list, but a job only knows its latest worker.
        worker_ids=["unknown"] * (record.attempts - 1) + [record.worker] if record.attempts else [],
    )
    object.__setattr__(result, "_return_value", json.loads(record.return_value))  # as Django's backends do
    return result


def _seconds(run_after: datetime) -> float:
    """Convert a time, unless workers and `get_result` could not convert it back. Raises `InvalidTask`."""
    try:
        _datetime(seconds := run_after.timestamp())
    except ValueError, OverflowError:
        raise InvalidTask(f"run_after is out of range: {run_after}. Use None to run the task now") from None
    return seconds


def _datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC if settings.USE_TZ else None)
