"""Notify systemd, or another supervisor that speaks the sd_notify(3) protocol, of the service's state.

With `Type=notify`, systemd considers a service started once the service reports readiness. A starting service
must report readiness or request more time within 90 seconds, or systemd kills it. Each message is one
datagram to the socket in `NOTIFY_SOCKET`. A failed notification raises no exception, and the service also
works without a supervisor.
"""

import logging
import os
import socket
import threading
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager

_log = logging.getLogger(__name__)

EXTENSION_SECONDS = 60.0
"""Extra startup time to request from the supervisor while the service is still starting.

The request for more time is sent three times per `EXTENSION_SECONDS`.
"""
_SEND_SECONDS = 0.5


class Supervisor:
    """The supervisor of this process, such as systemd, if there is one.

    Use this object as a context manager for as long as the service runs.

    Args:
        environment: usually `os.environ`. The supervisor's environment variables are removed, so that child
            processes do not inherit them.
    """

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        self._address = environment.pop("NOTIFY_SOCKET", "")
        microseconds = environment.pop("WATCHDOG_USEC", "")
        whose = environment.pop("WATCHDOG_PID", "") or str(os.getpid())
        watched = bool(self._address) and whose == str(os.getpid()) and microseconds.isdecimal()
        self.alive_seconds = int(microseconds) / 2e6 if watched else 0.0
        """How often to call `alive`; 0 if the supervisor has no watchdog."""
        self._started = threading.Event()
        self._stopping = self._warned = False

    def __enter__(self) -> Supervisor:
        if self._address:
            # In a thread, because recovery may keep the event loop busy for minutes.
            threading.Thread(target=self._extend_timeout, name="supervisor", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._started.set()

    def ready(self) -> None:
        """Report that the service is ready for requests."""
        self._started.set()
        if not self._stopping:
            self._notify("READY=1")

    def alive(self) -> None:
        """Ping the watchdog, which the supervisor arms only after startup."""
        if self._started.is_set():
            self._notify("WATCHDOG=1", 0)

    @contextmanager
    def recovering(self) -> Iterator[None]:
        """Ping the watchdog from a thread, because a recovery may block the event loop for minutes."""
        done = threading.Event()

        def ping() -> None:
            while not done.wait(self.alive_seconds):
                self.alive()

        if self.alive_seconds:
            self.alive()
            threading.Thread(target=ping, name="supervisor", daemon=True).start()
        try:
            yield
        finally:
            done.set()

    def stopping(self) -> None:
        """Report that the service has begun to shut down."""
        self._started.set()
        if not self._stopping:
            self._stopping = True
            self._notify("STOPPING=1")

    def _extend_timeout(self) -> None:
        while not self._started.is_set():
            self._notify(f"EXTEND_TIMEOUT_USEC={EXTENSION_SECONDS * 1e6:.0f}")
            self._started.wait(EXTENSION_SECONDS / 3)

    def _notify(self, message: str, seconds: float = _SEND_SECONDS) -> None:
        if not self._address:
            return
        # A leading @ stands for Linux's abstract namespace, whose sockets have no file.
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(seconds)
                sender.sendto(message.encode(), address)
        except (OSError, ValueError) as error:
            # Keep sending: the supervisor may just be busy, and would kill a silent service.
            if not self._warned:
                self._warned = True
                _log.warning("cannot notify the supervisor at NOTIFY_SOCKET=%s: %s", self._address, error)
