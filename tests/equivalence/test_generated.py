"""Generated classes and deployments, with the plain object as the oracle.

- Equivalence: callers see what they would see of one plain object whose class is swapped at a deployment.
  Where Oarlock cannot give that, it has said so before, and has named the attribute or command.
- No harm: unchanged code always starts again. A canary never stops the others, and can be rolled back.

For many programs: ``python -m tests.equivalence.test_generated FIRST COUNT``.
"""

import asyncio
import dataclasses
import enum
import itertools
import logging
import random
import sys
import tempfile
from contextlib import closing, suppress
from contextvars import ContextVar
from copy import deepcopy
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict, List, Parts
from oarlock.server.processes import HOST, PortReservation
from oarlock.storage import space
from tests.equivalence.programs import CHANGES, IDIOMS, is_battery, source
from tests.polling import PATIENCE, eventually

_numbers = itertools.count()
_said: ContextVar[list[str]] = ContextVar("said")
REAL = {"oarlock": oarlock, "Dict": Dict, "List": List, "Parts": Parts}


def _undecorated(function: Any = None, **options: Any) -> Any:
    return function or _undecorated


PLAIN = {"Dict": dict, "List": list, "Parts": object}
PLAIN["oarlock"] = SimpleNamespace(StateMachine=object, command=_undecorated, query=_undecorated)


