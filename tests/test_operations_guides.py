"""The programs in the guides to monitoring, to Celery and to the etcd server's client work as shown."""

import ast
import asyncio
import contextlib
import re
import sys
import types
import urllib.request
from pathlib import Path
from typing import Any

import prometheus_client
import pytest
from celery import Celery

import oarlock
from oarlock.batteries import Dict
from oarlock.client import Client, txn
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE
from tests.server.api.single import SingleMember
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.slow

GUIDE = ROOT / "docs/guide"


class PrintedError(Exception):
    """Ends a program at its first line of output, because it would otherwise run for ever."""


async def run(code: str, names: dict[str, Any]) -> None:
    """Run a program that may have `await` outside a function."""
    if awaiting := eval(compile(code, "guide", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names):
        await awaiting


async def first_line(code: str, names: dict[str, Any]) -> tuple[Any, ...]:
    def stop(*values: Any) -> None:
        raise PrintedError(*values)

    with pytest.raises(PrintedError) as printed:
        await run(code, {**names, "print": stop})
    return printed.value.args


@pytest.mark.setups
@pytest.mark.usefixtures("setup")
async def test_a_member_in_a_program_has_probes_and_metrics(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    [monitored] = blocks(GUIDE / "health.md", "python")
    registered, _ = blocks(GUIDE / "metrics.md", "python")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(prometheus_client, "REGISTRY", registry := prometheus_client.CollectorRegistry())
    with contextlib.closing(PortReservation()) as ports:
        url = f"http://{HOST}:{ports.take()}"
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        names = {"Replica": oarlock.Replica, "Inventory": Dict[str, int], "peers": peers}
        names["secret"] = "the secret of the guide to health"
        exec(monitored.replace("monitor=7201", f"monitor={url!r}"), names)
        async with names["replica"]:
            exec(registered, names)
            assert b"oarlock_apply_lag_entries" in prometheus_client.generate_latest(registry)
            with await asyncio.to_thread(urllib.request.urlopen, f"{url}/livez", timeout=PATIENCE) as page:
                assert page.status == 200


def test_two_settings_send_a_celery_task_to_the_cluster(oarlock_member: Any) -> None:
    settings: dict[str, Any] = {}
    exec(blocks(GUIDE / "library/celery.md", "python")[0], {}, settings)
    with Celery(set_as_current=False) as app:
        app.conf.update(settings, broker_connection_timeout=PATIENCE)
        assert app.send_task("shop.total").state == "PENDING"
    assert oarlock_member.client.queue("celery/celery").size() == 1


def test_the_locks_for_unique_celery_tasks_have_one_holder(
    oarlock_member: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The program only takes an exception from celery-once, which is no dependency of the tests.
    monkeypatch.setitem(sys.modules, "celery_once", types.SimpleNamespace(AlreadyQueued=FileExistsError))
    _, program = blocks(GUIDE / "library/celery.md", "python")
    names: dict[str, Any] = {}
    exec(program.replace("connect()", "connect(request_timeout=60)"), names)

    singleton = names["Singleton"]("oarlock://")
    assert [singleton.lock("lock:a", task) for task in ("first", "second")] == [True, False]
    assert singleton.get("lock:a") == "first"
    singleton.unlock("lock:a")
    assert singleton.lock("lock:a", "third")
    singleton.clear("lock:")
    assert singleton.get("lock:a") is None

    once = names["Once"]({})
    once.raise_or_lock("report", 3600)
    with pytest.raises(FileExistsError):
        once.raise_or_lock("report", 3600)
    once.clear_lock("report")
    once.raise_or_lock("report", 3600)


async def test_the_programs_for_the_python_client_of_the_server(tmp_path: Path, capsys: Any) -> None:
    keys, transaction, watch, lease, locks, _, users = blocks(GUIDE / "server/python-client.md", "python")
    fenced, _ = blocks(GUIDE / "server/leases-and-locks.md", "python")
    tokens: list[int] = []

    def connecting(code: str) -> str:
        code = re.sub(r'\[?"10\.0\.0\.1:2379"(.*\], timeout=5)?', "endpoint, timeout=60", code)
        assert "10.0.0" not in code
        return code

    async def keep_writing() -> None:
        while True:
            await client.put("config/color", "red")
            await asyncio.sleep(0.01)

    async def work() -> None:
        assert (await client.get("workers/7")).kvs

    async def run_the_job(fencing_token: int) -> None:
        tokens.append(fencing_token)

    async def campaign_as_successor() -> None:
        async with client.election("scheduler").campaign("host-8:8080"):
            await asyncio.Future()

    async def schedule(leadership: Any) -> None:
        tokens.append(leadership.token)
        others.append(asyncio.create_task(campaign_as_successor()))

    async with SingleMember(tmp_path) as member, Client(member.endpoint, timeout=PATIENCE) as client:
        names = {"client": client, "Client": Client, "txn": txn, "endpoint": member.endpoint}
        names |= {"work": work, "run_the_job": run_the_job, "schedule": schedule}
        await run(connecting(keys), {**names})
        await run(transaction, names)
        assert capsys.readouterr().out == f"{'Valparaíso'.encode()} 2\nFalse []\n"

        others = [asyncio.create_task(keep_writing())]
        try:
            assert (await first_line(watch, names))[1:] == (b"config/color", b"red")
            await run(lease, names)
            assert not (await client.get("workers/7")).kvs
            assert await first_line(locks, names) == ("now led by", b"host-8:8080")
            assert len(tokens) == 2
        finally:
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

        async with client.lock("printer") as lock:
            await run(fenced, {**names, "lock": lock})
        assert (await client.get("printer/job")).kvs
        await run(connecting(users), names)
        assert await client.user_roles("service") == ["app"]
