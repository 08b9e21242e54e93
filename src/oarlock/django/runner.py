"""`Runner`: the process that runs tasks and the receivers of their signals, one at a time."""

import sys
import time
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Any

from django.core.cache import close_caches
from django.db import close_old_connections, connections, reset_queries
from msgspec.structs import replace

from oarlock.django.backend import TaskBackend, to_result
from oarlock.django.declared import check_arguments
from oarlock.django.framework import InvalidTask, TaskContext, signals
from oarlock.django.messages import CLOSED, Announce, Finished, Message, Run, Unknown, receive, send
from oarlock.django.records import Failure, Record, to_json


class Runner:
    """Answers the requests of a keeper."""

    def __init__(self, backend: TaskBackend) -> None:
        self._backend = backend
        self._error: BaseException | None = None
        """What the latest task has raised, until it is announced."""

    def serve(self, keeper: Connection) -> None:
        """Reply to requests, until the keeper asks this process to exit or has ended."""
        while isinstance(request := _next_request(keeper), Run | Announce):
            reset_queries()
            close_old_connections()
            reply = self._run(request.record) if isinstance(request, Run) else self._announce(request)
            close_old_connections()
            close_caches()
            flush_output()
            with suppress(*CLOSED):
                send(keeper, reply)
        connections.close_all()

    def _run(self, record: Record) -> Finished | Unknown:
        self._error = None
        try:
            result = to_result(record, self._backend.alias)
            check_arguments(result.task, result.args, result.kwargs)
        except (InvalidTask, TypeError) as error:
            return Unknown(str(error))
        signals.task_started.send_robust(type(self._backend), task_result=result)
        context = [TaskContext(task_result=result)] if result.task.takes_context else []
        try:
            value = result.task.call(*context, *result.args, **result.kwargs)
            record = replace(record, status="SUCCESSFUL", return_value=to_json(value, "a return value"))
        except BaseException as error:  # As in Django's own backends, `sys.exit` fails the task.
            self._error = error
            record = replace(record, status="FAILED", failure=Failure.of(error))
        return Finished(replace(record, finished_at=time.time()))

    def _announce(self, request: Announce) -> Finished:
        record, result = request.record, to_result(request.record, self._backend.alias)
        error = self._error if request.ending is None else request.ending.error()
        self._error = None
        if error is None:
            self._send_finished(result)
            return Finished(record)
        try:
            raise error
        except BaseException:  # Receivers, such as Django's logging, look at `sys.exc_info()`.
            self._send_finished(result)
        return Finished(record)

    def _send_finished(self, result: Any) -> None:
        signals.task_finished.send_robust(type(self._backend), task_result=result)


def _next_request(keeper: Connection) -> Message | None:
    try:
        return receive(keeper)
    except CLOSED:
        return None


def flush_output() -> None:
    """Write what is buffered, which a kill would lose and a fork would repeat."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):  # The stream is missing, broken or closed.
            stream.flush()
