"""Starts a member and a worker, enqueues some tasks, and prints their results.

    pip install ".[django]"
    python examples/django_tasks/demo.py

With OARLOCK_CLUSTER, it uses that cluster instead of starting a member.
"""

import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path

import django
from django.db import transaction
from django.utils import timezone


def enqueue_and_report() -> None:
    from shop.tasks import ask_supplier, send_receipt, total

    results = [total.enqueue([5, 7]), ask_supplier.enqueue()]
    with transaction.atomic():  # A worker must not look for the order before it is committed.
        transaction.on_commit(lambda: results.append(send_receipt.enqueue(17)))
    results.append(send_receipt.using(run_after=timezone.now() + timedelta(seconds=1)).enqueue(18))

    for result in results:
        while not result.is_finished:  # Django has no call that waits for a result.
            time.sleep(0.2)
            result.refresh()
        outcome = result.errors[0].traceback.strip() if result.errors else result.return_value
        print(f"{result.task.name}: {result.status}: {outcome}")


def main() -> None:
    os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
    django.setup()
    with ExitStack() as stack:

        def start(*arguments: str) -> None:
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, *arguments])).terminate)

        if not os.environ.get("OARLOCK_CLUSTER"):
            directory = stack.enter_context(tempfile.TemporaryDirectory())
            start("-m", "oarlock", "replica", "serve", "--data-dir", directory, "--log-level", "error")
        start(
            str(Path(__file__).with_name("manage.py")), "oarlock_worker", "--concurrency=2", "--time-limit=3"
        )
        enqueue_and_report()


if __name__ == "__main__":
    main()
