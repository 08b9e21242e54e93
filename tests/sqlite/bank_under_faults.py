"""A bank on three processes, under `kill -9`, full disks and a migration, with an exporter.

It mounts small file systems, and so needs a mount namespace of its own::

    unshare --mount --map-root-user python -m tests.sqlite.bank_under_faults DIRECTORY SEED ROUNDS
"""

import random
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import oarlock.sync
from oarlock.server.processes import HOST, PortReservation
from tests.deployments.processes import NAMES, Deployment, Refusal
from tests.polling import PATIENCE, insist
from tests.sqlite.members import Bank, IndexedBank


class Customers:
    """Threads that make transfers through a remote client, and one that exports them."""

    def __init__(self, client: Any, seed: int) -> None:
        self._client = client
        self.confirmed: list[tuple[Any, ...]] = []
        self.exported: list[tuple[Any, ...]] = []
        self.refusals: list[str] = []
        self.errors: list[Exception] = []
        self._stopping = threading.Event()
        dice = random.Random(seed)
        steps = [self.export, *[lambda: self._transfer(dice)] * 3]
        self._threads = [threading.Thread(target=self._repeat, args=[each], daemon=True) for each in steps]
        for thread in self._threads:
            thread.start()

    def _repeat(self, step: Any) -> None:
        try:
            while not self._stopping.wait(0.03):
                step()
        except Exception as error:
            self.errors.append(error)

    def _transfer(self, dice: random.Random) -> None:
        names = dice.sample(["ann", "bob", "eve"] * 4 + ["nobody"], 2)
        transfer = *names, dice.randrange(600), dice.randbytes(2000).hex()
        try:
            self.confirmed.append(
                (self._client.submit(Bank.transfer, *transfer, dice.randrange(12)), *transfer)
            )
        except oarlock.CommandFailed as error:
            self.refusals.append(str(error))

    def export(self) -> None:
        while rows := self._client.query(Bank.audit, self.exported[-1][0] if self.exported else 0):
            self.exported += rows

    def await_progress(self) -> None:
        wanted, deadline = len(self.confirmed) + 15, time.monotonic() + PATIENCE
        while len(self.confirmed) < wanted:
            assert not self.errors, self.errors
            assert time.monotonic() < deadline
            time.sleep(0.01)

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()


def fill_disk_until_stopped(cluster: Deployment, name: str, disk: Path) -> None:
    def has_stopped() -> None:
        with suppress(OSError), (disk / "filler").open("ab", buffering=0) as file:
            while True:
                file.write(bytes(1 << 20))
        try:
            cluster.call(name, "peek", Bank.last_id)
        except Refusal as refusal:
            reason = str(refusal)
        else:
            reason = ""
        assert "has stopped" in reason
        assert "disk is full" in reason

    insist(has_stopped)
    (disk / "filler").unlink()


def verify(cluster: Deployment, customers: Customers) -> None:
    customers.stop()
    customers.export()
    assert not customers.errors, customers.errors
    assert customers.exported == sorted(customers.confirmed)
    balances = dict.fromkeys(["ann", "bob", "eve"], 1000)
    for _, source, target, cents, _ in customers.exported:
        balances[source] -= cents
        balances[target] += cents
    assert cluster.ask_all(Bank.balances) == [balances] * 3
    assert {each.partition(":")[0] for each in customers.refusals} == {"LookupError", "IntegrityError"}
    for name in NAMES:
        assert cluster.call(name, "status").machine.version == 2
        assert "the replicas of" not in cluster.log(name)
        assert "not verified" not in cluster.log(name)
    print(f"{len(customers.exported)} transfers were exported, and {len(customers.refusals)} undone")


def main(directory: Path, seed: int, rounds: int) -> None:
    dice = random.Random(seed)
    disks = {"a": directory / "a", "b": directory / "b/sqlite"}
    for disk in disks.values():
        disk.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", disk], check=True)
    often = oarlock.SnapshotPolicy(entries=100, ratio=0, trailing_entries=0)
    with Deployment(directory, kill=True, snapshots=often) as cluster, closing(PortReservation()) as ports:
        urls = {name: f"http://{HOST}:{ports.take()}" for name in NAMES}
        classes = dict.fromkeys(NAMES, Bank)

        def start(names: str) -> None:
            for name in names:
                cluster.options["serve"] = urls[name]
                cluster.start(name, classes[name])

        def restart(names: str) -> None:
            cluster.stop(names)
            if len(names) == 1:
                customers.await_progress()
            start(names)
            customers.await_progress()

        start(NAMES)
        with oarlock.sync.connect(Bank, list(urls.values()), request_timeout=PATIENCE) as client:
            customers = Customers(client, seed)
            for round_ in range(rounds):
                customers.await_progress()
                for name in dice.sample(NAMES, 3):
                    if name in disks:
                        fill_disk_until_stopped(cluster, name, disks[name])
                    if round_ == rounds // 2:
                        classes[name] = IndexedBank
                    restart(name)
                restart(NAMES)
            verify(cluster, customers)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
