"""The server of `oarlock replica dashboard`. tests/lab/browser has the tests of its page."""

import asyncio
import json
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, build_opener

import pytest

from oarlock.batteries import Counter
from oarlock.cli import run
from oarlock.cli.replica.client import endpoints_of
from oarlock.cli.replica.dashboard import serve
from oarlock.cli.tools import lab
from oarlock.errors import RequestTimeout
from oarlock.library.named.state.summaries import Summary, Traffic
from oarlock.ready.dashboard.actions import _describe_interruption
from oarlock.ready.dashboard.history import SECONDS, History
from oarlock.ready.dashboard.links import Links
from oarlock.ready.dashboard.members import Members
from oarlock.ready.dashboard.reader import Reader
from oarlock.server.processes import HOST, PortReservation
from tests.cli.replica.test_commands import fail
from tests.polling import PATIENCE, insist, until
from tests.ready.dashboards import dashboard, ready_cluster

pytestmark = pytest.mark.processes

OPTIONS = {"config": None, "token_file": None, "cacert": "", "cert": "", "key": "", "endpoints": None}
OPTIONS |= {"timeout": PATIENCE}


def request(address, path, action=None, **headers):
    """Return the status and the body of a response, which is decoded if it is JSON."""
    url = urlsplit(address)
    with closing(HTTPConnection(url.netloc, timeout=PATIENCE)) as connection:
        method, body = ("GET", None) if action is None else ("POST", json.dumps(action))
        headers = {"content-type": "application/json", **{k.replace("_", "-"): v for k, v in headers.items()}}
        connection.request(method, path if path.startswith("/") else url.path + path, body, headers)
        response = connection.getresponse()
        assert response.getheader("access-control-allow-origin") is None
        is_json = response.getheader("content-type") == "application/json"
        return response.status, (json.loads if is_json else bytes.decode)(response.read())


def has_read(address):
    assert "queues" in request(address, "structures")[1]


def test_only_the_page_can_read_and_act_and_only_on_what_it_has_shown(oarlock_member):
    mail = oarlock_member.client.queue("mail", int)
    jobs = [str(fail(mail, number)) for number in range(2)]
    delete = {"act": "delete", "name": "mail", "id": jobs[0], "state": "dead"}
    with dashboard("--endpoints", oarlock_member.url) as address:
        assert urlsplit(address).hostname == "127.0.0.1"
        for path in ("/", "/live", "/structures", "/ticket", "/lessons/x", f"/{'x' * 22}/live"):
            assert request(address, path)[0] == 403
        assert request(address, "/act", delete)[0] == 403
        for path, action in (("structures", None), ("act", delete)):
            assert request(address, path, action, host="shop.example")[0] == 403
            assert request(address, path, action, origin="http://127.0.0.1:1")[0] == 403
        assert request(address, "act", delete, content_type="text/plain")[0] == 405
        assert request(address, "act")[0] == 405
        assert request(address, "act", {"act": "clear", "name": "mail"})[0] == 400
        assert request(address, "jobs?queue=mail&state=lost&count=1")[0] == 400

        mail.retry(int(jobs[0]))
        assert "it is waiting by now" in request(address, "act", delete)[1]["problem"]
        delete_dead = {"act": "delete_dead", "name": "mail", "ids": jobs[:1]}
        assert "nothing was deleted" in request(address, "act", delete_dead)[1]["problem"]
        assert mail.size() == 2
        assert "done" in request(address, "act", {**delete, "id": jobs[1]})[1]
        assert mail.size() == 1

        def names_the_member():
            assert request(address, "ticket")[1]["members"][0]["name"] == "test"

        insist(names_the_member)  # The dashboard polls for the status in the background.


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("act", "verb"), [("retry_dead", "Retried"), ("delete_dead", "Deleted")])
def test_an_action_on_all_dead_letters_spares_the_jobs_that_have_changed_since(oarlock_member, act, verb):
    mail = oarlock_member.client.queue("mail", int)
    chosen = [fail(mail, number) for number in range(3)]
    with dashboard("--endpoints", oarlock_member.url) as address:
        insist(lambda: has_read(address))
        assert request(address, "dead?queue=mail")[1] == {"ids": list(map(str, chosen)), "more": False}
        later = fail(mail, 3)
        mail.retry(chosen[0])
        answer = request(address, "act", {"act": act, "name": "mail", "ids": list(map(str, chosen))})[1]
        assert answer == {"done": f"{verb} 2 dead letters. 1 of the chosen jobs had changed meanwhile."}
    assert [job.id for job in mail.jobs("dead")] == [later]
    assert [job.id for job in mail.jobs("waiting")] == (chosen if act == "retry_dead" else chosen[:1])


@pytest.mark.parametrize(
    ("done", "unknown", "outcome"),
    [
        (0, [False], "nothing was deleted"),
        (0, [False, True], "of 4 dead letters, 1 may still be deleted"),
        (1, [False], "of 4 dead letters, 1 was deleted"),
        (2, [True, True], "of 4 dead letters, 2 were deleted and 2 may still be deleted"),
    ],
)
def test_an_interrupted_action_states_one_outcome_for_all_its_jobs(done, unknown, outcome):
    errors = [RequestTimeout(5, each, "no leader") for each in unknown]
    assert _describe_interruption("deleted", done, 4, errors) == f"{outcome}: no answer within 5 s: no leader"


