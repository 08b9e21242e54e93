"""The library changes nothing in its user's process but what "The process" in the reference lists.

The test runs this file as a program, because pytest and other tests change the process, too.
"""

import asyncio
import builtins
import decimal
import faulthandler
import gc
import json
import locale
import logging
import multiprocessing
import os
import random
import resource
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
import warnings
from contextlib import closing

import pytest


def settings():
    os.umask(umask := os.umask(0o077))
    loop = asyncio.get_running_loop()
    loggers = [logging.root, *map(logging.getLogger, list(logging.root.manager.loggerDict))]
    return {
        "collector": (gc.isenabled(), gc.get_threshold(), gc.get_debug(), gc.get_freeze_count()),
        "gc.callbacks": gc.callbacks[:],
        **{each.name: signal.getsignal(each) for each in signal.Signals},
        "signal mask": signal.pthread_sigmask(signal.SIG_BLOCK, ()),
        **{
            name: resource.getrlimit(number)
            for name, number in vars(resource).items()
            if name.startswith("RLIMIT_") and name != "RLIMIT_OFILE"
        },
        "hooks": (sys.excepthook, sys.unraisablehook, threading.excepthook, sys.get_asyncgen_hooks()),
        "tracing": (sys.gettrace(), sys.getprofile(), threading.gettrace(), faulthandler.is_enabled()),
        "interpreter": (sys.getswitchinterval(), sys.getrecursionlimit(), sys.get_int_max_str_digits()),
        "imports": (sys.path[:], sys.meta_path[:], sys.path_hooks[:], sys.modules["__main__"]),
        "streams": (sys.stdin, sys.stdout, sys.stderr),
        "logging": (logging.root.manager.disable, logging.getLoggerClass(), logging.getLogRecordFactory()),
        "loggers": {
            each.name: (each.level, each.handlers[:], each.filters[:], each.propagate)
            for each in loggers
            if each.level or each.handlers or each.filters or not each.propagate
        },
        "warnings": (warnings.filters[:], warnings.showwarning),
        "loop": (loop.get_exception_handler(), loop.get_task_factory(), loop.get_debug()),
        "loop policy": asyncio.events._event_loop_policy,
        "start method": multiprocessing.get_start_method(allow_none=True),
        "environment": (dict(os.environ), os.getcwd(), umask, os.nice(0), locale.setlocale(locale.LC_ALL)),
        "socket timeout": socket.getdefaulttimeout(),
        "random": random.getstate(),
        "decimal": repr(decimal.getcontext()),
        "patches": [dict(vars(each)) for each in (builtins, os, socket, ssl, ssl.SSLContext, time)],
    }


async def changes_by_phase():
    """Use the library, and return the settings that differed from the initial ones in each phase."""
    changes = {}

    def compare(phase):
        changed = {name for name, value in settings().items() if value != before[name]}
        changes[phase] = sorted(changed.union(changes.get(phase, ())))

    class ImportObserver:
        def find_spec(self, name, *_):
            if name == "msgspec":
                compare("importing")

    sys.meta_path.insert(0, ImportObserver())
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    before = settings()

    from oarlock import Replica, sync
    from oarlock.batteries import Counter, Queue
    from oarlock.server.processes import HOST, PortReservation

    compare("imported")
    with closing(PortReservation()) as ports:
        peer_url, client_url = (f"http://{HOST}:{ports.take()}" for _ in range(2))
        random.setstate(before["random"])  # The reservation of ports is no part of the library.
        options = {"name": "a", "initial_cluster": {"a": peer_url}, "request_timeout": 60}

        async with Replica(Counter[str](), data_dir="data", secret="0f3a9c41d27be865", **options) as replica:
            await replica.submit(Counter.add, "k")
            await replica.snapshot()
            compare("member")
        compare("closed")

        def call_from_thread():
            with sync.connect(Queue[int], client_url, request_timeout=60) as client, client.lock("l"):
                client.submit(Queue.put, 1)

        async def handle(job):
            compare("Job.run")
            job.stop()

        async with Replica(Queue[int](), data_dir=None, serve=client_url, **options) as replica:
            await asyncio.to_thread(call_from_thread)
            compare("serving")
            await replica.take().run(handle)
        compare("end")
    return changes


@pytest.mark.processes
def test_the_library_leaves_the_settings_of_the_process_alone(tmp_path):
    output = subprocess.check_output([sys.executable, "-P", __file__], cwd=tmp_path, timeout=120)
    assert json.loads(output) == {
        "importing": [],
        "imported": [],
        "member": ["gc.callbacks"],
        "closed": [],
        "serving": ["RLIMIT_NOFILE", "gc.callbacks"],
        "Job.run": ["RLIMIT_NOFILE", "SIGTERM", "gc.callbacks"],
        "end": ["RLIMIT_NOFILE"],
    }


if __name__ == "__main__":
    print(json.dumps(asyncio.run(changes_by_phase())))
