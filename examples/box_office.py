"""A box office that sells numbered tickets. `make demo` runs it three times, and kills it.

Usage: python box_office.py NAME a=http://127.0.0.1:7001 b=http://127.0.0.1:7002 c=http://127.0.0.1:7003

Type a buyer's name to sell a ticket, or an empty line to list all buyers.
"""

import asyncio
import sys

import oarlock


class BoxOffice(oarlock.StateMachine):
    buyers: list[str]

    def __init__(self) -> None:
        self.buyers = []

    @oarlock.command
    def sell(self, buyer: str) -> int:
        """Return the number of the ticket."""
        self.buyers.append(buyer)
        return len(self.buyers)

    @oarlock.query
    def all_buyers(self) -> list[str]:
        return self.buyers


async def answer(replica: oarlock.Replica[BoxOffice], buyer: str) -> None:
    try:
        if buyer:
            ticket = await replica.submit(BoxOffice.sell, buyer)  # returns once a majority has it on disk
            print("sold", ticket, "to", buyer, "with leader", replica.leader, flush=True)
        else:
            print("buyers:", *await replica.query(BoxOffice.all_buyers), flush=True)
    except oarlock.RequestError as error:
        print("failed:", error, flush=True)


async def main(name: str, *members: str) -> None:
    peers = dict(member.split("=") for member in members)
    replica = oarlock.Replica(BoxOffice(), name=name, data_dir=f"data/{name}", initial_cluster=peers)
    async with replica, asyncio.TaskGroup() as requests:
        while line := await asyncio.to_thread(sys.stdin.readline):
            requests.create_task(answer(replica, line.strip()))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
