"""How a kombu message is stored: as plain data, which members never interpret and operators can read."""

import time
from datetime import datetime
from heapq import heappop, heappush
from typing import Any
from zlib import crc32

from celery.utils.time import maybe_make_aware
from kombu.message import Message
from kombu.utils import json

import oarlock
from oarlock.errors import UsageError

Envelope = dict[str, Any]
"""`meta` is the JSON of all but the body. `body` is the serializer's text or bytes, without base64."""
Delivery = oarlock.Delivery[Envelope]

BYTES_MAX = (2 << 20) - 4096
"""The limit of a command, less the room for a key and for the steps of a transaction."""

_TRANSIENT = 1
_LEAD_SECONDS = 30.0
"""A worker gets a task this long before it is due. Its clock then decides, which a failover does not stop."""
_HOP_SECONDS = 3600.0
"""The longest delay. A worker has to see a revoked task while it remembers the revocation."""
_EARLY_MAX = 1000
"""How many tasks may be with workers before they are due, where they precede others and take their room."""


class Outgoing:
    """A message to publish.

    Attributes:
        is_task: Whether it is one of Celery's tasks.
        is_durable: Whether it must not be lost, unlike an event, a control command or a reply.
        delay: The seconds until workers may take it.
    """

    def __init__(
        self, message: dict[str, Any], exchange: str, routing_key: str, delays: DeliveryDelays
    ) -> None:
        self.exchange, self.routing_key = exchange, routing_key
        headers, properties = message["headers"], message["properties"]
        self.is_task = "task" in headers
        self._task_name = headers.get("task")
        self.is_durable = self.is_task or properties.get("delivery_mode") != _TRANSIENT
        self.priority = priority_in(properties)
        self.delay = delays.delay(headers) if self.is_task else 0.0
        meta = {**message, "exchange": exchange, "routing_key": routing_key}
        self.envelope: Envelope = {"body": meta.pop("body"), "meta": json.dumps(meta)}

    def check_size(self, copies: int) -> None:
        """Raise `UsageError` if one command cannot hold this number of copies."""
        size = sum(map(size_of, self.envelope.values()))
        if size * copies > BYTES_MAX:
            what = f"the task {self._task_name!r:.200}" if self.is_task else "the task or message"
            repeated = f", and its route needs {copies} copies" if copies > 1 else ""
            raise UsageError(
                f"{what} was not sent, because it has {size:,} bytes{repeated}, and the limit is just under "
                "2 MiB: store large arguments elsewhere, and pass their key"
            ) from None


class DeliveryDelays:
    """Decides for how long the tasks that one connection sends or receives stay in the cluster."""

    def __init__(self) -> None:
        self._early: set[str] = set()
        """The IDs of the tasks that workers get before they are due."""
        self._due: list[tuple[float, str]] = []
        """A heap of their times."""

    def delay(self, headers: dict[str, Any]) -> float:
        """Return the seconds until a worker should look at a task."""
        due = _time_of(headers.get("eta"))
        if due is None or (left := due - time.time()) < 1:
            return 0.0
        task_id = str(headers.get("id"))
        if left > _HOP_SECONDS:  # If many tasks returned together, ordinary ones would wait behind them.
            return _HOP_SECONDS * (1 - crc32(task_id.encode(errors="replace")) / 2**33)
        if not self._may_be_early(task_id, due):
            return left
        return left - _LEAD_SECONDS if left - _LEAD_SECONDS >= 1 else 0.0

    def _may_be_early(self, task_id: str, due: float) -> bool:
        while self._due and self._due[0][0] <= time.time():
            self._early.discard(heappop(self._due)[1])
        if task_id not in self._early and len(self._early) < _EARLY_MAX:
            self._early.add(task_id)
            heappush(self._due, (due, task_id))
        return task_id in self._early


def size_of(value: str | bytes) -> int:
    return len(value.encode(errors="replace") if isinstance(value, str) else value)


def _time_of(eta: object) -> float | None:
    try:
        return float(maybe_make_aware(datetime.fromisoformat(str(eta))).timestamp()) if eta else None
    except ValueError, OverflowError:
        return None  # The worker reports it.


def priority_in(properties: dict[str, Any]) -> int:
    """Return a message's priority. As on Redis, one that is not a number is 0."""
    try:
        return int(properties["priority"])
    except TypeError, ValueError:
        return 0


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
