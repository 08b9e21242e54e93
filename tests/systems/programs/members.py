"""Members with a disk on Windows. The tests of the README's counter and of the tutorial run there, too."""

import asyncio
import re
import socket
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack, closing
from functools import cache

import pytest
from tests.ctrl_c import OWN_CONSOLE, press_ctrl_c
from tests.polling import PATIENCE, insist, until
from tests.settings import RELEASE
from tests.test_docs import ROOT, blocks

import oarlock
import oarlock.sync
from oarlock.batteries import Counter
from oarlock.cli import run
from oarlock.server.processes import HOST, PortReservation, http_get

pytestmark = pytest.mark.processes

COUNTER, STORM, TICKETS = blocks(ROOT / "README.md", "python")
ASYNCIO_MEMBER = """
import asyncio, sys, oarlock
from oarlock.batteries import Counter

async def main():
    member = oarlock.Replica(Counter[str](), name="a", data_dir="data", initial_cluster=sys.argv[1])
    async with member:
        print(await member.within(60).submit(Counter.add, "starts"), flush=True)
        await asyncio.Event().wait()

try:
    asyncio.run(main())
except KeyboardInterrupt:
    print("closed")
"""
GEVENT_MEMBER = """
from gevent import monkey
monkey.patch_all()

import sys, oarlock.sync
from oarlock.batteries import Counter

options = {"data_dir": "data", "initial_cluster": sys.argv[1], "request_timeout": 60}
with oarlock.sync.Replica(Counter[str](), name="a", **options) as member:
    print(member.submit(Counter.add, "oars"))
"""


@pytest.fixture
def ports():
    with closing(PortReservation()) as reservation:
        yield reservation


def test_the_storm_in_the_readme_passes(tmp_path):
    (tmp_path / "counter.py").write_text(COUNTER)
    (tmp_path / "test_counter.py").write_text(STORM if RELEASE else STORM.replace("seeds=20", "seeds=2"))
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, capture_output=True, text=True
    )
    assert "1 passed" in done.stdout, done.stdout + done.stderr


def test_a_storm_runs_a_class_on_sqlite(storm):
    exec(TICKETS, names := {"__name__": __name__})
    storm(names["Tickets"], seeds=5 if RELEASE else 1)


async def test_the_tickets_in_the_readme_are_sold_through_a_deployment_with_a_secret(tmp_path, ports):
    exec(TICKETS, names := {"__name__": __name__})
    tickets, monitors = names["Tickets"], {name: ports.take() for name in "abc"}
    peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
    members = {}

    async def start(name, build):
        members[name] = oarlock.Replica(
            tickets(),
            name=name,
            data_dir=tmp_path / name,
            initial_cluster=peers,
            secret="0123456789abcdef" * 4,
            build=build,
            monitor=monitors[name],
            request_timeout=PATIENCE,
        )
        await stack.enter_async_context(members[name])

    async with AsyncExitStack() as stack:
        await asyncio.gather(*(start(name, "one") for name in "abc"))
        await members["a"].submit(tickets.buy, ["A1", "A2"])
        for name in "abc":
            await members[name].close()
            await start(name, "two")
            await members[name].submit(tickets.buy, [name])
        await until(lambda: all(each.status().machine.build.in_force == "two" for each in members.values()))
        for name in "abc":
            assert await members[name].query(tickets.sold) == ["A1", "A2", "a", "b", "c"]
            assert (await http_get(monitors[name], "/metrics"))[0] == 200


