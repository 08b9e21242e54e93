"""A program that patches `ssl` at some moment, and then checks whom members and clients trust.

Its arguments are the patch and the moment. The working directory has certificates of the authorities `ours`
and `system`, and `SSL_CERT_FILE` makes the latter one of the system's.
"""

# ruff: noqa: E402
import sys

PATCH, MOMENT = sys.argv[1:]
SECRET = "0f3a9c41d27be865"


def reach(moment):
    if moment == MOMENT:
        exec(PATCH, {})


reach("before import")

import asyncio
import os
import ssl
from contextlib import AsyncExitStack, closing

from oarlock import Certificates, Replica, connect
from oarlock.batteries import Counter
from oarlock.host.concurrency.background import post
from oarlock.server.processes import HOST, PortReservation
from oarlock.tls import client_context, server_context
from oarlock.tls.secret import Secrets

reach("after import")


def issued_by(authority, **options):
    return Certificates(cert_file=f"{authority}/host.pem", key_file=f"{authority}/host.key", **options)


OURS = issued_by("ours", trusted_ca_file="ours/ca.pem")
STRANGER = issued_by("system", verify=False)


def accepts_server(client, server):
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(back, there, server_hostname=HOST), server.wrap_bio(there, back, server_side=True)
    for end in ends * 2:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:
            return False
    return ends[0].version() is not None


async def accepts_client(port, context):
    """Return whether the handshake succeeds. In TLS 1.3, a client only learns that when it reads."""
    reader, writer = await asyncio.open_connection(HOST, port, ssl=context)
    with closing(writer):
        writer.write(b"\xff" * 64)  # The member hangs up, because this is no frame.
        try:
            await reader.read()
        except ssl.SSLError:
            return False
    return True


async def check(ports, stack):
    def member(name, scheme, port, **options):
        url = f"{scheme}://{HOST}:{port}"
        start = {"peer_url": url, "add_self": True} if "join" in options else {"initial_cluster": {name: url}}
        replica = Replica(Counter[str](), name=name, data_dir=None, request_timeout=60, **start, **options)
        return stack.enter_async_context(replica)

    with_secret, with_files, for_clients = ports.take(), ports.take(), ports.take()
    await member("a", "http", with_secret, secret=SECRET)
    await member("a", "https", with_files, tls=OURS, serve=f"https://{HOST}:{for_clients}")
    reach("after start")
    os.utime(OURS.cert_file)  # A renewal creates new contexts.
    _, knows_secret = Secrets.of(SECRET).contexts()

    for port in (with_secret, with_files, for_clients):
        assert not await accepts_client(port, client_context(STRANGER))
        assert await accepts_client(port, knows_secret if port == with_secret else client_context(OURS))

    assert not accepts_server(knows_secret, server_context(STRANGER))
    assert not accepts_server(client_context(OURS), server_context(STRANGER))
    assert accepts_server(client_context(Certificates()), server_context(STRANGER))

    await member("b", "http", ports.take(), secret=SECRET, join=f"http://{HOST}:{with_secret}")
    async with connect(Counter[str], f"https://{HOST}:{for_clients}", tls=OURS, request_timeout=60) as client:
        assert await client.submit(Counter.add, "k") == 1


async def main():
    async with AsyncExitStack() as stack:
        await check(stack.enter_context(closing(PortReservation())), stack)


# This is the loop of `oarlock.sync`. A standard loop hangs under gevent.
call = post(main)
call.wait(None)
call.result()
