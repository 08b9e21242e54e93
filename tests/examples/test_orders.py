"""The order service in `examples/orders` loses no order, takes none twice, and its money adds up.

The environment variable `ROUNDS` sets how often each kind of process is killed, and `WORKERS` how many
workers each web server has. Several workers share a member.
"""

import asyncio
import contextlib
import json
import os
import random
import re
import resource
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import uuid4

import httpx2
import pytest

from oarlock.server.processes import HOST, PortReservation
from tests.examples.test_bank_storm import run
from tests.polling import PATIENCE, eventually
from tests.settings import seed_or
from tests.shared_member import command_of, has_ended, member_in
from tests.test_docs import ROOT, blocks

EXAMPLE = ROOT / "examples/orders"
RANDOM = random.Random(seed_or(1))
ROUNDS = int(os.environ.get("ROUNDS", "0"))
WORKERS = int(os.environ.get("WORKERS", "1"))
VICTIMS = ["a server", "all servers", "a member", *(["a worker"] if WORKERS > 1 else [])]
CUSTOMERS = 6
PRICE, STOCK = Decimal("19.90"), 1_000_000


def test_the_guide_quotes_the_example() -> None:
    source = (EXAMPLE / "shop.py").read_text() + (EXAMPLE / "app.py").read_text()
    source += (EXAMPLE / "test_orders.py").read_text()
    excerpts = blocks(ROOT / "docs/guide/library/web.md", "python")
    assert excerpts
    for excerpt in excerpts:
        for paragraph in excerpt.strip().split("\n\n"):
            assert re.sub(r"\n +", "\n", paragraph.strip()) in re.sub(r"\n +", "\n", source)


@pytest.mark.lengthy
@pytest.mark.processes
def test_the_tests_of_the_example_pass(tmp_path: Path) -> None:
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("__pycache__"))
    file = tmp_path / "test_orders.py"
    briefly = f"seeds=[{seed_or(1)}], members=3, fresh_processes=False"
    file.write_text(file.read_text().replace("seeds=5", briefly))
    done = run(file)
    assert "7 passed" in done.stdout, done.stdout + done.stderr


class Server:
    """One machine: a web server with its member."""

    def __init__(self, name: str, directory: Path, port: int, peers: str, workers: int = WORKERS) -> None:
        self.url = f"http://{HOST}:{port}"
        self.data = directory / "data" / name
        self.output = directory / f"{name}.out"
        self.answers = 0
        self._command = [sys.executable, "-m", "uvicorn", "--log-level=error", f"--port={port}"]
        self._command += [f"--app-dir={EXAMPLE}", "app:app"]
        self._directory = directory
        self._settings = {"MEMBER": name, "PEERS": peers, "WEB_CONCURRENCY": str(workers), "PAY_SECONDS": "2"}

    def start(self) -> None:
        with self.output.open("a") as output:
            self.process = subprocess.Popen(
                self._command,
                cwd=self._directory,
                env=os.environ | self._settings,
                stdout=output,
                start_new_session=True,
            )

    def workers(self) -> list[int]:
        server = self.process.pid
        children = Path(f"/proc/{server}/task/{server}/children").read_text().split()
        return [int(child) for child in children if b"resource_tracker" not in command_of(int(child))]

    def kill(self) -> None:
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    async def kill_shared_member(self) -> None:
        async def is_dead() -> bool:
            if member := member_in(self.data):
                _kill(member)
            return await has_ended(self.data)  # A process may have been starting.

        await eventually(is_dead)


