"""The programs in the guides to remote clients and recipes work as shown."""

from __future__ import annotations

import asyncio
import importlib
import re
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from oarlock.cli import run
from oarlock.server.processes import HOST
from tests.remote.office import Members
from tests.test_docs import ROOT, blocks

URL = "http://127.0.0.1:7101"


def programs(page: str, url: str) -> list[str]:
    """Return a page's programs with another URL, and with timeouts for a busy machine."""
    found = blocks(ROOT / f"docs/guide/{page}.md", "python")
    found = [
        re.sub(rf'connect\(Shop, "{URL}"[^)]*\)', f'connect(Shop, "{URL}", request_timeout=60)', each)
        for each in found
    ]
    return [each.replace(URL, url) for each in found]


def save(directory: Path, codes: list[str]) -> None:
    for code in codes:
        if named := re.match(r"# (\S+\.py)\n", code):
            (path := directory / named[1]).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(code)


@pytest.fixture
async def shop(members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Any]:
    """A member that runs the guides' class."""
    save(tmp_path, programs("remote", URL))
    monkeypatch.syspath_prepend(tmp_path)
    sys.modules.pop("shop", None)  # another test's module of this name
    yield await members.start(kind=importlib.import_module("shop").Shop)
    del sys.modules["shop"]


async def output_of(code: str) -> str:
    lines = []
    names = {"print": lambda *values, sep=" ": lines.append(sep.join(map(str, values)))}
    await asyncio.to_thread(exec, code, names)
    return "|".join(lines)


async def test_the_recipes(shop: Any, members: Members) -> None:
    assert [await output_of(each) for each in programs("recipes", members.urls["a"])] == [
        "writing the report with token 1",
        "exported ann\nexported bob\nexported cid",
        "copy|verify|switch|migrated",
        "sold out: True|sold out: False",
        "the key has expired",
        "3 3 3",
    ]


async def test_the_work_queue(shop: Any, members: Members) -> None:
    producer, worker, operator = programs("work-queue", members.urls["a"])
    await output_of(producer.replace("delay=0.2", "delay=0.001"))
    worker = worker.replace("retry_delay=0.1, timeout=2", "retry_delay=0, timeout=0")
    assert sorted((await output_of(worker)).split("|")) == ["delivered oar", "delivered sail"]
    assert await output_of(operator) == "['anvil']|1"


async def test_the_programs_for_users_of_kazoo_and_redis(shop: Any, members: Members) -> None:
    theirs, ours, fenced = programs("from-kazoo", members.urls["a"])
    assert (await output_of(ours), await output_of(fenced)) == ("locked|oar", "1")
    assert len(list(filter(None, ours.splitlines()))) <= len(list(filter(None, theirs.splitlines())))


@pytest.mark.processes
async def test_the_member_the_client_and_the_command_line(members: Members, tmp_path: Path) -> None:
    url = f"http://{HOST}:{members.ports.take()}"
    codes = [each.replace(":7001", f":{members.ports.take()}") for each in programs("remote", url)]
    save(tmp_path, codes)
    member = await asyncio.create_subprocess_exec(sys.executable, "member.py", cwd=tmp_path)
    try:
        client = await asyncio.create_subprocess_exec(
            sys.executable, "-c", codes[2], cwd=tmp_path, stdout=subprocess.PIPE
        )
        assert (await client.communicate())[0] == b"1\nFalse\n"
        [script] = blocks(ROOT / "docs/guide/remote.md", "sh")
        for line in script.splitlines()[1:]:
            arguments = [*line.partition("#")[0].split()[1:], "--endpoints", url, "--timeout", "60"]
            assert await asyncio.to_thread(run, arguments) == 0
    finally:
        member.kill()
        await member.wait()


DJANGO = """
import django
from django.conf import settings
from django.core.management import call_command
from django.test import Client
from django.urls import path

settings.configure(
    ROOT_URLCONF=__name__, ALLOWED_HOSTS=["testserver"], INSTALLED_APPS=["store"], SECRET_KEY="test",
    MIDDLEWARE=["store.middleware.rate_limit"],
)
django.setup()
from store.views import checkout

urlpatterns = [path("", checkout)]
print(Client().get("/").content)
call_command("flag", "new-checkout", "on")
print(Client().get("/").content, [Client().get("/").status_code for _ in range(2)])
"""


@pytest.mark.processes
async def test_django(shop: Any, members: Members, tmp_path: Path) -> None:
    codes = programs("django", members.urls["a"])
    save(
        tmp_path,
        [
            each.replace("> 100", "> 3").replace("ttl=60", "ttl=3600").replace("within(0.5", "within(60")
            for each in codes
        ],
    )
    site = await asyncio.create_subprocess_exec(
        sys.executable, "-c", DJANGO, cwd=tmp_path, stdout=subprocess.PIPE
    )
    output, _ = await site.communicate()
    assert output == b"b'old checkout'\n{'new-checkout': True}\nb'new checkout' [200, 429]\n"


def test_the_structures(oarlock_member: Any, capsys: Any) -> None:
    program, test = blocks(ROOT / "docs/guide/structures.md", "python")
    exec(program, {"__name__": __name__})
    assert capsys.readouterr().out == "1\nTrue\nann@example.org\n"
    exec(test + "test_expiry_and_loss(member)", {"member": oarlock_member})
