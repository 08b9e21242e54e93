"""The tests' Django project. `manage.py console` evaluates each line of its input, and prints JSON."""

import asyncio
import json
import os
import sys
from datetime import timedelta

import django
from django.core.management import execute_from_command_line
from django.utils import timezone


def describe(value):
    if not hasattr(value, "worker_ids"):
        return str(value)
    times = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")
    return {
        **{
            name: getattr(value, name)
            for name in ("id", "status", "args", "kwargs", "attempts", "worker_ids")
        },
        **{name: (at := getattr(value, name)) and at.timestamp() for name in times},
        "task": [value.task.module_path, value.task.queue_name, value.task.priority, value.task.run_after],
        "value": value.return_value if value.status == "SUCCESSFUL" else None,
        "errors": [[error.exception_class.__name__, error.traceback] for error in value.errors],
    }


def console():
    django.setup()
    from shop import tasks

    names = {**vars(tasks), "asyncio": asyncio, "timedelta": timedelta, "timezone": timezone}
    for line in sys.stdin:
        try:
            reply = {"value": eval(line, names)}
        except Exception as error:
            reply = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(reply, default=describe), flush=True)


if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
    console() if sys.argv[1] == "console" else execute_from_command_line()
