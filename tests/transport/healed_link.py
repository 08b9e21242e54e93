"""Run two members in two network namespaces, with a link that drops all packets for a while.

This checks that a new connection is made, and prints the seconds from the repair until a message arrives.
 Run it with ``unshare
--map-root-user --net``: it needs no special rights on the machine, and reaches no other network.
"""

import asyncio
import random
import socket
import subprocess
import sys
import time
from pathlib import Path

from oarlock.raft import Member
from oarlock.raft.messages import PreVote
from oarlock.transport import TcpTransport

CUT_SECONDS = 3.4
"""TCP repeats its data 3.0 s after the cut, and then 6.2 s after it."""
MACS = {1: "02:00:00:00:00:01", 2: "02:00:00:00:00:02"}
MEMBERS = [Member(number, str(number), (f"http://10.9.0.{number}:2380",)) for number in (1, 2)]


def ip(*words: str) -> None:
    subprocess.run(("ip", *words), check=True)


def set_up(number: int) -> None:
    device = f"v{number}"
    ip("link", "set", device, "address", MACS[number], "up")
    ip("address", "add", f"10.9.0.{number}/24", "dev", device)
    way_to(3 - number, MACS[3 - number], device)


def way_to(number: int, mac: str, device: str) -> None:
    """Drop frames for other network cards silently, like a broken switch."""
    ip("neigh", "replace", f"10.9.0.{number}", "lladdr", mac, "dev", device, "nud", "permanent")


def connections() -> set[tuple[str, str]]:
    """Return the local and remote address of each established TCP connection in this namespace."""
    rows = map(str.split, Path("/proc/self/net/tcp").read_text().splitlines())
    return {(row[1], row[2]) for row in rows if row[3] == "01"}


async def member(number: int, on_messages: object) -> TcpTransport:
    place = (f"10.9.0.{number}", 2380)
    transport = TcpTransport(7, number, listen=[place], random=random.Random(number), silence_max=0.5)
    transport.register(1, on_messages)
    await transport.start()
    transport.set_members(1, MEMBERS)
    return transport


async def hear() -> None:
    sys.stdin.readline()
    set_up(2)
    await member(2, lambda messages: print(messages[-1].last_log_index, flush=True))
    await asyncio.Event().wait()


async def talk() -> None:
    ip("link", "add", "v1", "type", "veth", "peer", "name", "v2")
    command = ("unshare", "--net", sys.executable, "-m", "tests.transport.healed_link", "hear")
    other = await asyncio.create_subprocess_exec(
        *command, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE
    )
    assert other.stdin is not None
    assert other.stdout is not None
    try:
        while True:  # wait until the process has its own namespace
            ip("link", "set", "v2", "netns", str(other.pid))
            if "v2" not in dict(map(reversed, socket.if_nameindex())):
                break
            await asyncio.sleep(0.05)
        set_up(1)
        other.stdin.write(b"\n")
        transport = await member(1, lambda _messages: None)
        number = 0

        async def say() -> None:
            nonlocal number
            while True:
                number += 1
                transport.send(1, [PreVote(1, 1, 2, number, 1)])
                await asyncio.sleep(0.02)

        saying = asyncio.create_task(say())
        await other.stdout.readline()
        stalled = connections()
        way_to(2, "02:00:00:00:00:99", "v1")
        await asyncio.sleep(CUT_SECONDS)
        way_to(2, MACS[2], "v1")
        healed, newest = time.monotonic(), number
        while int(await other.stdout.readline()) <= newest:
            pass
        print(time.monotonic() - healed)
        assert connections() - stalled, "the message waited for TCP's retransmission"
        saying.cancel()
        await transport.close()
    finally:
        other.kill()
        await other.wait()


if __name__ == "__main__":
    asyncio.run(hear() if "hear" in sys.argv else talk())
