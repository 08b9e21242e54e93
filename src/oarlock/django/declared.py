"""Finds the task that a name from the cluster stands for, and never anything else."""

import inspect
import sys
from annotationlib import Format
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any

from django.apps import apps

from oarlock.django.framework import InvalidTask, Task


def find_task(module: str, name: str) -> Any:
    """Return the `Task` that is declared under a name. Raises `InvalidTask`."""
    found: object = _load(module)
    for part in name.split("."):
        found = inspect.getattr_static(found, part, None)  # This runs no property and no `__getattr__`.
    task: Any = found
    if not issubclass(type(found), Task) or task.module_path != f"{module}.{name}":
        raise InvalidTask(f"{module!r:.200} has no function {name!r:.200} that is decorated with @task")
    return task


def check_arguments(task: Any, args: Sequence[object], kwargs: Mapping[str, object]) -> None:
    """Raise `TypeError` if a task's function does not take these arguments."""
    context = [None] if task.takes_context else []
    try:
        # A decorator may take other arguments than the function that it wraps, and a parameter's type may be
        # imported only under `TYPE_CHECKING`.
        signature = inspect.signature(task.func, follow_wrapped=False, annotation_format=Format.FORWARDREF)
        signature.bind(*context, *args, **kwargs)
    except TypeError as error:
        raise TypeError(f"{task.module_path}(): {error}") from None


def _load(module: str) -> object:
    """Return a module. An import runs code, so only modules of the installed apps are imported."""
    if "__main__" in module.split("."):
        raise InvalidTask("workers cannot import a task from a script: declare it in an app's tasks.py")
    is_in_app = any(f"{module}.".startswith(f"{app.name}.") for app in apps.app_configs.values())
    if not is_in_app and module not in sys.modules:
        raise InvalidTask(
            f"{module!r:.200} is not part of an installed app: import it in the `ready` of an AppConfig"
        )
    try:
        return import_module(module)
    except Exception as error:
        raise InvalidTask(f"{module!r:.200} cannot be imported: {error!r:.500}") from error
