"""Warns, once in each process, of the settings that do not do what they do with Redis or RabbitMQ.

A warning names a setting, but never its value, which may be a password.
"""

import logging
from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Any

_log = logging.getLogger("oarlock.celery")

_STRATEGIES = ("round_robin", "priority", "sorted")
_BROKER_OPTIONS = (
    *("global_keyprefix", "lease", "queue_order_strategy", "timeout"),
    "confirm_publish",  # Every publish is confirmed.
    # kombu itself reads these, and also copies the retry policy of each publish to them.
    *("callback", "connect_retries_timeout", "errback", "max_retries", "on_revive", "retry_errors"),
    *("interval_max", "interval_start", "interval_step"),
)
_BACKEND_OPTIONS = (*_BROKER_OPTIONS, "result_chord_ordered")
"""Apps often give the broker and the backend the same options."""
_QUEUE_ARGUMENTS = ("x-max-priority", "x-queue-type")
"""The first has a warning of its own, and every queue is replicated like a quorum queue."""
_IN_THE_FILE = "%s is ignored: the client's file has the addresses, the token and the certificate authority"


@lru_cache(maxsize=1000)
def warn_once(message: str, *arguments: str) -> None:
    _log.warning(message, *arguments)


def check_broker(client: Any) -> None:
    """Check the settings of a `kombu.Connection`."""
    credentials = {"broker_use_ssl": client.ssl, "broker_user": client.userid, "broker_port": client.port}
    credentials |= {"broker_password": client.password, "broker_login_method": client.login_method}
    for name, value in credentials.items():
        if value:
            warn_once(_IN_THE_FILE, name)
    if len(client.alt) > 1:
        warn_once(
            "the broker has several URLs, but a worker that has connected waits for its cluster, and misses "
            "the tasks that are sent to another one: give each cluster workers of its own. One client's "
            "file already lists all members of a cluster"
        )
    _check_options("broker_transport_options", client.transport_options, _BROKER_OPTIONS)
    if (client.transport_options.get("queue_order_strategy") or "round_robin") not in _STRATEGIES:
        warn_once("queue_order_strategy is ignored, because it is not one of %s", ", ".join(_STRATEGIES))


def check_backend(settings: Any) -> None:
    """Check the settings of an app."""
    for name in ("redis_backend_use_ssl", "redis_host", "redis_password", "redis_username"):
        if settings.get(name):
            warn_once(_IN_THE_FILE, name)
    if settings.get("redis_db"):
        warn_once("redis_db is ignored: give each app that shares a cluster its own global_keyprefix")
    options = settings.get("result_backend_transport_options") or {}
    _check_options("result_backend_transport_options", options, _BACKEND_OPTIONS)


def check_queue(arguments: Mapping[str, Any]) -> None:
    """Check the arguments of a queue that stores its messages."""
    if "x-max-priority" in arguments:
        warn_once(
            "task_queue_max_priority, or a queue's x-max-priority, is ignored. The lowest number is served "
            "first, as on Redis; on RabbitMQ, it is the highest"
        )
    for name in arguments:
        if name not in _QUEUE_ARGUMENTS:
            warn_once("the queue argument %s is ignored: a queue keeps each task until it is done", name)


def _check_options(setting: str, options: Mapping[str, Any], known: Collection[str]) -> None:
    if ignored := [str(name) for name in options if name not in known]:
        warn_once("Oarlock ignores these %s: %s", setting, ", ".join(ignored))
    if isinstance(prefix := options.get("global_keyprefix"), str) and f"{prefix}" != prefix:
        # Using its value instead would hide the tasks and results that are already stored.
        warn_once("the global_keyprefix in %s stands for %r, not for its value", setting, f"{prefix}")
