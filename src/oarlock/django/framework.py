"""The names of the tasks framework, from Django or from the backport `django-tasks`."""

from contextlib import suppress
from importlib import import_module

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured


def _choose() -> str:
    """Prefer Django's own package, unless the project still has the backport among its apps."""
    with suppress(ImproperlyConfigured):  # Tools import modules without any settings.
        if any(app.partition(".")[0] == "django_tasks" for app in settings.INSTALLED_APPS):
            return "django_tasks"
    return "django.tasks"


_PACKAGE = _choose()
_base = import_module(f"{_PACKAGE}.base")
_exceptions = import_module(f"{_PACKAGE}.exceptions")
_is_backport = _PACKAGE == "django_tasks"

BaseTaskBackend = import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
InvalidTask = _exceptions.InvalidTaskError if _is_backport else _exceptions.InvalidTask
Task = _base.Task
TaskContext = _base.TaskContext
TaskError = _base.TaskError
TaskResult = _base.TaskResult
TaskResultDoesNotExist = _exceptions.TaskResultDoesNotExist
TaskResultStatus = _base.TaskResultStatus
normalize_json = import_module("django_tasks.utils" if _is_backport else "django.utils.json").normalize_json
signals = import_module(f"{_PACKAGE}.signals")
task_backends = import_module(_PACKAGE).task_backends
