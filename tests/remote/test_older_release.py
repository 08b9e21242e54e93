"""Members and clients of 0.2 work with today's, and the cluster can roll back until it uses a new feature."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from dataclasses import dataclass

import pytest

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.server.processes import HOST
from tests.older_release import environment_of
from tests.polling import PATIENCE, comes_true
from tests.remote.test_parts import Branch

PROGRAM = """
import sys, threading
from oarlock.batteries import Counter, Dict, Parts, Queue
from oarlock.sync import Replica, connect

class Branch(Parts):
    def __init__(self):
        self.stock = Dict[str, int]()

class Depot(Parts):
    def __init__(self):
        self.hits, self.jobs, self.branch = Counter[str](), Queue[int](), Branch()

def member(name, directory, peers, url):
    with Replica(Depot(), name=name, data_dir=directory, initial_cluster=peers, serve=url) as replica:
        for _ in sys.stdin:
            replica.wait_for_leader(60)
            assert not replica.status().difference
            print("ready", flush=True)

def client(name, urls):
    with connect(Depot, urls, request_timeout=60) as client:
        hits, jobs = client.part(client.machine.hits), client.part(client.machine.jobs)
        asked, watch, count, token = [], hits.watch(Counter.get, name), 0, 0
        reader = threading.Thread(target=lambda: [asked.append(line) for line in sys.stdin], daemon=True)
        reader.start()
        while reader.is_alive():
            count += 1
            assert hits.submit(Counter.add, name, ttl=3600) == count == next(watch)
            with client.lock("door", ttl=600) as held:
                assert token < (token := held.token)
                jobs.submit(Queue.put, token)
                with jobs.take(ttl=600) as job:
                    assert job.item == token
            if asked and asked.pop():
                print("ready", flush=True)

globals()[sys.argv[1]](*sys.argv[2:])
"""


class Depot(Parts):
    def __init__(self) -> None:
        self.branch = Branch()


@pytest.mark.peers
@pytest.mark.processes
async def test_a_rolling_upgrade_under_load_from_clients_of_both_releases(members, tmp_path_factory):
    old, new, running = environment_of("550fb64b", tmp_path_factory), {}, {}
    peers = ",".join(f"{name}=http://{HOST}:{members.ports.take()}" for name in "abc")
    members.urls = {name: f"http://{HOST}:{members.ports.take()}" for name in "abc"}

    async def start(name, release, **options):
        if name in members.urls:
            arguments = "member", name, members.directory / name, peers, members.urls[name]
        else:
            arguments = "client", name, ",".join(members.urls.values())
        options |= {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": os.environ | release}
        running[name] = await asyncio.create_subprocess_exec(
            sys.executable, "-c", PROGRAM, *arguments, **options
        )

    async def stop(name):
        running[name].stdin.close()
        assert await asyncio.wait_for(running[name].wait(), PATIENCE) == 0
        del running[name]

    async def check_all():
        for name, process in running.items():
            process.stdin.write(b"\n")
            assert await asyncio.wait_for(process.stdout.readline(), PATIENCE) == b"ready\n", name

    async def deploy(names, release):
        for name in names:
            await stop(name)
            await start(name, release)
            await check_all()

    client = members.connect("abc", Depot)
    inner = client.part(client.machine.branch.stock)
    try:
        for name in "abc":
            await start(name, old)
        await check_all()
        await start("old client", old)
        await start("new client", new)
        await check_all()
        await deploy("abc", new)
        await deploy("c", old)
        at_a = members.connect("a", Depot)
        with pytest.raises((oarlock.WrongVersion, oarlock.UsageError), match=r"run 0\.2: .*c|has no command"):
            await at_a.part(at_a.machine.branch.stock).submit(Dict.set, "oar", 1)
        await deploy("c", new)
        await comes_true(lambda: inner.submit(Dict.set, "oar", 1), oarlock.WrongVersion)
        await check_all()
        for name in ("old client", "new client", "c"):
            await stop(name)
        await start("c", old, stderr=subprocess.PIPE)
        assert b"format 4, which needs a newer Oarlock" in (await running.pop("c").communicate(b"\n"))[1]
    finally:
        for process in running.values():
            if process.returncode is None:
                process.kill()
            await process.communicate()


OLD_WRITER = """
import sys
from dataclasses import dataclass
from oarlock.batteries import Dict
from oarlock.sync import connect

@dataclass
class Account:
    balance: int = 0

with connect(Dict[str, Account](), sys.argv[1], request_timeout=60) as client:
    client.submit(Dict.set, "ann", Account(1))
"""


@dataclass
class Account:
    balance: int = 0
    note: str = ""


@pytest.mark.peers
@pytest.mark.processes
async def test_a_client_of_the_older_release_that_could_erase_a_field_is_named(members, tmp_path_factory):
    peer, url = (f"http://{HOST}:{members.ports.take()}" for _ in range(2))
    options = {"name": "a", "data_dir": None, "initial_cluster": {"a": peer}, "serve": url}
    async with oarlock.Replica(Dict[str, Account](), **options) as replica:
        async with oarlock.connect(Dict[str, Account](), url, request_timeout=PATIENCE) as client:
            await client.submit(Dict.set, "bob", Account(1))
        assert not replica.status().machine.warnings
        environment = os.environ | environment_of("550fb64b", tmp_path_factory)
        writer = await asyncio.create_subprocess_exec(sys.executable, "-c", OLD_WRITER, url, env=environment)
        assert await writer.wait() == 0
        [warning] = replica.status().machine.warnings
        assert "calls set without the field Account.note" in warning
