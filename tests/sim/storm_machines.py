"""State machines for the storm: correct ones, and one for each kind of mistake.

They have their own module, so that fresh processes can import them.
"""

import datetime
import os
import random
import secrets
import time
import uuid
from datetime import datetime as taken_datetime
from time import time as taken_time

import oarlock


class Counter(oarlock.StateMachine):
    def __init__(self) -> None:
        self.value = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        if amount == 3:
            raise ValueError("not three")
        self.value += amount
        return self.value

    @oarlock.query
    def read(self) -> int:
        return self.value

    def snapshot(self) -> int:
        return self.value

    def restore(self, value: int) -> None:
        self.value = value


class Unstored(oarlock.StateMachine):
    """Has no snapshots, but a set that is used correctly."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self.started = object()

    @oarlock.command
    def join(self, name: str) -> int:
        self.names.add(name)
        return len(self.names)

    @oarlock.query
    def all(self) -> list[str]:
        return sorted(self.names)


class Names(oarlock.StateMachine):
    """Has a set in the state and in the snapshot, which is correct if nothing depends on its order."""

    def __init__(self) -> None:
        self.names: set[str] = set()

    @oarlock.command
    def join(self, name: str) -> None:
        self.names.add(name)

    @oarlock.query
    def all(self) -> set[str]:
        return self.names

    def snapshot(self) -> set[str]:
        return self.names

    def restore(self, names: set[str]) -> None:
        self.names = names


class FirstOfASet(Names):
    @oarlock.command
    def first(self) -> str:
        return next(iter(self.names), "")


class DictFromASet(Names):
    @oarlock.command
    def number(self) -> dict[str, int]:
        return {name: number for number, name in enumerate(self.names)}


class ForgetsATuple(oarlock.StateMachine):
    """`restore` receives a list, because nothing says that it was a tuple."""

    def __init__(self) -> None:
        self.last = ("",)

    @oarlock.command
    def put(self, name: str) -> None:
        self.last = (name,)

    def snapshot(self):  # type: ignore[no-untyped-def]
        return self.last

    def restore(self, last) -> None:  # type: ignore[no-untyped-def]
        self.last = last


class HashOfAText(Names):
    @oarlock.command
    def place(self, name: str) -> int:
        return hash(name) % 1000


class Acts(oarlock.StateMachine):
    def __init__(self) -> None:
        self.done: list[str] = []

    @oarlock.query
    def count(self) -> int:
        return len(self.done)


class Clock(Acts):
    @oarlock.command
    def act(self) -> None:
        self.done.append(str(int(time.time())))


class TakenClock(Acts):
    @oarlock.command
    def act(self) -> int:
        return int(taken_time())


class Monotonic(Acts):
    @oarlock.command
    def act(self) -> int:
        return int(time.monotonic())


class Today(Acts):
    @oarlock.command
    def act(self) -> str:
        return str(datetime.date.today())


class Now(Acts):
    @oarlock.command
    def act(self) -> int:
        return taken_datetime.now().day


class Dice(Acts):
    @oarlock.command
    def act(self) -> int:
        return random.randint(1, 1_000_000)


class Identity(Acts):
    @oarlock.command
    def act(self) -> int:
        return id(self)


class Address(Acts):
    @oarlock.command
    def act(self) -> None:
        raise ValueError(f"{self} is busy")


class Uuid(Acts):
    @oarlock.command
    def act(self) -> None:
        self.done.append(str(uuid.uuid4()))


class Secret(Acts):
    @oarlock.command
    def act(self) -> str:
        return secrets.token_hex(8)


class Process(Acts):
    @oarlock.command
    def act(self) -> int:
        return os.getpid()


_count = 0


class Global(Acts):
    @oarlock.command
    def act(self) -> int:
        global _count
        _count += 1
        return _count


class ClassAttribute(Acts):
    seen: list[str] = []  # noqa: RUF012

    @oarlock.command
    def act(self, name: str) -> int:
        self.seen.append(name)
        return len(self.seen)


class DefaultArgument(Acts):
    @oarlock.command
    def act(self, seen: list[int] = []) -> int:  # noqa: B006
        seen.append(1)
        return len(seen)


class Forgetful(Counter):
    """Counts its commands, but does not store the number."""

    def __init__(self) -> None:
        super().__init__()
        self.commands = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.commands += 1
        return self.commands


class Crooked(Counter):
    def restore(self, value: int) -> None:
        self.value = value + 1


class Nosy(Counter):
    @oarlock.query
    def read(self) -> int:
        self.value += 1
        return self.value


class Moody(Counter):
    """Has a query that uses the clock."""

    @oarlock.query
    def read(self) -> int:
        return int(time.time())


class Unfit(Acts):
    @oarlock.command
    def act(self) -> int:
        return "text"  # type: ignore[return-value]


class Leaver(Acts):
    @oarlock.command
    def leave(self) -> None:
        raise SystemExit(3)


class Endless(Acts):
    @oarlock.command
    def dig(self) -> None:
        self.dig()
