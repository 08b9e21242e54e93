"""The programs in the migration and web server guides work as shown."""

import asyncio
import contextlib
import os
import runpy
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from functools import partial
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, TIMEOUT, PortReservation, ProcessCluster
from tests.polling import insist
from tests.test_docs import ROOT, blocks

GUIDE = ROOT / "docs/guide"
KILL_ALL = runpy.run_path(str(ROOT / "benchmarks/kill_all.py"))


@pytest.mark.promise
@pytest.mark.processes
@pytest.mark.parametrize("name", KILL_ALL["LINES"])
@pytest.mark.usefixtures("fork_programs")
def test_no_answer_is_lost_when_all_members_are_killed(name: str) -> None:
    answered, missing = KILL_ALL["trial"](name, "oarlock", answers=20)
    assert answered >= 20
    assert missing is not None
    assert -3 <= missing <= 0  # applied, but killed before the response


@pytest.mark.processes
@pytest.mark.parametrize("server", ["oarlock", "etcd"])
@pytest.mark.usefixtures("fork_programs")
async def test_the_program_for_users_of_etcd3_works(server: str, tmp_path: Path, etcd_binary: str) -> None:
    _, program = blocks(GUIDE / "server/from-etcd3.md", "python")
    options = {"program": [etcd_binary]} if server == "etcd" else {}
    async with ProcessCluster(tmp_path, 1, **options) as cluster:
        code = program.replace("127.0.0.1:2379", cluster.endpoints[0])
        code = code.replace("timeout=5", "timeout=60").replace("ttl=10", "ttl=60")  # for a busy machine
        run = partial(subprocess.run, capture_output=True, text=True, timeout=100)
        done = await asyncio.to_thread(run, [sys.executable, "-c", code])
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == (
        "config/color red\nconfig/size 12\nworking: True\nregistered: []\nchanged: config/size\n"
    )


@pytest.mark.sampled(1)
@pytest.mark.processes
@pytest.mark.parametrize("build", [None, "4f2a9c1"])
def test_flask_answers_from_the_replicated_state(tmp_path: Path, build: str | None) -> None:
    """The tutorial's application also runs preloaded and with threads, as the guide to web servers says."""
    _, notes, app, _ = blocks(ROOT / "docs/application.md", "python")
    (tmp_path / "notes.py").write_text(notes)
    (tmp_path / "app.py").write_text(app.replace("shared=True,", f"build={build!r}, shared=True,"))
    with contextlib.closing(PortReservation()) as ports:
        address = f"{HOST}:{ports.take()}"
        command = "gunicorn --preload --workers 1 --threads 8 app:app --bind"
        command_line = [sys.executable, "-m", *command.split(), address]
        peer_port = ports.take()
        environment = {
            **os.environ,
            "MEMBER": "a",
            "PEERS": f"a=http://{HOST}:{peer_port}",
            "SECRET": "s" * 32,
        }

        def ask(method: str, path: str, form: bytes | None = None) -> tuple[int, str]:
            """Return status and body; status 0 if the server is not up yet."""
            request = urllib.request.Request(f"http://{address}{path}", form, method=method)
            try:
                with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
                    return response.status, response.read().decode()
            except urllib.error.HTTPError as refusal:
                with refusal:
                    return refusal.code, ""
            except OSError:
                return 0, ""

        def check() -> None:
            assert ask("PUT", "/notes/oars", b"body=oiled") == (200, "saved\n")
            assert '"body":"oiled"' in ask("GET", "/notes")[1]

        with subprocess.Popen(command_line, cwd=tmp_path, env=environment) as server:
            try:
                insist(check)
                # Only a member with a secret speaks TLS to its peers.
                assert ssl.get_server_certificate((HOST, peer_port), timeout=TIMEOUT)
            finally:
                server.terminate()
