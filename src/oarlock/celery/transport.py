"""`Transport`: the kombu transport, through which Celery uses ready members as its broker."""

from __future__ import annotations

from typing import Any

from celery import current_app, signals
from kombu import exceptions
from kombu.transport import TRANSPORT_ALIASES, base

import oarlock
from oarlock.celery.channel import EXCHANGE_TYPES, Channel
from oarlock.celery.clusters import cluster_in, file_in, is_worker
from oarlock.celery.connection import Connection
from oarlock.celery.errors import as_connection_errors
from oarlock.errors import UsageError

_DRIVER = "oarlock"

TRANSPORT_ALIASES.setdefault(_DRIVER, "oarlock.celery:Transport")


@signals.worker_init.connect  # type: ignore[untyped-decorator]
def _enable_mingle(**_: Any) -> None:
    """Let a new worker ask the others for their revocations, as it does on the brokers that Celery knows."""
    from celery.worker.consumer.mingle import Mingle

    Mingle.compatible_transports.add(_DRIVER)


class Transport(base.Transport):  # type: ignore[misc]
    """Celery's broker: set `broker_transport` to ``"oarlock.celery:Transport"``.

    It reads `global_keyprefix`, `lease` and `timeout` from `broker_transport_options`.
    """

    can_parse_url = True
    driver_type = driver_name = _DRIVER
    implements = base.Transport.implements.extend(asynchronous=True, exchange_type=EXCHANGE_TYPES)
    connection_errors = recoverable_connection_errors = (exceptions.ConnectionError,)

    def driver_version(self) -> str:
        return oarlock.__version__

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return uri if include_password or set(uri).isdisjoint("@?") else f"oarlock://{mask}"

    def establish_connection(self) -> Connection:
        settings = current_app.conf
        if settings.broker_write_url == self.client.hostname and str(settings.result_backend)[:3] == "rpc":
            raise UsageError(
                "with the result backend rpc://, unread results would fill the cluster: set result_backend "
                "to the broker's URL"
            )
        cluster = cluster_in(file_in(self.client.hostname))
        if not (is_worker() and current_app.current_worker_task):  # A task's publish waits out an outage.
            with as_connection_errors():
                cluster.wait_for_leader(self.client.connect_timeout or cluster.timeout)
        return Connection(self.client, cluster)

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
