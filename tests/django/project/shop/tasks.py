"""The tasks of the tests. They write what happens to the file `events`."""

import ctypes
import fcntl
import json
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from importlib import import_module

from django.db import connection

framework = import_module(os.environ["FRAMEWORK"])
signals = import_module(f"{framework.__name__}.signals")
task, backend = framework.task, framework.default_task_backend


def log(*event):
    with open("events", "a") as file:
        file.write(json.dumps(event) + "\n")


def on_signal(signal, sender, task_result, **_):
    name = next(name for name, each in vars(signals).items() if each is signal)
    log(name, task_result.id, task_result.status, sender.__name__, type(sys.exception()).__name__)


for each in (signals.task_enqueued, signals.task_started, signals.task_finished):
    each.connect(on_signal)


def plain():
    log("plain")


@task
def note(value):
    log("note", value)
    return value


@task
async def add(a, b):
    return a + b


@task
def fail(kind):
    if kind == "exit":
        sys.exit(3)
    if kind == "raise":
        raise ValueError("no stock \udcff" + "!" * 3_000_000)
    return object() if kind == "object" else "x" * 1_000_000


@task(takes_context=True)
def hold(context, value):
    """Run until the test opens the gate."""
    log("hold", value, os.getpid())
    with open("gate") as gate:
        fcntl.flock(gate, fcntl.LOCK_SH)
    log("note", value)
    return context.attempt


@task
def hang():
    """Start a program, and then block with the interpreter's lock held, deaf to signals."""
    program = subprocess.Popen(["sleep", "200"])
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    log("hang", os.getpid(), program.pid)
    ctypes.PyDLL(None).sleep(200)


@task(takes_context=True)
def crash(context, times):
    if context.attempt <= times:
        os.kill(os.getpid(), signal.SIGKILL)
    return context.attempt


@task
def query():
    was_open = connection.connection is not None
    connection.cursor().execute("select 1")
    return was_open, os.getpid()


@task
def delegate():
    """Terminate a process of its own, and enqueue another task."""
    child = multiprocessing.get_context("fork").Process(target=lambda: signal.raise_signal(signal.SIGTERM))
    child.start()
    child.join()
    return child.exitcode, note.enqueue(time.time()).id


if os.environ.get("RELEASE") == "old":

    @task
    def changed(a):
        return "old"

else:

    @task
    def changed(a, b):
        return "new"

    @task
    def added():
        return "new"
