"""Notify systemd, or another supervisor that speaks the sd_notify(3) protocol, of the service's state.

With `Type=notify`, systemd considers a service started when the service says so. It kills a service that has
neither started nor asked for more time within 90 seconds. Each message is one datagram to the socket that the
variable `NOTIFY_SOCKET` names. Nothing here raises: the service works the same if no supervisor listens.
"""

from __future__ import annotations

import logging
import os
import socket
import threading
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager

_log = logging.getLogger(__name__)

EXTENSION_SECONDS = 60.0
"""How much more time a slow start requests. It repeats the request three times as often."""
_SEND_SECONDS = 0.5


class Supervisor:
    """The supervisor of this process, such as systemd, if there is one.

    Use this object as a context manager for as long as the service runs.

    Args:
        environment: usually `os.environ`. The supervisor's variables are removed, so that child processes do
            not inherit them.
    """

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        self._address = environment.pop("NOTIFY_SOCKET", "")
        microseconds = environment.pop("WATCHDOG_USEC", "")
        whose = environment.pop("WATCHDOG_PID", "") or str(os.getpid())
        watched = bool(self._address) and whose == str(os.getpid()) and microseconds.isdecimal()
        self.alive_seconds = int(microseconds) / 2e6 if watched else 0.0
        """How often to call `alive`; 0 if the supervisor does not require it."""
        self._started = threading.Event()
        self._stopping = self._warned = False

    def __enter__(self) -> Supervisor:
        if self._address:
            # In a thread, because recovery may keep the event loop busy for minutes.
            threading.Thread(target=self._ask_for_time, name="supervisor", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._started.set()

    def ready(self) -> None:
        """Report that the service is ready for requests."""
        self._started.set()
        if not self._stopping:
            self._tell("READY=1")

    def alive(self) -> None:
        """Report that the service is not stuck. The supervisor only watches it once it has started."""
        if self._started.is_set():
            self._tell("WATCHDOG=1", 0)

    @contextmanager
    def recovering(self) -> Iterator[None]:
        """Call `alive` in a thread meanwhile, because a recovery may keep the event loop busy for minutes."""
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
            self._tell("STOPPING=1")

    def _ask_for_time(self) -> None:
        while not self._started.is_set():
            self._tell(f"EXTEND_TIMEOUT_USEC={EXTENSION_SECONDS * 1e6:.0f}")
            self._started.wait(EXTENSION_SECONDS / 3)

    def _tell(self, message: str, seconds: float = _SEND_SECONDS) -> None:
        if not self._address:
            return
        # A leading @ stands for Linux's abstract namespace, whose sockets have no file.
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(seconds)
                sender.sendto(message.encode(), address)
        except (OSError, ValueError) as error:
            # The next message is sent anyway: the supervisor may be busy, and would kill a silent service.
            if not self._warned:
                self._warned = True
                _log.warning("cannot tell the supervisor at NOTIFY_SOCKET=%s: %s", self._address, error)
