"""The app of the tests. Its tasks note their runs in a file, which is a ledger outside the cluster."""

import fcntl
import json
import os
import time
from pathlib import Path

from celery import Celery
from kombu import Exchange, Queue
from kombu.common import Broadcast


def create(directory: Path, url: str, settings: dict) -> Celery:
    app = Celery("shop", set_as_current=False)
    options = {"global_keyprefix": f"{directory.name}/"}
    options |= {name: settings.pop(name, 120) for name in ("lease", "timeout")}
    app.conf.update(
        broker_url=url,
        broker_transport="oarlock.celery:Transport",
        result_backend=url,
        broker_transport_options=options,
        result_backend_transport_options=options,
        task_acks_late=True,
        task_queues=[
            Queue("celery", routing_key="celery"),
            Queue("mail", Exchange("topics", "topic"), "mail.#"),
            Broadcast("everybody"),
        ],
    )
    app.conf.update(settings)

    def write(*event):
        with (directory / "ledger").open("a") as file:
            file.write(json.dumps(event) + "\n")

    @app.task(name="note", shared=False)
    def note(value):
        write("note", value)
        return value

    @app.task(name="hold", shared=False)
    def hold(value):
        write("hold", value)
        with (directory / "gate").open() as gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
        return note(value)

    @app.task(name="linger", shared=False)
    def linger():
        write("linger", None)
        while not (directory / "leave").exists():  # Unlike `flock`, this lets other greenlets run.
            time.sleep(0.05)

    @app.task(name="total", shared=False)
    def total(values):
        write("total", values)
        return sum(values)

    @app.task(name="size", shared=False)
    def size(data):
        return len(data)

    @app.task(name="text", shared=False)
    def text(length):
        return "x" * length

    @app.task(name="flaky", bind=True, shared=False)
    def flaky(self):
        if self.request.retries < 2:
            raise self.retry(countdown=0.05)
        return self.request.retries

    @app.task(name="fail", shared=False)
    def fail():
        raise LookupError("no oars")

    return app


if "SHOP" in os.environ:
    app = create(Path.cwd(), *json.loads(os.environ["SHOP"]))
