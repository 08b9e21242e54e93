"""A bank, and later releases of it: each kind of change once undeclared, and once declared."""

import dataclasses

import msgspec

import oarlock
from oarlock.batteries import Counter, Dict, Parts


class Accounts(oarlock.StateMachine):
    def __init__(self) -> None:
        self.money: dict[str, int] = {}

    @oarlock.query
    def balances(self) -> dict[str, int]:
        return self.money

    def snapshot(self) -> dict[str, int]:
        return self.money

    def restore(self, money: dict[str, int]) -> None:
        self.money = money

    def _add(self, who: str, amount: int) -> int:
        self.money[who] = self.money.get(who, 0) + amount
        return self.money[who]


class Bank(Accounts):
    @oarlock.command
    def deposit(self, who: str, amount: int) -> int:
        return self._add(who, amount)


class NewCommand(Bank):
    @oarlock.command
    def bonus(self, who: str) -> int:
        return self._add(who, 1000)


class NewCommand2(Bank, version=2):
    @oarlock.command(since=2)
    def bonus(self, who: str) -> int:
        return self._add(who, 1000)


class NewParameter(Accounts):
    @oarlock.command
    def deposit(self, who: str, amount: int, fee: int = 0) -> int:
        return self._add(who, amount - fee)


class NewParameter2(Accounts, version=2):
    @oarlock.command(since={"fee": 2})
    def deposit(self, who: str, amount: int, fee: int = 0) -> int:
        return self._add(who, amount - fee)


class Limited(Accounts):
    @oarlock.command
    def deposit(self, who: str, amount: int) -> int:
        if amount > 50:
            raise ValueError("too much")
        return self._add(who, amount)


class Limited2(Accounts, version=2):
    @oarlock.command
    def deposit(self, who: str, amount: int) -> int:
        if oarlock.machine_version() >= 2 and amount > 50:
            raise ValueError("too much")
        return self._add(who, amount)


class Numbered(Accounts):
    @oarlock.command
    def deposit(self, who: int, amount: int) -> int:
        return self._add(str(who), amount)


class Numbered2(Bank, version=2, retired={"deposit": 2}):
    @oarlock.command(since=2)
    def deposit_to(self, who: int, amount: int) -> int:
        return self._add(str(who), amount)


class Renamed(Accounts):
    @oarlock.command
    def pay_in(self, who: str, amount: int) -> int:
        return self._add(who, amount)


class Renamed2(Accounts, version=2):
    @oarlock.command(was="deposit")
    def pay_in(self, who: str, amount: int) -> int:
        return self._add(who, amount)


class Retiring2(Bank, version=2, retired={"deposit": 2}):
    pass


class Retired2(Accounts, version=2, retired={"deposit": 2}):
    pass


@dataclasses.dataclass
class User:
    name: str


@dataclasses.dataclass
class UserWithEmail:
    name: str
    email: str = ""


class Club(Parts):
    def __init__(self) -> None:
        self.users = Dict[str, User]()

    @oarlock.command
    def join(self, user: User) -> None:
        self.users[user.name] = user

    @oarlock.query
    def everything(self) -> dict[str, object]:
        return {name: msgspec.to_builtins(part.copy()) for name, part in vars(self).items()}


class NewField(Club):
    def __init__(self) -> None:
        self.users = Dict[str, UserWithEmail]()

    @oarlock.command
    def join(self, user: UserWithEmail) -> None:
        self.users[user.name] = user


class NewField2(NewField, version=2):
    @oarlock.upgrade(to=2)
    def guess_emails(self) -> None:
        for name, user in self.users.items():
            user.email = f"{name}@example.org"


class NewPart(Club):
    def __init__(self) -> None:
        super().__init__()
        self.visits = Counter[str]()

    @oarlock.command
    def join(self, user: User) -> None:
        super().join(user)
        self.visits.add(user.name)


class NewPart2(Club, version=2):
    def __init__(self) -> None:
        super().__init__()
        self.visits = Counter[str]()

    @oarlock.command
    def join(self, user: User) -> None:
        super().join(user)
        if oarlock.machine_version() >= 2:
            self.visits.add(user.name)
