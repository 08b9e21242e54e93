"""Reload web servers under load, and check that no command is lost or doubled, and that no request hangs.

::

    python -m tests.integration.web_reloads
    python -m tests.integration.web_reloads --uwsgi "uwsgi --plugin python3" uwsgi

The web server is one of three members, or a remote client. Two members run in this process. uWSGI has to be
built for the version of Python that runs this. If that Python has no libpython, install `pyuwsgi`, and give
`--uwsgi pyuwsgi`. Put its directory in PYTHONPATH, because a reload leaves the virtual environment.
"""

import argparse
import http.client
import itertools
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from oarlock.batteries import Counter
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import Replica
from tests.polling import insist

APP = """
import os
from flask import Flask
from oarlock import RequestError
from oarlock.batteries import Counter
from oarlock.sync import Replica, connect

peers, role = os.environ["PEERS"], os.environ["ROLE"]
if role == "client":
    counts = connect(Counter[str], os.environ["URLS"])
    counts.query(Counter.size)  # A server that preloads the program forks with an open lane.
else:
    counts = Replica(Counter[str](), name="a", data_dir="a", initial_cluster=peers, shared=role == "shared")
    counts.start()
app = Flask(__name__)

@app.post("/<key>")
def add(key):
    counts.submit(Counter.add, key)
    return str(os.getpid())

@app.errorhandler(RequestError)
def unavailable(error):
    return str(error), 503
"""
CLIENTS = 8
HANG_SECONDS = 20.0

_GUNICORN = "{python} -m gunicorn --bind {address} --workers {workers} app:app"
_UWSGI = (
    "{uwsgi} --master --need-app --die-on-term --enable-threads --processes {workers} --disable-logging "
    "--http-socket {address} --virtualenv {prefix} --module app:app"
)
SERVERS = {
    "gunicorn": _GUNICORN,
    "gunicorn-threads": f"{_GUNICORN} --threads 8",
    "gunicorn-gevent": f"{_GUNICORN} -k gevent",
    "gunicorn-preload": f"{_GUNICORN} --preload",
    "gunicorn-gevent-preload": f"{_GUNICORN} -k gevent --preload",
    "uwsgi": f"{_UWSGI} --lazy-apps",
    "uwsgi-preload": _UWSGI,
}
"""Those that import the program before they fork need a shared member, or a client."""


class Load:
    """Clients that add 1 to a new key with each request."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._keys = itertools.count()
        self.over = threading.Event()
        self.answered: dict[str, bytes] = {}
        """The worker that has acknowledged each key."""
        self.failed: list[str] = []
        self.longest = 0.0

    def ask(self) -> bool:
        key, began = str(next(self._keys)), time.monotonic()
        try:
            with urllib.request.urlopen(f"http://{self._address}/{key}", b"", HANG_SECONDS) as response:
                self.answered[key] = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.failed.append(repr(error))
        self.longest = max(self.longest, time.monotonic() - began)
        return key in self.answered

    def run(self) -> None:
        while not self.over.is_set():
            if not self.ask():
                self.over.wait(0.05)

    def await_new_worker(self, known: set[bytes]) -> None:
        def has_answered() -> None:
            assert sum(worker not in known for worker in list(self.answered.values())) >= 300

        insist(has_answered)


def trial(server: str, role: str, reloads: int, uwsgi: str) -> bool:
    """Run one web server through reloads, print what happened, and return whether all was well."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        ports = stack.enter_context(closing(PortReservation()))
        peers = ",".join(
            f"{name}=http://{HOST}:{ports.take()}" for name in ("bc" if role == "client" else "abc")
        )
        urls = {name: f"http://{HOST}:{ports.take()}" for name in "bc"}
        others = [
            Replica(Counter[str](), name=name, data_dir=directory / name, initial_cluster=peers, serve=url)
            for name, url in urls.items()
        ]
        for other in others:
            stack.enter_context(other)
        (directory / "app.py").write_text(APP)
        load = Load(address := f"{HOST}:{ports.take()}")
        command = SERVERS[server].format(
            python=sys.executable,
            prefix=sys.prefix,
            uwsgi=uwsgi,
            address=address,
            workers=1 if role == "member" else 3,
        )
        environment = {**os.environ, "PEERS": peers, "ROLE": role, "URLS": ",".join(urls.values())}
        log = stack.enter_context((directory / "log").open("w+"))
        process = subprocess.Popen(
            shlex.split(command), cwd=directory, env=environment, stdin=subprocess.DEVNULL, stderr=log
        )
        done = 0
        with process, ThreadPoolExecutor(CLIENTS) as threads, suppress(AssertionError):
            try:
                for _ in range(CLIENTS):
                    threads.submit(load.run)
                load.await_new_worker(set())
                load.failed.clear()
                load.longest = 0.0
                while done < reloads:
                    known = set(load.answered.copy().values())
                    process.send_signal(signal.SIGHUP)
                    load.await_new_worker(known)
                    done += 1
            finally:
                load.over.set()
                threads.shutdown()
                process.terminate()
        counts = others[0].within(60).query(Counter.copy)
        lost = sum(key not in counts for key in load.answered)
        doubled = sum(count > 1 for count in counts.values())
        print(
            f"{server}, {role}: {done} reloads, {len(load.answered)} acknowledged, {lost} lost, "
            f"{doubled} doubled, {len(load.failed)} failed, longest {load.longest:.1f} s",
            *set(load.failed),
            flush=True,
        )
        log.seek(0)
        messages = log.read()
        if (
            is_bad := done < reloads
            or lost
            or doubled
            or load.longest >= HANG_SECONDS
            or "Traceback" in messages
        ):
            print(messages[-5000:])
        return not is_bad


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("servers", nargs="*", default=list(SERVERS), help=", ".join(SERVERS))
    parser.add_argument("--reloads", type=int, default=5)
    parser.add_argument("--uwsgi", default="uwsgi", help="the command that starts uWSGI")
    given = parser.parse_args()
    results = [
        trial(server, role, given.reloads, given.uwsgi)
        for server in given.servers
        for role in ("shared", "member", "client")
        if role != "member" or "preload" not in server
    ]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
