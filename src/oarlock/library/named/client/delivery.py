"""`Delivery`: a job or a message that a consumer has handed to its program."""

from collections.abc import Container
from typing import Any, NamedTuple, Protocol, cast

import msgspec

from oarlock.errors import LockLost, UsageError
from oarlock.library.named.client.consumer_lease import ConsumerLease
from oarlock.library.named.state.job_messages import Taken
from oarlock.library.named.state.structures import Structures
from oarlock.library.requests import Requests


class Source[V](Protocol):
    """A queue or a channel."""

    name: str

    def _item(self, stored: bytes) -> V: ...


class Delivery[V]:
    """A job or a message that a consumer has received.

    Attributes:
        source: The queue or the channel, as it was given to the consumer.
        id: The job's ID; 0 for a message.
        token: Identifies this delivery among those of its consumer, and is a fencing token; 0 for a message.
        attempt: How many times the job has been delivered, including this time.
    """

    def __init__(
        self, source: Source[V], item: Any, taken: Taken | None = None, holder: Holder | None = None
    ) -> None:
        """Called by `Consumer`."""
        self.source, self._item, self._holder = source, item, holder
        self.id, self.token, self.attempt = (taken.job, taken.token, taken.attempt) if taken else (0, 0, 1)
        self._may_be_incomplete = False
        """See `judge`."""

    def __repr__(self) -> str:
        return f"<delivery of job {self.id} from {self.source!r}>" if self.id else f"<from {self.source!r}>"

    @property
    def item(self) -> V:
        """The item or the message."""
        return cast("V", self._item)

    def check(self) -> None:
        """Raise `LockLost` if the job was settled, or its lease may have ended.

        This sends no request, so it does not notice that another client has ended the job.
        """
        if self._holder is not None:
            consumer, lease = self._holder
            consumer._check_process()
            if why := lease.why_lost() if self.token in consumer._held else "it has been settled":
                raise LockLost(f"the job is lost: {why}")

    def _in_transaction(self) -> _InTransaction:
        if self._holder is None:
            raise UsageError("a message of a channel is not held, and needs no acknowledgement")
        self._holder.consumer._check_process()
        self._may_be_incomplete = True
        return _InTransaction(self._holder.consumer, self.source.name, self.token)


class _Consumer(Protocol):
    """What a delivery needs of its consumer."""

    _requests: Requests[Any]

    @property
    def _held(self) -> Container[int]: ...

    def _check_process(self) -> None: ...

    def _forget(self, token: int) -> None: ...


class Holder(NamedTuple):
    """The consumer that holds a job, and the lease under which it does."""

    consumer: _Consumer
    lease: ConsumerLease


class _InTransaction(msgspec.Struct, frozen=True):
    """The `HeldJob` of a delivery."""

    consumer: _Consumer
    queue: str
    token: int

    @property
    def requests(self) -> Requests[Any]:
        return self.consumer._requests

    def held(self) -> tuple[Any, ...]:
        return Structures.queue_holds, self.queue, self.token

    def done(self) -> tuple[Any, ...]:
        return Structures.queue_done, self.queue, self.token

    def acknowledging(self) -> None:
        """Do nothing, because the renewals do not depend on the job."""

    def acknowledged(self, applied: bool | None) -> None:
        if applied:
            self.consumer._forget(self.token)

    def found_lost(self) -> None:
        self.consumer._forget(self.token)  # Otherwise, it would count against the prefetch for ever.
