"""A program whose containers all have the same settings. Each counts a visit every second."""

import os
import signal
import socket
import sys
import threading
from pathlib import Path

import oarlock
from oarlock.sync import Replica


class Shop(oarlock.StateMachine):
    """The replicated state."""

    visits: int = 0

    @oarlock.command
    def visit(self) -> int:
        """Count a visit, and return the total."""
        self.visits += 1
        return self.visits


if __name__ == "__main__":
    stopping = threading.Event()
    # The first process of a container ignores signals for which it has no handler, and the start may wait.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    any_address = "[::]" if ":" in os.environ.get("POD_IP", "") else "0.0.0.0"
    with Replica(
        Shop(),
        name=socket.gethostname(),
        data_dir="data",
        secret=Path(os.environ["SECRET_FILE"]).read_bytes(),
        join=os.environ["JOIN"],
        bootstrap_expect=3,
        monitor=f"http://{any_address}:7201",  # Its page /readyz has the verdict of `health()`.
    ) as replica:
        signal.signal(signal.SIGTERM, lambda *_: stopping.set())
        while not stopping.wait(1.0):
            if replica.failed.done():
                raise replica.failed.result()  # The member recovers when its container is restarted.
            try:
                print("visits:", replica.submit(Shop.visit), flush=True)
            except oarlock.RequestError as error:
                print("failed:", error, flush=True)