class Listener(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        _said.get([]).append(record.getMessage())


def ported(value: Any, module: Any) -> Any:
    """Return an account, or one of its values, as an instance of another release's class."""
    if isinstance(value, enum.Enum):
        return module.Status[value.name]
    if isinstance(value, tuple):
        return (getattr(module, "Size", None) or module.Shape)(**value._asdict())
    if dataclasses.is_dataclass(value):
        names = vars(value).keys() & module.Account.__dataclass_fields__.keys()
        return module.Account(**{name: ported(getattr(value, name), module) for name in names})
    return value


class Reported(Exception):
    """The object differs from the plain one, as Oarlock has said."""


class Run:
    """One program on real members, beside its plain object."""

    def __init__(self, seed: int, directory: Path, ports: PortReservation) -> None:
        self.dice = dice = random.Random(seed)
        first = list(IDIOMS)[seed % len(IDIOMS)]  # so that a few seeds cover all idioms and changes
        self.style = dice.choice(["derived", *2 * ["parts" if is_battery(IDIOMS[first]) else "written"]])
        fitting = [
            name
            for name, each in IDIOMS.items()
            if self.style in each.styles
            and (self.style == "derived" or is_battery(each) == (self.style == "parts"))
        ]
        self.idioms = list(dict.fromkeys([first, *dice.sample(fitting, 3)]))
        self.changes = list(
            dict.fromkeys([list(CHANGES)[seed % len(CHANGES)], *dice.sample([*CHANGES], dice.randrange(2))])
        )
        self.doubtful = "" if self.style in IDIOMS[first].styles else f"my_{first}"
        self.sources = [source(self.style, self.idioms, each) for each in ([], self.changes)]
        self.peers = {
            name: f"http://{HOST}:{ports.take()}" for name in ("abc" if dice.random() < 0.2 else "a")
        }
        self.url, self.directory = f"http://{HOST}:{ports.take()}", directory
        self.members: dict[str, tuple[Any, Any]] = {}
        self.loaded: list[str] = []
        self.models = [self.load(release, PLAIN) for release in (0, 1)]
        for name, each in vars(self.models[0]).items():  # the idioms' classes do not change
            if any(f"class {name}" in IDIOMS[idiom].classes for idiom in self.idioms):
                setattr(self.models[1], name, each)
        self.release, self.plain = 0, self.models[0].App()
        self.story: list[str] = []

    def load(self, release: int, names: dict[str, Any]) -> Any:
        self.loaded.append(name := f"program_{next(_numbers)}")
        sys.modules[name] = module = ModuleType(name)
        vars(module).update(names)
        exec(compile(self.sources[release], name, "exec", dont_inherit=True), vars(module))
        return module

    def swap(self, release: int) -> None:
        self.release, model = release, self.models[release]
        self.plain.__class__ = model.App
        self.plain.accounts = {who: ported(each, model) for who, each in self.plain.accounts.items()}

    async def start(self, name: str, release: int) -> None:
        self.story.append(f"start {name} with release {release}")
        module, alone = self.load(release, REAL), len(self.peers) == 1
        options = {"serve": self.url, "election_timeout": 0.1, "heartbeat_interval": 0.02} if alone else {}
        replica = oarlock.Replica(
            module.App(),
            name=name,
            data_dir=self.directory / name,
            initial_cluster=self.peers,
            request_timeout=PATIENCE,
            **options,
        )
        self.members[name] = replica, module
        await replica.start()
        await replica.wait_for_leader(PATIENCE)

    async def stop(self, name: str, how: str) -> None:
        self.story.append(f"{how} stop of {name}")
        replica, _ = self.members.pop(name)
        if how == "crash":
            await asyncio.sleep(self.dice.choice([0, 0, 0.7]))  # with or without a checksum of the state
            replica._access.running().fail(oarlock.OarlockError("killed"))
        await replica.close()

    def expect(self, found: Any, expected: Any, what: str) -> None:
        if found != expected:
            if self.doubtful and self.doubtful in what and any(self.doubtful in each for each in _said.get()):
                raise Reported
            raise AssertionError(f"{what}: {found}, but the plain object has {expected}")

    async def call(self, name: str, place: int) -> None:
        (replica, module), number = self.members[name], self.dice.randrange(10)
        method, *arguments = self.models[self.release].calls[place](number)
        try:
            found = await replica.submit(*module.calls[place](number))
        except oarlock.CommandFailed as error:
            found = error.__cause__
        try:
            expected = method(self.plain, *deepcopy(arguments))
        except Exception as error:
            expected = error
        shown = [
            sorted(each) if type(each) is list else repr(getattr(each, "balance", each))
            for each in (found, expected)
        ]
        self.expect(*shown, method.__name__)

    async def use(self) -> None:
        for place in [*range(len(self.models[self.release].calls)), 0]:
            await self.call("a", place)
        await self.compare("a")

    async def compare(self, names: str) -> None:
        for replica, module in map(self.members.get, names):
            found = await replica.query(module.App.view)
            _said.get().extend(getattr(replica.status().machine, "warnings", ()))
            for name, expected in self.plain.view().items():
                self.expect(found[name], expected, name)

    async def restart(self) -> None:
        await self.use()
        if self.dice.random() < 0.4:
            self.story.append("snapshot")
            with suppress(*([oarlock.StorageError, oarlock.UsageError] if self.doubtful else [])):
                await self.members["a"][0].snapshot()
            await self.use()
        await self.stop("a", self.dice.choice(["clean", "crash"]))
        await self.start("a", self.release)
        await self.compare("a")

    def must_work(self, how: str) -> bool:
        if how == "crash" and "list_of_set" in self.idioms:
            return False  # without a later checksum of the state, new code cannot tell why a result differs
        return not self.doubtful and all(how in CHANGES[name].works for name in self.changes)

    async def deploy(self, name: str, release: int, how: str, *, must_work: bool) -> bool:
        """Start other code. If it refuses, the previous code starts again."""
        await self.stop(name, how)
        try:
            await self.start(name, release)
        except oarlock.IncompatibleCode, oarlock.Stopped:
            if must_work:
                raise
            await self.stop(name, "refused")
            await self.start(name, 1 - release)
            return False
        except oarlock.Busy:  # a canary is being repaired
            assert len(self.peers) > 1
        return True

    async def alone(self) -> None:
        await self.restart()
        await self.use()
        for how in self.dice.choice([["clean"], ["crash", "clean"]]):  # the second follows the advice
            if await self.deploy("a", 1, how, must_work=self.must_work(how)):
                self.swap(1)
                break
        await self.compare_after_deployment()
        if self.release:
            await self.restart()
            await self.older_client()
            how, unused = (
                self.dice.choice(["clean", "crash"]),
                not any(CHANGES[name].call for name in self.changes),
            )
            if await self.deploy("a", 0, how, must_work=unused and self.must_work("crash")):
                self.swap(0)
            await self.compare_after_deployment()
        if not self.doubtful:
            # A start that is refused also logs why, and `deploy` has judged it.
            alarms = [each for each in _said.get() if "restore" in each and "stopped applying" not in each]
            assert not alarms, f"a false alarm: {alarms[0]}"

    async def compare_after_deployment(self) -> None:
        _said.get().extend(getattr(self.members["a"][0].status().machine, "warnings", ()))
        if self.doubtful and any("the code of deposit" in each for each in _said.get()):
            raise Reported  # without snapshots, every deployment replays the log
        await self.compare("a")
        if self.release and "fresh_field" in self.changes:
            before = await self.members["a"][0].query(
                self.members["a"][1].App.get, who := min(self.plain.accounts)
            )
            await self.stop("a", "crash")
            await self.start("a", 1)
            after = await self.members["a"][0].query(self.members["a"][1].App.get, who)
            self.expect(after.id, before.id, "the new field")

    async def older_client(self) -> None:
        """Read each account with the old class, and write it back."""
        self.story.append("an older client")
        old, (replica, module) = self.load(0, REAL), self.members["a"]
        harmless = self.must_work("crash") and not any(CHANGES[name].call for name in self.changes)
        async with oarlock.connect(old.App(), self.url, request_timeout=PATIENCE) as client:
            for who in self.plain.accounts:
                before = await replica.query(module.App.get, who)
                with suppress(*([] if harmless else [oarlock.WrongVersion, oarlock.UsageError])):
                    account = await client.query(old.App.get, who)
                    self.expect(account.status.name, before.status.name, "an older client's read")
                    await client.submit(old.App.put, who, account)
                self.expect(await replica.query(module.App.get, who), before, "an older client's write")

    async def canary(self) -> None:
        await self.use()
        await self.compare("bc")
        how = self.dice.choice(["clean", "crash"])
        if await self.deploy("c", 1, how, must_work=self.must_work("clean")):
            replica, module = self.members["c"]
            for draw in module.calls[2 : 2 + sum(bool(CHANGES[name].call) for name in self.changes)]:
                with pytest.raises((oarlock.WrongVersion, oarlock.Stopped)):
                    await replica.submit(*draw(1))
            if self.must_work("crash"):
                await self.call("c", 1)
            with suppress(*([] if self.must_work("crash") else [oarlock.WrongVersion])):
                await self.use()
            await self.compare("ab")
            with suppress(oarlock.Stopped):  # it may have stopped by itself
                await self.stop("c", self.dice.choice(["clean", "crash"]))
            await replica.close()
            with suppress(oarlock.Busy):
                await self.start("c", 0)
        await eventually(lambda: self.agrees("c"))  # other logic may have to be repaired
        await self.compare("abc")

    async def agrees(self, name: str) -> bool:
        with suppress(AssertionError, oarlock.Busy):
            await self.compare(name)
            return True
        return False


async def check(seed: int) -> None:
    _said.set([])
    with tempfile.TemporaryDirectory() as directory, closing(PortReservation()) as ports:
        run = Run(seed, Path(directory), ports)
        try:
            await asyncio.gather(*(run.start(name, 0) for name in run.peers))
            with suppress(Reported):
                await (run.alone() if len(run.peers) == 1 else run.canary())
        except (Exception, pytest.fail.Exception) as error:
            what = f"seed {seed}: {run.style} {run.idioms} {run.changes}, after {run.story[-4:]}"
            raise AssertionError(f"{what}: {type(error).__name__}: {error}") from error
        finally:
            for replica, _ in run.members.values():
                await replica.close()
            for name in run.loaded:
                del sys.modules[name]


async def failures(seeds: range) -> list[str]:
    """Check programs. They mostly wait, so several run at the same time."""
    left, found = iter(seeds), []

    async def work() -> None:
        for seed in left:
            try:
                await check(seed)
            except AssertionError as error:
                found.append(str(error))
                print(error, flush=True)

    logging.getLogger("oarlock").addHandler(listener := Listener())
    try:
        await asyncio.gather(*(work() for _ in range(6)))
    finally:
        logging.getLogger("oarlock").removeHandler(listener)
    return found


@pytest.mark.lengthy
@pytest.mark.parametrize("first", range(0, len(IDIOMS), 18))
async def test_a_replicated_object_behaves_like_the_plain_one(first: int) -> None:
    assert not await failures(range(first, first + 18))


if __name__ == "__main__":
    space.SEGMENT_BYTES = 1 << 18
    first, count = map(int, sys.argv[1:])
    failed = asyncio.run(failures(range(first, first + count)))
    print(f"{len(failed)} of {count} programs have failed")
    sys.exit(bool(failed))
