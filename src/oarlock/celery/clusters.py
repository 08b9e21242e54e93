"""Finds the client for an `oarlock://` URL, and decides how long its calls wait in an outage."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote
from weakref import WeakValueDictionary

from celery import signals

from oarlock.errors import CommandFailed, OutOfSpace, UsageError
from oarlock.host.redaction import without_secrets
from oarlock.sync import Cluster, connect

SCHEME = "oarlock://"
_TIMEOUT_SECONDS = 10.0
"""The default timeout outside a worker, which leaves room for a failover from a leader that hangs."""
_WORKER_TIMEOUT_SECONDS = 86400.0
"""A worker waits for the end of an outage, because an error would lose a result or the rest of a chain."""

_clients: WeakValueDictionary[tuple[str | None, str | None], Cluster] = WeakValueDictionary()
_is_worker = False


def _note_worker(**_: Any) -> None:
    global _is_worker
    _is_worker = True


signals.worker_init.connect(_note_worker)
signals.worker_process_init.connect(_note_worker)  # A child that is spawned inherits no variables.


def is_worker() -> bool:
    """Whether this process is a worker, or belongs to the pool of one."""
    return _is_worker


def file_in(url: str | None) -> str | None:
    """Return the client's file that a URL names, or None for the default cluster. Raises `UsageError`."""
    if not url or not url.startswith(SCHEME):
        beginning = without_secrets(str(url)).partition(":")[0]
        raise UsageError(
            f"the URL begins with {beginning!r:.30}, not with {SCHEME}: check broker_url, "
            "and the environment variable CELERY_BROKER_URL, which overrides it"
        )
    path = unquote(url.removeprefix(SCHEME))
    if not path.strip("/"):
        return None
    if not os.path.exists(os.path.expanduser(path)):
        # The URL is not repeated, because one that was adapted from Redis may contain a password.
        raise UsageError(
            f"the file that follows {SCHEME} does not exist. Write {SCHEME}/etc/shop/client.toml, or only "
            f"{SCHEME} to use OARLOCK_CLUSTER. There is no host, password or database number"
        )
    return path


def cluster_in(file: str | None) -> Cluster:
    """Return this process's client for a file. Its users share it, so that one transaction can span them."""
    key = file, None if file else os.environ.get("OARLOCK_CLUSTER")
    if (cluster := _clients.get(key)) is None:
        cluster = _clients.setdefault(key, connect(file))
    return cluster


def prefix_in(options: Mapping[str, Any]) -> str:
    """Return what the names of an app's structures begin with, given its transport options."""
    return f"{options.get('global_keyprefix') or ''}celery"


def timeout_in(options: Mapping[str, Any]) -> float:
    """Return the timeout for writes that must not be lost, given the transport options."""
    return _WORKER_TIMEOUT_SECONDS if _is_worker else float(options.get("timeout") or _TIMEOUT_SECONDS)


def is_full(error: BaseException | None) -> bool:
    """Whether a write was refused at a limit, a budget or a full disk."""
    return isinstance(error, OutOfSpace) or (isinstance(error, CommandFailed) and error.code == "full")
