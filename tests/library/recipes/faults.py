"""Kills, pauses and cuts off real members and remote clients that use the recipes, and checks their history.

    python -m tests.library.recipes.faults --clients 20 --rounds 50

All traffic passes through proxies in this process, which can hold it back. Each client connects from its own
loopback address, and appends each update of an operation to its own file.
"""

import argparse
import asyncio
import collections
import logging
import signal
import sys
import tempfile
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import msgspec

import oarlock
from oarlock.library.identity import member_id
from oarlock.server.processes import HOST, PortReservation
from oarlock.sim.workloads.recipes.history import Operation, problems
from oarlock.sim.workloads.recipes.operations import Operations
from oarlock.sim.workloads.recipes.targets import Workshop
from tests.polling import PATIENCE

NAMES = "abc"
TTL = 3.0


async def answer(report: Any) -> None:
    """Print `report()` for each line of input, until the input is closed."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    async for _ in reader:
        print(report(), flush=True)


async def member(name: str, options: dict[str, Any]) -> None:
    snapshots = oarlock.SnapshotPolicy(entries=500, ratio=0.1, trailing_entries=100)
    async with oarlock.Replica(Workshop(), name=name, snapshots=snapshots, **options) as replica:
        await answer(
            lambda: "FAILED" if replica.failed.done() or replica.status().difference else replica.leader
        )


async def client(name: str, options: dict[str, Any]) -> None:
    handle, random = oarlock.connect(Workshop, list(options["proxies"])), Random(options["seed"])

    async def dial(address: Any, channel: Any) -> None:
        port, source = options["proxies"][str(address)], (options["source"], 0)
        await asyncio.get_running_loop().create_connection(lambda: channel, HOST, port, local_addr=source)

    handle._access.endpoints.dial = dial
    with open(options["file"], "ab", buffering=0) as file:  # noqa: ASYNC230

        def record(operation: Operation) -> None:
            file.write(msgspec.json.encode(operation) + b"\n")

        operations = Operations(handle, name, random, time.monotonic, record, ttl=TTL, hold=0.01)
        if options["final"]:
            await operations.finish()
        else:
            answering = asyncio.create_task(answer(lambda: handle.endpoint))

            async def repeat(kind: str | None) -> None:
                while not answering.done():
                    await operations.perform(kind)
                    await asyncio.sleep(random.expovariate(1 / options["think"]))

            await asyncio.gather(repeat(None), repeat("stale"))  # stale reads go on while other calls hang
    await handle.close()


class Run:
    """The processes and proxies of one run."""

    def __init__(self, directory: Path, ports: PortReservation, seed: int, think: float) -> None:
        self.directory, self.ports, self.think = directory, ports, think
        self.random = Random(seed)
        self.processes: dict[str, Any] = {}
        self.cut: set[bytes] = set()
        """Connections are held back if one of these is their source address, or is in their handshake."""
        self.options: dict[str, dict[str, Any]] = {}
        self.proxies: dict[str, int] = {}
        self.servers: list[asyncio.Server] = []
        self.starts = 0

    async def proxy(self, target: int) -> int:
        async def pump(reader: Any, writer: Any, label: bytearray) -> None:
            with closing(writer), suppress(OSError):
                while True:
                    data = await reader.read(1 << 16)
                    if label.endswith(b"<"):
                        label += data[:256] + b">"
                    while any(each in label for each in self.cut):  # noqa: ASYNC110
                        await asyncio.sleep(0.02)
                    if not data:
                        return
                    writer.write(data)

        async def accept(reader: Any, writer: Any) -> None:
            label = bytearray(f"[{writer.get_extra_info('peername')[0]}][{target}]<".encode())
            with closing(writer), suppress(OSError, asyncio.CancelledError):
                far_reader, far_writer = await asyncio.open_connection(HOST, target)
                await asyncio.gather(pump(reader, far_writer, label), pump(far_reader, writer, label))

        self.servers.append(await asyncio.start_server(accept, HOST, port := self.ports.take()))
        return port

    async def start_members(self) -> None:
        peers: dict[str, str] = {}
        for name in NAMES:
            listen, serve = self.ports.take(), self.ports.take()
            peers[name] = f"http://{HOST}:{await self.proxy(listen)}"
            self.proxies[f"http://{HOST}:{serve}"] = await self.proxy(serve)
            self.options[name] = {
                "data_dir": str(self.directory / name),
                "initial_cluster": peers,
                "listen": f"http://{HOST}:{listen}",
                "serve": f"http://{HOST}:{serve}",
            }
        for name in NAMES:
            await self.start(name)

    async def start(self, name: str) -> None:
        self.starts += 1
        if name in self.options:
            arguments = ["member", name, self.options[name]]
        else:
            options = {"proxies": self.proxies, "source": source_of(name), "seed": self.random.random()}
            options |= {"file": str(self.directory / f"{self.starts}.jsonl"), "final": name == "0"}
            arguments = ["client", f"c{name}.{self.starts}", {**options, "think": self.think}]
        self.processes[name] = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "tests.library.recipes.faults", "--as", msgspec.json.encode(arguments)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            cwd=Path(__file__).parents[3],
        )

    async def ask(self, name: str) -> str:
        """Return a member's leader, or a client's endpoint, as soon as it has one."""
        process = self.processes[name]
        async with asyncio.timeout(2 * PATIENCE):
            while True:
                process.stdin.write(b"\n")
                line = (await process.stdout.readline()).decode().strip()
                assert line not in ("", "FAILED"), f"{name} has failed"
                if line != "None":
                    return line
                await asyncio.sleep(0.05)

    async def fault(self, clients: list[str], kind: str, target: str, seconds: float) -> None:
        name = self.random.choice(clients)
        if target == "the leader":
            name = await self.ask(self.random.choice(NAMES))
        elif target == "the connected member":
            url = await self.ask(name)
            name = next(each for each in NAMES if self.options[each]["serve"] == url)
        process = self.processes[name]
        if kind == "kill":
            process.kill()
            await process.wait()
        elif kind == "pause":
            process.send_signal(signal.SIGSTOP)
        elif name not in self.options:
            self.cut.add(f"[{source_of(name)}]".encode())
        else:
            self.cut.add(member_id("oarlock", name).to_bytes(8))
            if self.random.random() < 0.3:  # from its clients, too
                self.cut.add(f"[{self.options[name]['serve'].rpartition(':')[2]}]".encode())
        await asyncio.sleep(seconds)
        self.cut.clear()
        if kind == "kill":
            await self.start(name)
        elif kind == "pause":
            process.send_signal(signal.SIGCONT)
        await self.ask(name)

    def history(self) -> list[Operation]:
        lines = [
            line for file in self.directory.glob("*.jsonl") for line in file.read_bytes().split(b"\n")[:-1]
        ]
        return list(
            {each.id: each for each in map(partial(msgspec.json.decode, type=Operation), lines)}.values()
        )

    async def close(self) -> None:
        for process in self.processes.values():
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
        for server in self.servers:
            server.close()


def source_of(client: str) -> str:
    return f"127.0.1.{int(client) + 1}"


async def run(
    directory: Path, clients: int, rounds: int, seed: int, think: float, longest: float
) -> list[Operation]:
    """Run the faults, each of the nine kinds in turn, and return the history."""
    names = [str(number + 1) for number in range(clients)]
    targets = ("the leader", "the connected member", "a client")
    faults = [(kind, target) for kind in ("kill", "pause", "cut off") for target in targets]
    with closing(PortReservation()) as ports:
        run = Run(directory, ports, seed, think)
        try:
            await run.start_members()
            for name in names:
                await run.start(name)
            for name in names:
                await run.ask(name)
            for number in range(rounds):
                (kind, target), seconds = faults[number % len(faults)], run.random.uniform(0.1, longest)
                await asyncio.sleep(longest / 4)
                print(f"round {number + 1}: {kind} {target} for {seconds:.1f} s", flush=True)
                await run.fault(names, kind, target, seconds)
            for name in names:
                run.processes[name].stdin.close()
            async with asyncio.timeout(4 * PATIENCE):
                assert [await run.processes[name].wait() for name in names] == [0] * clients
                await run.start("0")
                assert await run.processes["0"].wait() == 0
            for name in NAMES:
                await run.ask(name)
        finally:
            await run.close()
    return run.history()


def main() -> None:
    if sys.argv[1:2] == ["--as"]:
        logging.basicConfig(level=logging.ERROR)
        role, *arguments = msgspec.json.decode(sys.argv[2])
        asyncio.run({"member": member, "client": client}[role](*arguments))
        return
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--clients", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--think", type=float, default=0.05, help="mean seconds between a client's operations"
    )
    parser.add_argument("--longest", type=float, default=6.0, help="seconds that a fault lasts at most")
    with tempfile.TemporaryDirectory() as directory:
        history = asyncio.run(run(Path(directory), **vars(parser.parse_args())))
    completed = collections.Counter(each.kind for each in history if each.returned is not None)
    unknown = sum(each.returned is None and not each.failed for each in history)
    print(f"completed: {dict(sorted(completed.items()))}; outcome unknown: {unknown}")
    print(*(found := list(problems(history))) or ["the history is linearizable"], sep="\n")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
