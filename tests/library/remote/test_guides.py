"""The programs in the guides to remote clients and recipes work as shown."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from oarlock.cli import run
from oarlock.server.processes import HOST
from tests.harness.members import Members
from tests.test_docs import ROOT, blocks

URL = "http://127.0.0.1:7101"


def programs(page: str) -> list[str]:
    """Return a page's programs, with timeouts for a busy machine."""
    found = blocks(ROOT / f"docs/guide/library/{page}.md", "python")
    return [each.replace("connect()", "connect(request_timeout=60)") for each in found]


def save(directory: Path, codes: list[str]) -> None:
    for code in codes:
        if named := re.match(r"# (\S+\.py)\n", code):
            (path := directory / named[1]).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(code)


async def output_of(code: str) -> str:
    lines = []
    names = {"print": lambda *values, sep=" ": lines.append(sep.join(map(str, values)))}
    await asyncio.to_thread(exec, code, names)
    return "|".join(lines)


@pytest.mark.slow
async def test_the_recipes(oarlock_member: Any) -> None:
    [barrier] = blocks(ROOT / "docs/reference/structures.md", "python")
    barrier = barrier.replace("connect()", "connect(request_timeout=60)")
    assert [await output_of(each) for each in (*programs("recipes"), barrier)] == [
        "writing the report with token 1",
        "1",
        "exported ann\nexported bob\nexported cid",
        "copy|verify|switch|migrated",
        "left: 0|left: 10",
        "None",
        "3 3 3",
    ]


async def test_the_work_queue(oarlock_member: Any) -> None:
    producer, worker, operator = programs("work-queue")
    await output_of(producer.replace("delay=0.2", "delay=0.001"))
    worker = worker.replace("retry_delay=0.1, timeout=2", "retry_delay=0, timeout=0")
    assert sorted((await output_of(worker)).split("|")) == ["delivered oar", "delivered sail"]
    assert await output_of(operator) == "['anvil']|1"


async def test_the_programs_for_users_of_kazoo_and_redis(oarlock_member: Any) -> None:
    theirs, ours = programs("from-kazoo")
    assert await output_of(ours) == "locked|oar"
    assert len(list(filter(None, ours.splitlines()))) <= len(list(filter(None, theirs.splitlines())))


@pytest.mark.promise
@pytest.mark.processes
async def test_the_member_the_client_and_the_command_line(members: Members, tmp_path: Path) -> None:
    assert await asyncio.to_thread(run, ["replica", "init", str(tmp_path), f"a={HOST}"]) == 0
    ports = {port: str(members.ports.take()) for port in ("7001", "7101", "7201")}
    for path in (tmp_path / "a.toml", config := tmp_path / "client.toml"):
        path.write_text(re.sub(r"(?<=[: ])7[012]01\b", lambda port: ports[port[0]], path.read_text()))
    shop, program, _ = programs("remote")
    save(tmp_path, [shop])
    serve = ["-m", "oarlock", "replica", "serve", "--config", "a.toml", "shop:Shop"]
    member = await asyncio.create_subprocess_exec(sys.executable, *serve, cwd=tmp_path)
    try:
        program = program.replace(f'"{URL}"', '"client.toml", request_timeout=60')
        client = await asyncio.create_subprocess_exec(
            sys.executable, "-c", program, cwd=tmp_path, stdout=subprocess.PIPE
        )
        assert (await client.communicate())[0] == b"1\nFalse\n"
        [script] = blocks(ROOT / "docs/guide/library/remote.md", "sh")
        for line in script.splitlines()[1:]:
            arguments = [*line.partition("#")[0].split()[1:], "--config", str(config), "--timeout", "60"]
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
async def test_django(oarlock_member: Any, tmp_path: Path) -> None:
    codes = programs("django")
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
    program, keys, test = blocks(ROOT / "docs/guide/library/structures.md", "python")
    exec(program, {"__name__": __name__})
    assert capsys.readouterr().out == "1\nTrue\nann@example.org\n"
    exec(keys, {})
    assert re.fullmatch(r"3\d{3}\.\d+ {'order:17': 'paid'}\norder:17 paid\n", capsys.readouterr().out)
    exec(test + "test_expiry_and_loss(member)", {"member": oarlock_member})


def test_the_transactions(oarlock_member: Any, capsys: Any) -> None:
    cluster, names = oarlock_member.client, {}
    for program in programs("transactions"):
        exec(program, own := {})
        names |= own
    assert capsys.readouterr().out == "1\n"
    assert (cluster.queue("orders").size(), cluster.queue("mail").size()) == (0, 1)
    names["stock"].set("oar", 2)
    assert [names["ship"]("oar") for _ in range(3)] == [True, True, False]
    for part, reports in (("a", 0), ("a", 0), ("b", 1), ("b", 1), ("a", 1)):
        names["finish_part"]("group", part, 5, 2)
        assert cluster.queue("reports").size() == reports
    assert list(names["parts"].scan("group/")) == [("group/a", 5), ("group/b", 5)]
