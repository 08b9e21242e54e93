"""The app of `celery_against_redis.py`, and its producer. `SETTINGS` selects the system."""

import json
import os
import sys
import time

from celery import Celery
from kombu import Queue
from kombu.exceptions import OperationalError

app = Celery("celery_app")
app.conf.update(json.loads(os.environ["SETTINGS"]), task_acks_late=True)
QUEUES = [f"queue{number}" for number in range(app.conf.get("queue_count", 1))]
app.conf.update(task_queues=[Queue(name, routing_key=name) for name in QUEUES], task_default_queue=QUEUES[0])


def append(file: str, line: str) -> None:
    with open(file, "a") as ledger:
        ledger.write(line + "\n")


@app.task(name="work")
def work(name: str, seconds: float) -> str:
    if seconds:
        append("started", name)
        time.sleep(0 if os.path.exists("hurry") else seconds)
    append("ran", name)
    return name


def produce(name: str, count: int, pause: float, seconds: float) -> None:
    """Send tasks once the parent closes the standard input, and note those that the broker accepts."""
    work.delay("warm-up", 0)
    print("ready", flush=True)
    sys.stdin.read()
    for number in range(count):
        time.sleep(pause)
        task = f"{name}.{number}"
        try:
            work.apply_async([task, seconds], queue=QUEUES[(int(name) + number) % len(QUEUES)])
        except OperationalError:
            continue
        append("accepted", task)


if __name__ == "__main__":
    produce(*json.loads(sys.argv[1]))
