"""`manage.py oarlock_worker`: runs the tasks of a `TaskBackend`."""

import logging
import sys
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.utils.module_loading import autodiscover_modules

from oarlock.django.backend import TaskBackend
from oarlock.django.framework import task_backends
from oarlock.django.worker import Worker
from oarlock.errors import OarlockError

_CONCURRENCY_MAX = 256
"""Each task that runs at once takes two processes and a thread. For more, start more workers."""
_TIME_LIMIT_MAX = 14 * 86_400
"""The operating system cannot wait for much longer in one call."""


class Command(BaseCommand):
    help = "Run tasks from an Oarlock cluster, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queues", nargs="*", metavar="QUEUE", help="Default: all QUEUES of the backend.")
        parser.add_argument("--backend", default="default", help="The backend's alias in TASKS.")
        parser.add_argument(
            "--concurrency",
            type=_between(int, 1, _CONCURRENCY_MAX),
            default=1,
            help="How many tasks run at once, each in its own process. Default: 1.",
        )
        parser.add_argument(
            "--time-limit",
            type=_between(float, 0.001, _TIME_LIMIT_MAX),
            metavar="SECONDS",
            help="Kill and fail a task that runs for longer. Default: no limit.",
        )
        parser.add_argument(
            "--lease",
            type=_between(float, 1, 86_400),
            default=30.0,
            metavar="SECONDS",
            help="If this worker dies, its tasks return to their queues within this time. Default: 30.",
        )
        parser.add_argument(
            "--attempts",
            type=_between(int, 1, 1000),
            default=5,
            help="How often a task is started if its process or worker keeps dying. Default: 5.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        if sys.platform == "win32":  # The worker forks its processes.
            raise CommandError(
                "oarlock_worker needs Linux or macOS: on Windows, use WSL or a container for the worker. "
                "The site can stay on Windows, and enqueue tasks"
            )
        backend = _backend(options["backend"])
        queues = list(dict.fromkeys(options["queues"])) or sorted(backend.queues)
        if not queues:
            raise CommandError(
                "QUEUES is empty, so tasks may be in any queue: name the queues of this worker"
            )
        for queue in queues:
            if backend.queues and queue not in backend.queues:
                raise CommandError(f"{queue!r} is not among the backend's QUEUES: {sorted(backend.queues)}")
        autodiscover_modules("tasks")  # A broken module stops the worker now, and the runners share the rest.
        _show_log(options["verbosity"])
        limits = {name: options[name] for name in ("concurrency", "time_limit", "lease", "attempts")}
        try:
            Worker(backend, queues, **limits).run()
        except (OarlockError, ChildProcessError) as error:
            raise CommandError(str(error)) from error


def _backend(alias: str) -> TaskBackend:
    try:
        backend = task_backends[alias]
    except ImproperlyConfigured as error:
        raise CommandError(f"TASKS[{alias!r}]: {error}") from error
    if not isinstance(backend, TaskBackend):
        raise CommandError(
            f"set TASKS[{alias!r}]['BACKEND'] to 'oarlock.django.TaskBackend', or pass --backend"
        )
    return backend


def _between(kind: Callable[[str], float], least: float, most: float) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not least <= (value := kind(text)) <= most:
            raise ArgumentTypeError(f"must be from {least:,} to {most:,}, not {text}")
        return value

    return number


def _show_log(verbosity: int) -> None:
    """Log to standard error, unless the setting `LOGGING` has a handler for these messages."""
    log = logging.getLogger("oarlock.django")
    if not log.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
        log.addHandler(handler)
        log.setLevel(logging.INFO if verbosity else logging.WARNING)
