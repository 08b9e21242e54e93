"""How a kombu message is stored: as plain data, which members never interpret and operators can read."""

from __future__ import annotations

import time
from datetime import datetime
from typing import Any

from kombu.message import Message
from kombu.utils import json

import oarlock

Envelope = dict[str, Any]
"""`meta` is the JSON of all but the body. `body` is the serializer's text or bytes, without base64."""
Delivery = oarlock.Delivery[Envelope]

_TRANSIENT = 1
_LEAD_SECONDS = 30.0
"""A worker gets a task this long before it is due. Its clock then decides, which a failover does not stop."""
_HOP_SECONDS = 3600.0
"""The longest delay. A worker has to see a revoked task while it remembers the revocation."""


class Outgoing:
    """A message to publish.

    Attributes:
        is_task: Whether it is one of Celery's tasks.
        is_durable: Whether it must not be lost, unlike an event, a control command or a reply.
        delay: The seconds until workers may take it.
    """

    def __init__(self, message: dict[str, Any], exchange: str, routing_key: str) -> None:
        self.exchange, self.routing_key = exchange, routing_key
        headers, properties = message["headers"], message["properties"]
        self.is_task = "task" in headers
        self.is_durable = self.is_task or properties.get("delivery_mode") != _TRANSIENT
        self.priority = int(properties["priority"])
        self.delay = delay_until(headers.get("eta")) if self.is_task else 0.0
        meta = {**message, "exchange": exchange, "routing_key": routing_key}
        self.envelope: Envelope = {"body": meta.pop("body"), "meta": json.dumps(meta)}


def delay_until(eta: object) -> float:
    """Return for how many seconds a task stays in the cluster before a worker looks at it."""
    try:
        due = datetime.fromisoformat(str(eta)) if eta else None
    except ValueError:
        return 0.0  # The worker reports it.
    if due is None or due.tzinfo is None:  # Only the worker knows the app's time zone.
        return 0.0
    early = due.timestamp() - time.time() - _LEAD_SECONDS
    return min(early, _HOP_SECONDS) if early >= 1 else 0.0


def unpack(envelope: Envelope, channel: Any, tag: str, *, redelivered: bool = False) -> Any:
    """Return the `Message` in an envelope. Raises `ValueError` if no transport has written it."""
    try:
        meta = json.loads(envelope["meta"])
        properties = meta["properties"]
        info = {"exchange": meta["exchange"], "routing_key": meta["routing_key"], "redelivered": redelivered}
        return Message(
            envelope["body"],
            delivery_tag=tag,
            content_type=meta["content-type"],
            content_encoding=meta["content-encoding"],
            delivery_info=info,
            properties={**properties, "delivery_info": info, "delivery_tag": tag},
            headers=meta["headers"],
            postencode="utf-8",
            channel=channel,
        )
    except (TypeError, KeyError, ValueError, AttributeError, RecursionError) as error:
        raise ValueError(f"this is not a message of Celery's: {error!r:.200}") from None
