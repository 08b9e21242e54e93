"""Uses the library and its commands, in an environment that lacks the extra `etcd`.

`test_without_etcd.py` runs this program with the extra's modules hidden, and `scripts/check_package.py` where
they were never installed. It writes to the current directory, and imports nothing else from `tests`.
"""

import importlib
import io
import pkgutil
import pydoc
import sys
from contextlib import closing, redirect_stderr, redirect_stdout
from pathlib import Path

import oarlock
import oarlock.sync
from oarlock.batteries import Counter
from oarlock.cli import _COMMANDS, run
from oarlock.server.processes import HOST, PortReservation
from oarlock.sim import storm
from oarlock.sim.checks.machines import describe

ADVICE = """needs the extra `etcd`: in a copy of Oarlock's repository, run pip install ".[etcd]\""""
FREE_COMMANDS = {"check", "completion", "doctor", "inspect", "lab", "member", "replica", "version"}
FREE_PACKAGES = (
    "cli.replica",
    "cli.tools",
    "lab",
    "library",
    "monitoring",
    "ready",
    "sim.machine_tests",
    "web",
)
"""Every module of these can be imported, so it does not matter that their commands import them late."""
ONLY_FOR_SIM = "oarlock.lab.recording"


def command(*arguments: str) -> tuple[int, str]:
    with redirect_stdout(output := io.StringIO()), redirect_stderr(output):
        return run(list(arguments)), output.getvalue()


def succeeds(*arguments: str) -> str:
    code, text = command(*arguments)
    assert code == 0, (arguments, text)
    return text


def names_the_extra(*arguments: str) -> None:
    code, text = command(*arguments)
    assert (code, text.count("\n"), ADVICE in text) == (2, 1, True), (arguments, text)


def try_imports() -> None:
    for name in FREE_PACKAGES:
        package = importlib.import_module(f"oarlock.{name}")
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if module.name != ONLY_FOR_SIM:
                importlib.import_module(module.name)
    exec("from oarlock import *; from oarlock.sync import *; from oarlock.sim import *", {})
    assert "class Replica" in pydoc.render_doc(oarlock.sync, renderer=pydoc.plaintext)
    for line in (
        "import oarlock.client.txn",
        "from oarlock import client",
        "from oarlock.sync import Client",
    ):
        message = ""
        try:
            exec(line, {})
        except ImportError as error:
            message = str(error)
        assert ADVICE in message, line


def try_commands() -> None:
    assert "extra `etcd`" in succeeds("--help")
    for name in _COMMANDS:
        if name in FREE_COMMANDS:
            succeeds(name, "--help")
        else:
            names_the_extra(name)
    with closing(PortReservation()) as ports:
        for words in (("member", "list"), ("check", "perf"), ("check", "datascale")):
            names_the_extra(*words, "--endpoints", f"{HOST}:{ports.take()}")
    Path("other.db").write_bytes(bytes(5000))
    names_the_extra("inspect", "other.db")
    Path("history.jsonl").write_text(
        '{"oarlock_history": 1, "model": "register"}\n'
        '{"client": 1, "key": "x", "call": 0.0, "return": 1.2, "op": "write", "args": ["a"]}\n'
    )
    succeeds("check", "history.jsonl")


def try_a_member() -> None:
    with closing(PortReservation()) as ports:
        peers, port = {"a": f"http://{HOST}:{ports.take()}"}, ports.take()
        with oarlock.sync.Replica(
            Counter[str](), name="a", data_dir="a.data", initial_cluster=peers, monitor=port
        ) as replica:
            replica.within(60).submit(Counter.add, "visits")
            assert "leader" in command("doctor", "--endpoints", f"{HOST}:{port}", "--timeout", "60s")[1]
            succeeds("replica", "backup", "a.data", "a.backup")
        assert "visits" in succeeds("inspect", "a.data")
        succeeds("inspect", "a.backup")
        succeeds("member", "recover", "--data-dir", "a.data", "--dry-run")
        succeeds("member", "replace", "--data-dir", "a.data", "--cancel")


def try_storm() -> None:
    storm(Counter[str], seeds=[1], seconds=0.2, members=1)
    assert describe(b"\xc1\xc1") == "2 bytes"


if __name__ == "__main__":
    try_imports()
    try_commands()
    try_a_member()
    try_storm()
    assert not {"bcrypt", "google.protobuf", "jwt", "lmdb", "yaml"} & sys.modules.keys()
