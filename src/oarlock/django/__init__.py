"""A backend for Django's tasks framework, and the management command `oarlock_worker`.

::

    INSTALLED_APPS = [..., "oarlock.django"]
    TASKS = {"default": {"BACKEND": "oarlock.django.TaskBackend"}}

Reading order: `records` and `store`, which say what the cluster holds; `declared` and `backend`; then
`worker`, `keeper` and `runner`, which are the three kinds of process of a worker.
"""

from oarlock.django.backend import TaskBackend

__all__ = ["TaskBackend"]
