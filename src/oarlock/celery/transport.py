"""`Transport`: the kombu transport, through which Celery uses ready members as its broker."""

from contextlib import suppress
from typing import Any

from celery import current_app, signals
from kombu import exceptions
from kombu.transport import TRANSPORT_ALIASES, base

import oarlock
from oarlock.celery.channel import EXCHANGE_TYPES, Channel
from oarlock.celery.clusters import cluster_in, file_in, is_worker, urls_of, without_credentials
from oarlock.celery.connection import Connection
from oarlock.celery.errors import as_connection_errors
from oarlock.celery.lost_tasks import check_before_start
from oarlock.celery.settings import check_broker
from oarlock.errors import UsageError
from oarlock.sync import Cluster

_DRIVER = "oarlock"

TRANSPORT_ALIASES.setdefault(_DRIVER, "oarlock.celery:Transport")


@signals.worker_init.connect  # type: ignore[untyped-decorator]
def _enable_mingle(**_: Any) -> None:
    """Let a new worker ask the others for their revocations, as it does on the brokers that Celery knows."""
    from celery.worker.consumer.mingle import Mingle

    Mingle.compatible_transports.add(_DRIVER)


@signals.task_received.connect  # type: ignore[untyped-decorator]
def _guard_start(sender: Any, request: Any, **_: Any) -> None:
    check_before_start(sender, request)


class Transport(base.Transport):  # type: ignore[misc]
    """Celery's broker, which `broker_url = "oarlock://"` selects.

    It reads `global_keyprefix`, `lease`, `queue_order_strategy` and `timeout` from
    `broker_transport_options`.
    """

    can_parse_url = True
    driver_type = driver_name = _DRIVER
    implements = base.Transport.implements.extend(asynchronous=True, exchange_type=EXCHANGE_TYPES)
    connection_errors = recoverable_connection_errors = (exceptions.ConnectionError,)

    def driver_version(self) -> str:
        return oarlock.__version__

    def as_uri(self, uri: str | None, include_password: bool = False, mask: str = "**") -> str:
        url = str(urls_of(self.client)[-1] if uri == self.client.hostname else uri)
        return url if include_password else without_credentials(url)

    def establish_connection(self) -> Connection:
        settings = current_app.conf
        if settings.broker_write_url == self.client.hostname and str(settings.result_backend)[:3] == "rpc":
            raise UsageError(
                "with the result backend rpc://, unread results would fill the cluster: set result_backend "
                "to the broker's URL"
            )
        check_broker(self.client)
        *others, last = urls_of(self.client)
        for url in others:
            with suppress(exceptions.ConnectionError):
                return Connection(self.client, self._reach(url))
        return Connection(self.client, self._reach(last))

    def _reach(self, url: str) -> Cluster:
        cluster = cluster_in(file_in(url))
        if not (is_worker() and current_app.current_worker_task):  # A task's publish waits out an outage.
            with as_connection_errors():
                cluster.wait_for_leader(self.client.connect_timeout or cluster.timeout)
        return cluster

    def close_connection(self, connection: Connection) -> None:
        connection.close()

    def create_channel(self, connection: Connection) -> Channel:
        return Channel(connection)

    def close_channel(self, channel: Channel) -> None:
        channel.close()

    def drain_events(self, connection: Connection, timeout: float | None = None, **_: Any) -> None:
        if not connection.drain(timeout):
            raise TimeoutError("no message has arrived")

    def register_with_event_loop(self, connection: Connection, loop: Any) -> None:
        def deliver() -> None:
            # One message at a time lets the loop acknowledge, and stop, between the tasks of a solo pool.
            connection.drain(0)
            while connection.has_unread():
                connection.drain(0)

        inbox, connection.hub = connection.inbox, loop
        loop.add_reader(inbox.bell, deliver)
        inbox.start()
