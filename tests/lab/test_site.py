"""The lab's site: it answers its own page, and nobody else."""

import asyncio
import http.client
import json
import os
import re
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from oarlock.cli import run as oarlock
from oarlock.lab.site import Site
from tests.polling import insist

RUN = json.dumps({"until": 1, "commands": [[0, "cluster 3"]]})


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    site = Site()
    await site.start()
    yield site
    await site.close()


async def ask(site: Site, method: str, path: str, body: str = "", **headers: str) -> tuple[int, str]:
    def request() -> tuple[int, str]:
        connection = http.client.HTTPConnection(urlsplit(site.url).netloc, timeout=60)
        try:
            connection.request(method, path, body or None, {"content-type": "application/json", **headers})
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    return await asyncio.to_thread(request)


@pytest.mark.promise
async def test_the_page_and_its_runs_are_served(site: Site) -> None:
    status, page = await ask(site, "GET", "/")
    assert status == 200
    assert "<title>Oarlock lab</title>" in page
    status, run = await ask(site, "POST", "/advance", RUN, origin=site.url.rstrip("/"))
    assert status == 200
    assert json.loads(run)["commands"] == [[0, "cluster 3"]]


def test_an_unknown_lesson_is_rejected_with_the_names_of_all(capfd: pytest.CaptureFixture[str]) -> None:
    assert oarlock(["lab", "--no-browser", "--lesson", "17"]) == 2
    assert "there is no lesson '17'; there are: why, election, " in capfd.readouterr().err


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "http://example.com"},
        {"origin": "null"},
        {"origin": "http://127.0.0.1:1"},
        {"host": "example.com"},
        {"host": "127.0.0.1.example.com"},
        {"host": "localhost:80@example.com"},
    ],
)
async def test_foreign_hosts_and_origins_are_refused(site: Site, headers: dict[str, Any]) -> None:
    for method, path in (("GET", "/"), ("POST", "/advance"), ("POST", "/save")):
        status, _ = await ask(site, method, path, RUN if method == "POST" else "", **headers)
        assert status == 403


@pytest.mark.parametrize(
    "address",
    ["http://127.0.0.1", "https://localhost", "http://LOCALHOST:8000", "http://[::1]", "https://[::1]:8443"],
)
async def test_a_browser_reaches_the_page_through_a_tunnel_from_any_port(site: Site, address: str) -> None:
    """Browsers leave out port 80 of http and port 443 of https."""
    host = address.partition("://")[2]
    status, _ = await ask(site, "GET", "/", host=host)
    assert status == 200
    for origin in (address, address.lower()):
        status, _ = await ask(site, "POST", "/advance", RUN, host=host, origin=origin)
        assert status == 200


async def test_the_browser_is_told_of_all_modules_at_once(site: Site) -> None:
    def link() -> str:
        connection = http.client.HTTPConnection(urlsplit(site.url).netloc, timeout=60)
        connection.request("GET", "/")
        with connection.getresponse() as response:
            return response.headers["link"]

    told = {*re.findall(r"<([^>]+)>; rel=modulepreload", await asyncio.to_thread(link))}
    sources = [(await ask(site, "GET", f"/{name}"))[1] for name in told]
    assert told == {"main.js", *re.findall(r'from "\./(\w+\.js)"', "".join(sources))}


async def test_a_form_of_another_site_cannot_ask_for_a_run(site: Site) -> None:
    """Browsers send forms without asking first, but never as JSON."""
    status, _ = await ask(site, "POST", "/advance", RUN, **{"content-type": "text/plain"})
    assert status == 405


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("{", "invalid request for a run"),
        ('{"commands": [[0, "\xff"]]}', "invalid request for a run"),  # sent as Latin-1
        ('{"until": 1, "commands": [[0, "format c:"]]}', "there is no command 'format'"),
        ('{"until": 1e9, "commands": [[0, "cluster 3"]]}', "a run lasts from 0 to"),
        (" " * 300_000, "the request body is too large"),
    ],
)
async def test_invalid_requests_are_rejected_with_the_reason(site: Site, body: str, reason: str) -> None:
    status, answer = await ask(site, "POST", "/advance", body)
    assert status in (400, 413)
    assert reason in answer


@pytest.mark.processes
def test_a_run_without_a_rule_ends_with_the_lab() -> None:
    """It has a process of its own, which must neither go on alone nor write to the terminal."""
    program = [sys.executable, "-u", "-m", "oarlock.cli", "lab", "--no-browser", "--port", "0"]
    with subprocess.Popen(program, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as lab:
        assert lab.stdout is not None
        address = lab.stdout.readline().split()[-1]
        long = json.dumps({"until": 3600, "commands": [[0, "cluster 9"], [0, "without no_pre_vote"]]})
        connection = http.client.HTTPConnection(urlsplit(address).netloc)
        connection.request("POST", "/advance", long, {"content-type": "application/json"})
        tasks = Path(f"/proc/{lab.pid}/task")

        def has_child() -> None:
            assert any(task.read_text() for task in tasks.glob("*/children"))

        insist(has_child)
        lab.terminate()
        _, errors = lab.communicate()  # returns when nobody can write any more
        connection.close()
    assert (lab.returncode, errors) == (0, "")


@pytest.mark.processes
def test_a_page_is_saved_on_a_system_without_utf_8() -> None:
    program = "from oarlock.lab.export import render_page; print(len(render_page({})))"
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    subprocess.run([sys.executable, "-c", program], env={**os.environ, **ascii_only}, check=True)