async def test_the_headline_calls_nothing_fine_that_is_unread_and_keeps_a_name_as_it_is(oarlock_member):
    endpoints = endpoints_of(OPTIONS | {"endpoints": oarlock_member.url})
    async with Links(endpoints) as links, Members(links, Reader(links, PATIENCE)) as members:
        await until(lambda: "Reading its queues and locks" in members.view()["headline"])
        assert members._capitalized("test does not participate") == "test does not participate"
        assert members._capitalized("tests have failed") == "Tests have failed"


@pytest.mark.slow
async def test_the_reader_leaves_a_frozen_member_and_notices_the_end_of_an_outage(tmp_path, monkeypatch):
    # With such pauses, only a change among the members leads to another reading.
    monkeypatch.setattr("oarlock.ready.dashboard.reader.PERIOD", 100 * PATIENCE)
    monkeypatch.setattr("oarlock.ready.dashboard.reader._REST_FACTOR", 10**9)
    with ExitStack() as parts:
        cluster = await asyncio.to_thread(parts.enter_context, ready_cluster(tmp_path / "cluster", "ab"))
        async with Links(endpoints_of(OPTIONS | {"config": cluster.admin})) as links:
            reader = Reader(links, PATIENCE)
            reading = asyncio.create_task(reader.run())
            parts.callback(reading.cancel)
            await until(lambda: reader.latest and reader.latest.is_current)
            source = reader.latest.source
            frozen = cluster.processes["ab"[list(links.by_url).index(source)]]
            frozen.send_signal(signal.SIGSTOP)
            await until(lambda: reader.latest.source != source and not reader.latest.is_current)
            frozen.send_signal(signal.SIGCONT)
            await until(lambda: reader.latest.is_current)


@pytest.mark.parametrize("oarlock_machine", [Counter[str]])
def test_a_read_only_page_shows_the_locks_of_a_member_with_its_own_class(oarlock_member):
    with (
        oarlock_member.client.lock("report", ttl=3600) as held,
        dashboard("--endpoints", oarlock_member.url, "--read-only") as address,
    ):

        def is_shown():
            found = request(address, "structures")[1]
            assert "locks" in found
            assert (found["totals"], found["locks"]["rows"][0]["owner"]) == (None, held.owner)

        insist(is_shown)
        unlock = {"act": "unlock", "name": "report", "owner": held.owner, "token": str(held.token)}
        assert "--read-only" in request(address, "act", unlock)[1]["problem"]


def test_the_headline_says_why_no_member_answers():
    with (
        closing(PortReservation()) as ports,
        dashboard("--endpoints", f"http://{HOST}:{ports.take()}") as address,
    ):

        def is_named():
            assert request(address, "live")[1]["headline"].endswith("does not answer: connection refused.")

        insist(is_named)


async def test_the_browser_is_started_with_an_address_that_works_only_once(oarlock_member, monkeypatch):
    opened, stop = [], asyncio.Event()
    monkeypatch.setattr(lab, "_has_display", lambda: True)
    monkeypatch.setattr(lab, "until_stopped", stop.wait)
    monkeypatch.setattr("webbrowser.open", opened.append)  # Every user can read a command line.
    options = OPTIONS | {"endpoints": oarlock_member.url}

    def visit():
        with build_opener(ProxyHandler({})).open(opened[0], timeout=PATIENCE) as response:
            assert b"dashboard.js" in response.read()
        assert request(response.url, "structures")[0] == 200
        assert request(opened[0], "")[0] == request(opened[0], "structures")[0] == 403

    serving = asyncio.create_task(serve([0], True, False, options))
    try:
        await until(lambda: opened)
        await asyncio.to_thread(visit)
    finally:
        stop.set()
        await serving


def test_a_port_that_is_in_use_is_named(capsys):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        arguments = f"replica dashboard --no-browser --port {port} --endpoints http://127.0.0.1:{port}"
        assert run(arguments.split()) == 2
    assert f"port {port} cannot be used" in capsys.readouterr().err


def test_a_rate_never_compares_the_counts_of_two_processes():
    history, one, other = History(), object(), object()
    readings = [(100, one), (110, one), (5000, other), (5004, other), (2, other), (8, other)]
    for number, (added, source) in enumerate(readings):
        history.add(2.0 * number, Summary("mail", "queue", 0, 0, traffic=Traffic(added)), source)
    assert [each.added for each in history.samples] == [None, 5, None, 2, None, 3]
    history.add(SECONDS + 9.0, Summary("mail", "queue", 0, 0), other)
    assert len(history.samples) == 2


def test_the_page_names_a_locks_next_waiter_and_a_worker_on_the_wrong_queue(oarlock_member, capsys):
    client = oarlock_member.client
    with (
        ThreadPoolExecutor() as pool,
        client.consumer(client.queue("reminder")) as consumer,
        client.lock("ledger"),
        dashboard("--endpoints", oarlock_member.url) as address,
    ):
        pool.submit(consumer.take)
        pool.submit(client.lock("ledger").run, lambda _: None)

        def is_shown():
            found = request(address, "structures")[1]
            assert found.get("unused") == ["reminder"]
            assert f"/{os.getpid()}/" in found["locks"]["rows"][0]["next_waiter"]

        insist(is_shown)
        assert run(["replica", "locks", "--endpoints", oarlock_member.url]) == 0
        assert capsys.readouterr().out.count(f"/{os.getpid()}/") == 2