def test_blocking_members_have_room_for_more_sockets_than_a_selector(ports):
    with ExitStack() as stack:
        for _ in range(3):  # They share one event loop, and each monitor accepts 256 connections.
            monitor, peers = ports.take(), {"a": f"http://{HOST}:{ports.take()}"}
            options = {"data_dir": None, "initial_cluster": peers, "monitor": monitor}
            stack.enter_context(oarlock.sync.Replica(Counter[str](), name="a", **options))
            for _ in range(200):
                client = stack.enter_context(socket.create_connection((HOST, monitor), PATIENCE))
                client.sendall(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
                assert client.recv(4096).startswith(b"HTTP/1.1 ")


def test_a_blocking_member_runs_under_gevent(tmp_path, ports):
    command = [sys.executable, "-c", GEVENT_MEMBER, f"a=http://{HOST}:{ports.take()}"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=2 * PATIENCE)
    assert done.stdout == "1\n", done.stderr


def test_ctrl_c_closes_a_member_on_asyncio(tmp_path, ports):
    command = [sys.executable, "-c", ASYNCIO_MEMBER, f"a=http://{HOST}:{ports.take()}"]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    for starts in ("1\n", "2\n"):
        with subprocess.Popen(command, cwd=tmp_path, text=True, creationflags=OWN_CONSOLE, **pipes) as member:
            try:
                assert member.stdout.readline() == starts
                press_ctrl_c(member)
                assert member.communicate(timeout=PATIENCE)[0] == "closed\n"
            finally:
                member.kill()


def test_a_ready_member_serves_with_tls_and_stops_on_ctrl_c(tmp_path, ports):
    assert run(["replica", "init", str(tmp_path), f"a={HOST}"]) == 0
    free = cache(lambda _: str(ports.take()))
    for file in tmp_path.glob("*.toml"):
        file.write_text(re.sub(r"(?<=[: ])7[012]01\b", lambda port: free(port[0]), file.read_text()))
    command = [sys.executable, "-m", "oarlock", "replica", "serve", "--config", tmp_path / "a.toml"]
    log = tmp_path / "log"

    def serves():
        assert "accepts clients" in log.read_text()

    for starts in (1, 2):
        with (
            log.open("w") as output,
            subprocess.Popen(command, stdout=output, stderr=output, creationflags=OWN_CONSOLE) as member,
        ):
            try:
                insist(serves)
                with oarlock.sync.connect(tmp_path / "client.toml", request_timeout=PATIENCE) as cluster:
                    assert cluster.counter("hits").add("ann") == starts
                press_ctrl_c(member)
                assert member.wait(PATIENCE) == 0, log.read_text()
            finally:
                member.kill()
        assert "stopping on SIGINT" in log.read_text()
        # Under Wine, Python's own write to its wakeup socket can fail. The signal is handled all the same.
        assert "Traceback" not in log.read_text().replace("to the signal wakeup fd:\nTraceback", "")


def test_each_refusal_names_the_way_out(tmp_path, ports, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    peers = {"a": f"http://{HOST}:{ports.take()}"}
    with pytest.raises(oarlock.UsageError, match=r"shared=True needs Linux.*`oarlock\.connect`"):
        oarlock.sync.Replica(Counter[str](), name="a", data_dir="data", initial_cluster=peers, shared=True)
    for command in (["serve"], ["demo"], ["hashkv", __file__]):
        assert run(command) != 0
        assert "use WSL" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_a_second_member_in_one_directory_is_not_advised_to_share_it(tmp_path, ports):
    peers = {"a": f"http://{HOST}:{ports.take()}"}
    arguments = {"name": "a", "data_dir": tmp_path / "data", "initial_cluster": peers}
    with (
        oarlock.sync.Replica(Counter[str](), **arguments),
        pytest.raises(oarlock.DataDirError, match=r"in use by process .* serve=URL.*`oarlock\.connect`"),
    ):
        oarlock.sync.Replica(Counter[str](), **arguments).start()


def test_the_worker_for_django_is_refused_with_a_way_out():
    program = (
        "import sys; from django.conf import settings; from django.core import management; "
        "settings.configure(INSTALLED_APPS=['oarlock.django']); "
        "management.execute_from_command_line(['manage.py', 'oarlock_worker'])"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    [line] = done.stderr.splitlines()
    assert (done.returncode, "use WSL or a container" in line) == (1, True)