def _kill(process: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(process, signal.SIGKILL)


async def kill(victim: str, servers: list[Server]) -> None:
    server = RANDOM.choice(servers)
    if victim == "a worker":
        _kill(RANDOM.choice(server.workers()))
    elif victim == "a member":
        member = member_in(server.data)
        assert member is not None
        _kill(member)
    else:
        killed = servers if victim == "all servers" else [server]
        for each in killed:
            each.kill()
        for each in killed:
            await each.kill_shared_member()
            each.start()


class Customers:
    """Clients that retry each request until it has an answer, and keep their own books."""

    def __init__(self, servers: list[Server], http: httpx2.AsyncClient) -> None:
        self.servers, self._http = servers, http
        self.credit: dict[str, Decimal] = {}
        self.counts: dict[str, int] = {}
        """The number of articles in each order."""
        self.paid: set[str] = set()
        self.retries = 0
        self.is_leaving = False

    async def ask(self, method: str, path: str, body: Any = None) -> httpx2.Response:
        headers = {"Idempotency-Key": str(uuid4())}
        while True:
            server = RANDOM.choice(self.servers)
            with contextlib.suppress(httpx2.TransportError):
                response = await self._http.request(method, server.url + path, json=body, headers=headers)
                # Some answers count as lost, so that even a short run repeats commands that have run.
                if response.status_code != 503 and RANDOM.random() > 0.1:
                    assert response.status_code < 500, response.text
                    server.answers += 1
                    return response
            self.retries += 1
            await asyncio.sleep(0.2)

    async def buy(self, customer: str) -> None:
        while not self.is_leaving:
            count = RANDOM.randint(1, 3)
            deposit = {"customer": customer, "amount": "60.01"}
            (await self.ask("POST", "/deposits", deposit)).raise_for_status()
            self.credit[customer] = self.credit.get(customer, 0) + Decimal(deposit["amount"])
            placed = await self.ask(
                "POST", "/orders", {"customer": customer, "article": "oar", "count": count}
            )
            order = placed.raise_for_status().json()["id"]
            self.counts[order] = count
            if RANDOM.random() < 0.8:
                payment = await self.ask("PUT", f"/orders/{order}/payment")
                if payment.is_success:
                    self.paid.add(order)
                    self.credit[customer] -= count * PRICE
                else:
                    assert "the order has expired" in payment.text

    async def progress(self) -> None:
        """Wait until every server has answered a few more requests."""
        goals = {server: server.answers + (100 if ROUNDS else 5) for server in self.servers}

        async def all_answer() -> bool:
            return all(server.answers >= goal for server, goal in goals.items())

        await eventually(all_answer, 2 * PATIENCE)


@pytest.fixture
async def servers(tmp_path: Path) -> AsyncIterator[list[Server]]:
    with contextlib.closing(PortReservation()) as ports:
        peers = ",".join(f"{name}=http://{HOST}:{ports.take()}" for name in "abc")
        servers = [Server(name, tmp_path, ports.take(), peers) for name in "abc"]
        for server in servers:
            server.start()
        try:
            yield servers
        finally:
            for server in servers:
                server.kill()
                await server.kill_shared_member()


async def check_books(customers: Customers) -> None:
    sold = sum(customers.counts[order] for order in customers.paid)

    async def unpaid_orders_have_expired() -> bool:
        return bool((await customers.ask("GET", "/books")).json()["stock"]["oar"] >= STOCK - sold)

    await eventually(unpaid_orders_have_expired)
    books = (await customers.ask("GET", "/books")).json()
    assert (books["orders"], books["stock"]) == (len(customers.counts), {"oar": STOCK - sold})
    assert {name: Decimal(amount) for name, amount in books["credit"].items()} == customers.credit
    assert Decimal(books["revenue"]) == sold * PRICE
    for order in customers.counts:
        status = (await customers.ask("GET", f"/orders/{order}")).json()["status"]
        assert status == ("paid" if order in customers.paid else "expired")


async def check_mail(customers: Customers) -> None:
    def mails() -> Counter[str]:
        output = "".join(server.output.read_text() for server in customers.servers)
        return Counter(re.findall(r"Order (\S+) is paid", output))

    async def all_are_sent() -> bool:
        return customers.paid <= mails().keys()

    await eventually(all_are_sent)
    assert mails().keys() == customers.paid
    print(f"{mails().total() - len(customers.paid)} mails were sent a second time")


async def check_feed(customers: Customers, http: httpx2.AsyncClient) -> None:
    """See a new order in one server's feed, and its expiry in another's, which resumes after that event."""

    async def position_of(lines: AsyncIterator[str], status: str) -> str:
        while await anext(lines) != f"data: {json.dumps({order: status})}":
            pass
        return (await anext(lines)).removeprefix("id: ")

    first, second, _ = (f"{server.url}/feed" for server in customers.servers)
    async with asyncio.timeout(PATIENCE):
        async with http.stream("GET", first, headers={"Last-Event-ID": str(2**62)}) as feed:
            lines = feed.aiter_lines()
            assert await anext(lines) == "event: reload"  # The cluster has never reached that index.
            placed = await customers.ask("POST", "/orders", {"customer": "ann", "article": "oar", "count": 1})
            order = placed.json()["id"]
            position = await position_of(lines, "unpaid")
        async with http.stream("GET", second, headers={"Last-Event-ID": position}) as feed:
            assert int(await position_of(feed.aiter_lines(), "expired")) > int(position)


@pytest.mark.lengthy
@pytest.mark.processes
@pytest.mark.timeout(300 * (ROUNDS + 1))
async def test_no_order_is_lost_or_doubled_whatever_is_killed(servers: list[Server]) -> None:
    async with httpx2.AsyncClient(timeout=PATIENCE, trust_env=False) as http:
        customers = Customers(servers, http)
        delivery = {"article": "oar", "count": STOCK, "price": str(PRICE)}
        (await customers.ask("POST", "/deliveries", delivery)).raise_for_status()
        async with asyncio.TaskGroup() as group:
            for number in range(CUSTOMERS):
                group.create_task(customers.buy(f"customer {number}"))
            await customers.progress()
            for victim in ROUNDS * VICTIMS or ["all servers"]:
                await kill(victim, servers)
                await customers.progress()
            customers.is_leaving = True
        print(f"{len(customers.counts)} orders, {len(customers.paid)} paid, {customers.retries} retries")
        await check_books(customers)
        await check_feed(customers, http)
        await check_mail(customers)


@pytest.mark.processes
async def test_a_server_restarts_its_member_when_that_fails(tmp_path: Path) -> None:
    deposit = {"customer": "ann", "amount": "5"}
    with contextlib.closing(PortReservation()) as ports:
        server = Server("a", tmp_path, ports.take(), f"a=http://{HOST}:{ports.take()}", workers=1)
        server.start()
        try:
            async with httpx2.AsyncClient(timeout=PATIENCE, trust_env=False) as http:
                customers = Customers([server], http)
                await customers.ask("POST", "/deposits", deposit)
                failing = member_in(server.data)
                resource.prlimit(failing, resource.RLIMIT_FSIZE, (0, 0))  # Every write fails.
                await customers.ask("POST", "/deposits", deposit)
                assert member_in(server.data) not in (failing, None)
                assert (await customers.ask("GET", "/books")).json()["credit"] == {"ann": "10.00"}
        finally:
            server.kill()
            await server.kill_shared_member()
