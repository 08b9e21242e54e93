"""A seat booking service that sells no seat twice and loses no booking, even if members crash.

Start three members, each in its own terminal, from the same directory::

    export PEERS=a=http://127.0.0.1:7001,b=http://127.0.0.1:7002,c=http://127.0.0.1:7003
    python examples/seats.py --name a --port 8001 --peers $PEERS
    python examples/seats.py --name b --port 8002 --peers $PEERS
    python examples/seats.py --name c --port 8003 --peers $PEERS

Then connect to any of them, for example with `nc 127.0.0.1 8002`. Each line is a request::

    book A1 ann     ->  ok A1 ann             idempotent, so the request can be retried
    book A1 bob     ->  taken A1 ann
    free A1 bob     ->  refused A1 is not bob's
    who A1          ->  ok A1 ann
    list            ->  ok A1=ann B3=bob
    status          ->  ok a leader=b

Kill a member with `kill -9` and continue with another one. The killed member catches up when you restart it.
While two of the three are down, every response is ``unavailable …``.
"""

import argparse
import asyncio
import logging
import signal
import sys

import oarlock

SEATS = frozenset(f"{row}{number}" for row in "ABCDEFGH" for number in range(1, 13))


class Hall(oarlock.StateMachine):
    """The replicated state: the owner of each seat."""

    def __init__(self) -> None:
        self.holders: dict[str, str] = {}

    @oarlock.command
    def book(self, seat: str, who: str) -> str:
        """Book the seat for `who` if it is free, and return its owner."""
        if seat not in SEATS:
            raise LookupError(f"there is no seat {seat}")
        return self.holders.setdefault(seat, who)

    @oarlock.command
    def free(self, seat: str, who: str) -> None:
        if self.holders.get(seat) != who:
            raise PermissionError(f"{seat} is not {who}'s")
        del self.holders[seat]

    @oarlock.query
    def holder(self, seat: str) -> str | None:
        return self.holders.get(seat)

    @oarlock.query
    def plan(self) -> dict[str, str]:
        return self.holders

    # These two methods enable snapshots, so that the log can be compacted.

    def snapshot(self) -> dict[str, str]:
        return self.holders

    def restore(self, holders: dict[str, str]) -> None:
        self.holders = holders


async def answer(replica: oarlock.Replica[Hall], line: str) -> str:
    """Handle one request line, and return the response."""
    try:
        match line.split():
            case ["book", seat, who]:
                holder = await replica.submit(Hall.book, seat, who)
                return f"{'ok' if holder == who else 'taken'} {seat} {holder}"
            case ["free", seat, who]:
                await replica.submit(Hall.free, seat, who)
                return f"ok {seat}"
            case ["who", seat]:
                return f"ok {seat} {await replica.query(Hall.holder, seat) or '-'}"
            case ["list"]:
                plan = await replica.query(Hall.plan)
                return " ".join(["ok", *(f"{seat}={plan[seat]}" for seat in sorted(plan))])
            case ["status"]:
                return f"ok {replica.name} leader={replica.leader or '-'}"
            case _:
                return "refused use: book SEAT WHO | free SEAT WHO | who SEAT | list | status"
    except oarlock.CommandFailed as error:
        return f"refused {error.__cause__ or error}"
    except oarlock.RequestError as error:
        # The booking may have been applied. A retry is safe, and settles the outcome.
        return f"{'unknown' if error.outcome_unknown else 'unavailable'} {error}"


async def serve(replica: oarlock.Replica[Hall], port: int) -> int:
    """Serve until a signal arrives (returns 0) or this member fails (returns 1)."""

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while line := await reader.readline():
                if line.endswith(b" HTTP/1.1\r\n"):
                    break  # A web page can make a browser connect, and put commands into a request's body.
                writer.write((await answer(replica, line.decode("utf-8", "replace"))).encode() + b"\n")
                await writer.drain()
        except ConnectionError, ValueError, asyncio.CancelledError:
            pass  # the client disconnected, its line is too long, or this member is stopping
        finally:
            writer.close()

    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with replica:
        replica.failed.add_done_callback(lambda _: stop.set())
        server = await asyncio.start_server(talk, "127.0.0.1", port)
        print(f"seats: {replica.name} answers at 127.0.0.1:{port}", flush=True)
        await stop.wait()
        server.close()
        return 1 if replica.failed.done() else 0


def main() -> int:
    parser = argparse.ArgumentParser(description="One member of a replicated seat booking service.")
    parser.add_argument("--name", required=True, help="the name of this member among the peers")
    parser.add_argument("--port", required=True, type=int, help="port for clients")
    parser.add_argument("--peers", required=True, help="all members: NAME=http://HOST:PORT,…")
    parser.add_argument("--data-dir", help="default: seats-NAME")
    options = parser.parse_args()
    logging.basicConfig(level=logging.WARNING)
    try:
        replica = oarlock.Replica(
            Hall(),
            name=options.name,
            data_dir=options.data_dir or f"seats-{options.name}",
            initial_cluster=options.peers,
            cluster_token="seats",
        )
        return asyncio.run(serve(replica, options.port))
    except oarlock.OarlockError as error:
        print(f"seats: {error}", file=sys.stderr)
        return 2
    except OSError as error:
        print(f"seats: cannot listen at 127.0.0.1:{options.port}: {error.strerror}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
