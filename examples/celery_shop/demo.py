"""Starts a member, a worker and a scheduler, sends some tasks, and prints their results.

    pip install ".[celery]"
    python examples/celery_shop/demo.py

With OARLOCK_CLUSTER, it uses that cluster instead of starting a member.
"""

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from celery import chord
from shop import app, price, total


def send_and_report() -> None:
    with app.connection_for_write() as connection:
        connection.ensure_connection(max_retries=30)  # The member may still be starting.
    order = chord(map(price.s, ["oar", "oar", "sail"]), total.s()).delay()
    print("the order costs", order.get(timeout=60))
    print("two seconds later, a sail costs", price.apply_async(["sail"], countdown=2).get(timeout=60))


def main() -> None:
    with ExitStack() as stack:

        def start(*arguments: str) -> None:
            process = subprocess.Popen([sys.executable, "-m", *arguments], cwd=Path(__file__).parent)
            stack.callback(stack.enter_context(process).terminate)

        if not os.environ.get("OARLOCK_CLUSTER"):
            directory = stack.enter_context(tempfile.TemporaryDirectory())
            start("oarlock", "replica", "serve", "--data-dir", directory, "--log-level", "error")
        celery = "celery", "--app", "shop", "--quiet"
        start(*celery, "worker", "--concurrency", "2")
        start(*celery, "beat", "--scheduler", "oarlock.celery:Scheduler")
        send_and_report()


if __name__ == "__main__":
    main()
