"""Finds the client for an `oarlock://` URL, and decides how long its calls wait in an outage."""

import os
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote
from weakref import WeakValueDictionary

from celery import signals
from celery.app import utils
from kombu.utils.url import parse_url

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

# `celery report` and `inspect conf` hide a setting by its name. Ours may hold a client's file.
# `oarlock._celery_command` does the same for the commands that do not import this module.
utils.HIDDEN_SETTINGS = re.compile(f"{utils.HIDDEN_SETTINGS.pattern}|OARLOCK_CLUSTER", re.IGNORECASE)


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


def urls_of(client: Any) -> list[str]:
    """Return the URLs that a `kombu.Connection` may stand for, which is usually one.

    When kombu moves on in a list of URLs, it only keeps their parts, and a URL without a path inherits the
    path of the one before it.
    """
    if str(client.hostname).startswith(SCHEME):
        return [client.hostname]
    ours = {url: parse_url(url) for url in client.alt if url.startswith(SCHEME)}
    matching = [
        url
        for url, parts in ours.items()
        if parts["hostname"] == client.hostname and parts["virtual_host"] in (client.virtual_host, None)
    ]
    return matching or [client.hostname]


def without_credentials(url: str) -> str:
    """Return a URL for a banner or a report. A mistaken one may contain a password or a client's file."""
    try:
        file_in(url)
    except UsageError:
        return f"{SCHEME}**"
    return url


def text_of(name: object) -> str:
    """Return the text of a name or a key. `str` would return "Queues.MAIL" for the member of an enum."""
    if isinstance(name, bytes):
        return name.decode()
    return str.__str__(name) if isinstance(name, str) else str(name)


def cluster_in(file: str | None) -> Cluster:
    """Return this process's client for a file. Its users share it, so that one transaction can span them."""
    key = file, None if file else os.environ.get("OARLOCK_CLUSTER")
    if (cluster := _clients.get(key)) is None:
        cluster = _clients.setdefault(key, connect(file))
        # Celery has only blocking calls, and applications make them in asynchronous views, too.
        cluster._client._access.may_block_loops = True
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
