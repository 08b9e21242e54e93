"""Like `ledger_member.py`, with both kinds of class and an upgrade. It also runs on earlier releases.

Its arguments are the class, its version, the price of a charge, and the options of `Replica` as JSON.
Version 2 stores cents but answers in euros, so an upgrade that is skipped or repeated contradicts the ledger.
"""

import asyncio
import json
import logging
import signal
import sys
from pathlib import Path

from ledger_member import keep_calling

import oarlock

VERSION, PRICE = int(sys.argv[2]), int(sys.argv[3])


def euro() -> int:
    return 100 if VERSION == 2 else 1


class InObjects(oarlock.StateMachine, version=VERSION):
    charges: list[int]

    def __init__(self) -> None:
        self.charges = []

    @oarlock.command
    def charge(self) -> tuple[int, int]:
        self.charges.append(PRICE * euro())
        return self.read()

    @oarlock.query
    def read(self) -> tuple[int, int]:
        return len(self.charges), sum(self.charges) // euro()

    if VERSION == 2:

        @oarlock.upgrade(to=2)
        def to_cents(self) -> None:
            self.charges = [100 * each for each in self.charges]


class InTables(oarlock.SqliteMachine, version=VERSION):
    schema = "create table charges (amount integer)"

    @oarlock.command
    def charge(self) -> tuple[int, int]:
        self.db.execute("insert into charges values (?)", (PRICE * euro(),))
        return self.read()

    @oarlock.query
    def read(self) -> tuple[int, int]:
        count, total = self.db.execute("select count(*), coalesce(sum(amount), 0) from charges").fetchone()
        return count, total // euro()

    if VERSION == 2:

        @oarlock.upgrade(to=2)
        def to_cents(self) -> None:
            self.db.execute("update charges set amount = 100 * amount")


def report(replica) -> None:
    machine = replica.status().machine
    status = {
        "problem": replica.health().reason,
        "in_force": machine.build and machine.build.in_force,
        "version": machine.version,
        "source": str(Path(oarlock.__file__).parents[1]),
    }
    (path := Path(f"{replica.name}.new")).write_text(json.dumps(status))
    path.replace(f"{replica.name}.status")


async def main(cls, options, ledger) -> None:
    loop = asyncio.get_running_loop()
    stop = loop.create_future()
    loop.add_signal_handler(signal.SIGTERM, stop.set_result, None)
    async with oarlock.Replica(cls(), **options) as replica:
        callers = []
        while not stop.done():
            if not callers and replica.health():
                calls = (replica.submit, cls.charge), (replica.query, cls.read)
                callers = [loop.create_task(keep_calling(*each, ledger, stop)) for each in calls]
            report(replica)
            await asyncio.sleep(0.1)
        await asyncio.gather(*callers)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    given = json.loads(sys.argv[4])
    with Path(f"{given['name']}.ledger").open("a") as file:
        asyncio.run(main(globals()[sys.argv[1]], given, file))
