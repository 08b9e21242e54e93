"""A web page cannot use a member on the same machine, unless `--cors` lets it."""

import asyncio
import shutil
from contextlib import closing

import pytest
from playwright.async_api import async_playwright

import oarlock
from oarlock.batteries import Counter
from oarlock.rpc.grpc import Server
from oarlock.rpc.http2.web_pages import has_foreign_host
from oarlock.server.processes import HOST, PortReservation
from tests.lab.browser.reader import launch
from tests.server.place import Place, client_of

FETCH = """([url, body]) => fetch(url, { method: body ? "POST" : "GET", body })
  .then((response) => response.status, () => "failed")"""
SOCKET = """([url, body]) => new Promise((resolve) => {
  const socket = new WebSocket(url.replace("http", "ws"));
  socket.onopen = () => socket.send(body);
  socket.onmessage = () => resolve("answered");
  socket.onerror = () => resolve("failed");
})"""
KEY = '{"key": "YQ=="}'
# A form with the encoding text/plain sends NAME=VALUE, and so this one sends `KEY`.
FORM = """<form method=post enctype=text/plain action="%s"><input name='{"key": "YQ' value='="}'><button>"""


async def status_for(port: int, *headers: str) -> int:
    reader, writer = await asyncio.open_connection(HOST, port)
    with closing(writer):
        writer.write("\r\n".join(["GET /metrics HTTP/1.0", *headers, "", ""]).encode())
        return int((await reader.readline()).split()[1])


@pytest.mark.parametrize(("address", "status"), [(HOST, 421), ("localhost", 421), ("0.0.0.0", 200)])
async def test_only_a_listener_on_loopback_checks_the_host(address: str, status: int) -> None:
    server = Server()
    server.http = lambda exchange: exchange.respond(421 if has_foreign_host(exchange) else 200)
    with closing(PortReservation()) as ports:
        await server.listen(address, port := ports.take())
        try:
            assert await status_for(port, "Host: evil.example") == status
        finally:
            await server.close()


async def test_the_monitoring_port_refuses_other_names_and_origins() -> None:
    with closing(PortReservation()) as ports:
        port, peer = ports.take(), ports.take()
        options = {"initial_cluster": {"a": f"http://a.localhost:{peer}"}, "listen": f"http://{HOST}:{peer}"}
        secret = "a secret that is long enough for the members of this test"
        async with oarlock.Replica(
            Counter[str](), name="a", data_dir=None, monitor=port, secret=secret, **options
        ):
            assert await status_for(port) == await status_for(port, "Host: localhost") == 200
            assert await status_for(port, f"Host: a.localhost:{port}") == 200
            assert await status_for(port, f"Host: evil.example:{port}") == 421
            assert await status_for(port, "Host: localhost", "Origin: http://evil.example") == 403


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.skipif(
    not shutil.which("chromium"), reason="Chromium is not installed: apt-get install chromium"
)
async def test_in_a_browser_only_an_allowed_origin_can_read_and_delete(place: Place) -> None:
    plain = await place.start(place.settings("plain"))
    origin = plain.settings.listen_client[0].url.replace(HOST, "localhost")
    allowing = await place.start(place.settings("allowing", "--cors", origin))
    async with async_playwright() as playwright:
        browser = await launch(playwright)
        page = await browser.new_page()
        for server, expected in ((allowing, (200, "answered", 200)), (plain, ("failed", "failed", 403))):
            url = server.settings.listen_client[0].url
            async with client_of(server) as client:
                await client.put("a", "1")
                await page.goto(f"{origin}/livez")  # Any page of that origin will do.
                read = await page.evaluate(FETCH, [f"{url}/v3/kv/range", KEY])
                socket = await page.evaluate(SOCKET, [f"{url}/v3/kv/deleterange", KEY])
                if server is allowing:
                    await client.put("a", "1")
                await page.evaluate(
                    "(html) => document.body.innerHTML = html", FORM % f"{url}/v3/kv/deleterange"
                )
                async with page.expect_navigation() as posted:
                    await page.get_by_role("button").click()
                assert (read, socket, (await posted.value).status) == expected
                assert (await client.get("a")).count == (0 if server is allowing else 1)

        # Chromium resolves this name to loopback, as it would the name of a site that uses DNS rebinding.
        await page.goto(origin.replace("localhost", "evil.localhost"))
        assert await page.evaluate(FETCH, ["/v3/kv/range", KEY]) == 421
        await browser.close()
