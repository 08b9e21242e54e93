"""Run a DAG in Airflow on three ready members, and kill the leader and a Celery worker meanwhile.

Airflow comes from the package index, and is told nothing about Oarlock but two URLs. It runs in a network
namespace of its own, without telemetry. The first run takes some minutes to install it.

    .venv/bin/python scripts/airflow_trial.py
"""

import argparse
import json
import os
import secrets
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from urllib.request import urlopen

ROOT = Path(__file__).resolve().parents[1]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "oarlock-airflow"
PACKAGES = ("apache-airflow==3.3.2", "apache-airflow-providers-celery==3.26.0", "celery==5.6.*")
"""This provider cannot be imported with Celery 5.7, whatever the broker."""
PATIENCE = 900.0
"""This exceeds the five minutes after which Airflow gives up a task whose worker has died."""
DAG = """
import time
from datetime import datetime, timedelta
from pathlib import Path

from airflow.sdk import dag, task

HERE = Path(__file__).parents[1]


@task(retries=2, retry_delay=timedelta(seconds=1))
def step(name):
    with (HERE / "started").open("a") as file:
        print(name, file=file)
    while name == "held" and not (HERE / "released").exists():
        time.sleep(0.5)


@dag(schedule="@once", start_date=datetime(2020, 1, 1), is_paused_upon_creation=False)
def trial():
    first, held, left, right, last = (
        step.override(task_id=name)(name) for name in ("first", "held", "left", "right", "last")
    )
    first >> held >> [left, right] >> last


trial()
"""


class Trial:
    """The processes of one run, which end when the stack is closed."""

    def __init__(self, venv: Path, home: Path, stack: ExitStack) -> None:
        self._venv, self._home, self._stack = venv, home, stack
        url = f"oarlock://{home}/client.toml"
        settings = {
            "CELERY__BROKER_URL": url,
            "CELERY__RESULT_BACKEND": url,
            "CORE__EXECUTOR": "CeleryExecutor",
            "CORE__LOAD_EXAMPLES": "False",
            "API__HOST": "127.0.0.1",
            "API_AUTH__JWT_SECRET": secrets.token_hex(32),
            "USAGE_DATA_COLLECTION__ENABLED": "False",
        }
        self._environment = {
            **{f"AIRFLOW__{name}": value for name, value in settings.items()},
            **{"AIRFLOW_HOME": str(home), "HOME": str(home), "PATH": f"{venv}/bin:{os.defpath}"},
            **{"SCARF_ANALYTICS": "false", "DO_NOT_TRACK": "1", "C_FORCE_ROOT": "1"},
        }

    def start(self, log: str, command: str) -> subprocess.Popen[bytes]:
        with (self._home / f"{log}.log").open("a") as file:
            process = subprocess.Popen(
                command.split(),
                cwd=self._home,
                env=self._environment,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        self._stack.callback(kill, process)
        return process

    def worker(self, name: str) -> subprocess.Popen[bytes]:
        options = f"--concurrency 1 --skip-serve-logs --celery-hostname {name} --pid {self._home}/{name}.pid"
        return self.start(name, f"airflow celery worker {options}")

    def state(self) -> str | None:
        with closing(sqlite3.connect(self._home / "airflow.db", timeout=60)) as database:
            row = database.execute("SELECT state FROM dag_run").fetchone()
        return row and row[0]

    def run(self) -> None:
        home = self._home
        (home / "dags").mkdir()
        (home / "dags/trial.py").write_text(DAG)
        (started := home / "started").touch()
        self.finish("init", "oarlock replica init . a=127.0.0.1 b=127.0.0.1 c=127.0.0.1")
        self.finish("init", "airflow db migrate")
        self.finish("init", "airflow dags reserialize")
        members = [self.start(name, f"oarlock replica serve --config {name}.toml") for name in "abc"]
        api = self.start("api", "airflow api-server --apps execution")
        worker = self.worker("doomed")
        until("the cluster has a leader", lambda: any(map(is_leader, range(3))), members)
        until("the API responds", lambda: responds("http://127.0.0.1:8080/execution/health"), [api])
        scheduler = self.start("scheduler", "airflow scheduler --skip-serve-logs")
        until("the second task runs", lambda: "held" in started.read_text(), [api, scheduler, worker])

        kill(next(each for number, each in enumerate(members) if is_leader(number)))
        kill(worker)
        print("the leader and the worker are killed", flush=True)
        (home / "released").touch()
        survivors = [api, scheduler, self.worker("successor")]
        until("the DAG has ended", lambda: self.state() in ("success", "failed"), survivors)
        print(
            f"its state is {self.state()}; starts of its tasks: {dict(Counter(started.read_text().split()))}"
        )
        if self.state() != "success":
            sys.exit("the DAG has failed")

    def finish(self, log: str, command: str) -> None:
        if self.start(log, command).wait(PATIENCE):
            sys.exit(f"`{command}` has failed")


def is_leader(number: int) -> bool:
    with suppress(OSError), urlopen(f"http://127.0.0.1:{7201 + number}/status", timeout=10) as page:
        return json.load(page)["role"] == "leader"
    return False


def responds(url: str) -> bool:
    with suppress(OSError), urlopen(url, timeout=10):
        return True
    return False


def until(claim: str, condition: Callable[[], object], needed: list[subprocess.Popen[bytes]]) -> None:
    began = time.monotonic()
    while not condition():
        if ended := [each.args for each in needed if each.poll() is not None]:
            sys.exit(f"{ended[0]} has exited before {claim}")
        if time.monotonic() - began > PATIENCE:
            sys.exit(f"timed out before {claim}")
        time.sleep(1)
    print(f"{claim}, after {time.monotonic() - began:.0f} s", flush=True)


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a process with its descendants, some of which have sessions of their own."""
    if process.poll() is None:
        for pid in family_of(process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.wait()


def family_of(pid: int) -> list[int]:
    children: list[str] = []
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            children += (thread / "children").read_text().split()
    return [pid, *(each for child in children for each in family_of(int(child)))]


def install(venv: Path) -> None:
    if not (venv / "bin/python").exists():
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    pip = [sys.executable, "-m", "pip", "--python", venv / "bin/python", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "--quiet", "--no-compile", *PACKAGES, "--editable", ROOT], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--venv", type=Path, default=CACHE, help="where to install Airflow")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    venv = options.venv.absolute()
    if not options.inside:
        install(venv)
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", sys.executable, *sys.argv, "--inside"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    home = Path(tempfile.mkdtemp(prefix="run-", dir=venv))
    print(f"the logs are in {home}", flush=True)
    with ExitStack() as stack:
        Trial(venv, home, stack).run()


if __name__ == "__main__":
    main()
