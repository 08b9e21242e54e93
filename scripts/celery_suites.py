"""Run Celery's and kombu's own integration tests on Redis and on Oarlock, and list the differences.

It fetches their source distributions into a cache, and runs each system in a network namespace of its own. It
needs `redis-server`, in which Celery's tests also keep their books. It fails if a test passes only on Redis,
unless `EXCEPTIONS` has the reason.

    .venv/bin/python scripts/celery_suites.py
    .venv/bin/python scripts/celery_suites.py --system oarlock --suite canvas -k chord
"""

import argparse
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections import Counter
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from xml.etree import ElementTree

import oarlock.sync

OURS = Path(__file__).resolve().parents[1] / "tests/celery/suites"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "oarlock-celery-suites"
SYSTEMS = {"redis": ("redis://127.0.0.1",) * 2, "oarlock": ("oarlock://", "redislike://")}
"""The URLs of each system's broker and backend."""
SUITES = {
    "kombu": ("kombu", str(OURS / "kombu_common.py")),
    "inspect": ("celery", "t/integration/test_inspect.py"),
    "tasks": ("celery", "t/integration/test_tasks.py"),
    "canvas": ("celery", "t/integration/test_canvas.py"),
}
LEFT_OUT = "t/integration/test_inspect.py::test_Inspect::test_report_with_multiserver_result_backend"
"""This test names other hosts, and uses neither system."""
EXCEPTIONS = {
    "cancels_subscription": "it looks for the backend's subscription in Redis",
    "::test_chord_on_error": "it reads the chord's parts from Redis",
}
"""The tests that can only pass on Redis, by a part of their name, with the reason."""


def source_of(project: str) -> Path:
    return CACHE / f"{project}-{version(project)}"


def fetch() -> None:
    """Fetch the sources of the installed versions."""
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    for project in ("celery", "kombu"):
        if not source_of(project).exists():
            wanted = f"{project}=={version(project)}"
            subprocess.run(
                [*pip, "download", "--no-deps", "--no-binary", project, "-d", CACHE, wanted], check=True
            )
            with tarfile.open(f"{source_of(project)}.tar.gz") as archive:
                archive.extractall(CACHE, filter="data")


def report_of(system: str, suite: str) -> Path:
    return CACHE / f"{system}-{suite}.xml"


def run(system: str, suites: list[str], arguments: list[str]) -> None:
    """Start the servers, and run the suites. This is only called in a new network namespace."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())

        def spawn(*command: str) -> None:
            process = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL)
            stack.callback(process.wait)
            stack.callback(process.kill)

        spawn("redis-server", "--bind", "127.0.0.1", "--save", "")
        spawn(sys.executable, "-m", "oarlock", "replica", "serve", "--log-level", "warning")
        with oarlock.sync.connect("http://127.0.0.1:7101", request_timeout=60) as cluster:
            cluster.wait_for_leader()
        broker, backend = SYSTEMS[system]
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("OARLOCK_")},
            **{"TEST_BROKER": broker, "TEST_BACKEND": backend, "REDIS_HOST": "127.0.0.1"},
            "PYTHONPATH": str(OURS),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        }
        for suite in suites:
            project, file = SUITES[suite]
            source, report = source_of(project), report_of(system, suite)
            print(f"{suite} on {system}: the output is in {report.with_suffix('.log')}", flush=True)
            plugins = "-p pytest_timeout -p celery.contrib.pytest -p redislike -p no:cacheprovider"
            options = f"{plugins} --timeout 120 --deselect {LEFT_OUT} -v"
            settings = ["--rootdir", source, "--noconftest", "-c", os.devnull] if project == "kombu" else []
            command = [
                sys.executable,
                "-m",
                "pytest",
                file,
                *options.split(),
                *settings,
                "--junitxml",
                report,
            ]
            report.unlink(missing_ok=True)
            with report.with_suffix(".log").open("w") as log:
                subprocess.run([*command, *arguments], cwd=source, env=environment, stdout=log, stderr=log)


def outcomes(system: str, suite: str) -> dict[str, str]:
    found = {}
    for case in ElementTree.parse(report_of(system, suite)).iter("testcase"):
        tags = {each.tag for each in case}
        outcome = "failed" if tags & {"failure", "error"} else "skipped" if "skipped" in tags else "passed"
        name = f"{case.get('classname', '').rpartition('.')[2]}::{case.get('name')}"
        found[name] = "failed" if found.get(name) == "failed" else outcome
    return found


def compare(suites: list[str]) -> int:
    """Print the results of the latest runs, and return the number of unexplained differences."""
    unexplained = 0
    for suite in suites:
        theirs, ours = (outcomes(system, suite) for system in SYSTEMS)
        print(f"{suite}: Redis {dict(Counter(theirs.values()))}, Oarlock {dict(Counter(ours.values()))}")
        if "passed" not in theirs.values():
            sys.exit(f"no test has passed on Redis: see {report_of('redis', suite).with_suffix('.log')}")
        for name, outcome in theirs.items():
            if outcome == "passed" and ours.get(name) != "passed":
                reason = next((why for part, why in EXCEPTIONS.items() if part in name), None)
                unexplained += reason is None
                print(f"  {name}: {ours.get(name, 'not run')} on Oarlock: {reason or 'UNEXPLAINED'}")
    return unexplained


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--system", choices=SYSTEMS, help="run only this one, and compare nothing")
    parser.add_argument("--suite", choices=SUITES, action="append", help="default: all")
    parser.add_argument("--compare", action="store_true", help="only compare the latest runs")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options, arguments = parser.parse_known_args()
    suites = options.suite or list(SUITES)
    if options.inside:
        return run(options.system, suites, arguments)
    if not options.compare:
        if not shutil.which("redis-server"):
            sys.exit("redis-server is not in the PATH: Debian and conda-forge have it")
        fetch()
        unshare = ["unshare", "--map-root-user", "--net", sys.executable, __file__, "--inside", *sys.argv[1:]]
        systems = [options.system] if options.system else SYSTEMS
        runs = [subprocess.Popen([*unshare, "--system", each]) for each in systems]
        if [each for each in runs if each.wait()]:
            sys.exit("the servers have not started")
    if not options.system and compare(suites):
        sys.exit("some tests pass only on Redis")


if __name__ == "__main__":
    main()
