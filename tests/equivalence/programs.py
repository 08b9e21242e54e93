"""Composes the source of a class from everyday idioms, and of its next release from kinds of change."""

from typing import NamedTuple

PRELUDE = """
import bisect, enum, functools, heapq, itertools, json, random, uuid
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field, replace
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict
from zoneinfo import ZoneInfo
import msgspec, pydantic
class Status(enum.Enum):
    NEW = enum.auto()
    PAID = enum.auto()
    CANCELLED = enum.auto()
class Size(NamedTuple):
    width: int
    height: int
@dataclass
class Account:
    balance: int = 0
    status: Status = Status.NEW
    size: Size | None = None
class Refused(Exception): pass
RATE = 1
def net(amount): return amount * RATE
"""
CORE = """
    @oarlock.command
    def deposit(self, who: int, amount: int) -> None:
        if amount == 0: raise Refused("nothing")
        account = self.accounts.setdefault(who, Account())
        account.balance += net(amount)
    @oarlock.command
    def put(self, who: int, account: Account) -> Account:
        self.accounts[who] = account
        return account
    @oarlock.query
    def get(self, who: int) -> Account | None:
        return self.accounts.get(who)
"""
CALLS = [
    "deposit, n % 3, n",
    "put, n % 3, Account(balance=n, status=Status.PAID, size=Size(width=1, height=n + 2))",
]
VIEW = "[(k, a.balance, a.status.name, a.size and a.size.width, getattr(a, 'fees', 0)) for k, a in X.items()]"


class Idiom(NamedTuple):
    """An attribute `X`, and a command that uses it, with the argument `v`."""

    annotation: str
    initial: str
    body: str
    classes: str = ""
    view: str = "X"
    parameter: str = "int"
    argument: str = "n"
    styles: str = "derived written"
    """The styles of class in which it simply works. In the others, Oarlock may say that it cannot."""


BOX = "@dataclass\nclass Box:\n    n: int = 0"
USER = "class User(pydantic.BaseModel):\n    name: str | None = None\n    age: int | None = None"
ORDER = "@dataclass\nclass Order:\n    n: int\n    def __post_init__(self): self.history = []"
CART = (
    "@dataclass\nclass Cart:\n    items: list[int] = field(init=False)\n"
    "    def __post_init__(self): self.items = []"
)
TAG = (  # as with strings, the order of a set differs in each run, and the build cannot see why
    "SALT = itertools.repeat(random.random())\n@dataclass(frozen=True)\nclass Tag:\n    n: int\n"
    "    def __hash__(self): return hash((self.n, next(SALT)))"
)
WHEN = {"parameter": "datetime", "argument": "datetime(2030, 3, 1 + n, tzinfo=ZoneInfo('Europe/Oslo'))"}
PATCH = {"parameter": "User", "argument": "User(age=n) if n % 2 else User(name=str(n))"}
DERIVED, BATTERY = {"styles": "derived"}, {"styles": "derived parts"}

IDIOMS = {
    "number": Idiom("int", "0", "X += v; return X"),
    "float": Idiom("float", "0", "X += v / 4", view="float(X)"),
    "nan": Idiom("list[float]", "[]", "X.append(float('nan') if v % 2 else 1.5)"),
    "text": Idiom("str", "''", "X += f'é{v}'"),
    "bytes": Idiom("bytes", "b''", "X += bytes([v])"),
    "optional": Idiom("int | None", "None", "X = v if v % 2 else None"),
    "decimal": Idiom("Decimal", "Decimal('0.00')", "X += Decimal(v) / 10"),
    "uuid": Idiom("list[uuid.UUID]", "[]", "X.append(v)", parameter="uuid.UUID", argument="uuid.UUID(int=n)"),
    "date": Idiom("dict[date, int]", "{}", "X[date(2030, 1, 1) + timedelta(v)] = v"),
    "zone": Idiom("list[datetime]", "[]", "X.append(v)", view="[str(d + timedelta(99)) for d in X]", **WHEN),
    "zone_key": Idiom("dict[datetime, int]", "{}", "X[v] = 1", view="[str(d.tzinfo) for d in X]", **WHEN),
    "stack": Idiom("list[int]", "[]", "return X.pop() if v % 3 == 0 else X.append(v)"),
    "heap": Idiom("list[tuple[int, str]]", "[]", "heapq.heappush(X, (-v, 'a')); return X[0][0]"),
    "bisect": Idiom("list[int]", "[]", "bisect.insort(X, v)"),
    "same_rows": Idiom("list[list[int]]", "[[0, 0]] * 2", "X[0][v % 2] += 1"),
    "tuple_keys": Idiom("dict[tuple[int, int], str]", "{}", "X[v, v % 2] = 'a'"),
    "dict_order": Idiom("dict[str, int]", "{}", "X[str(v % 4)] = X.pop(str(v % 4), 0) + 1"),
    "json": Idiom("dict[str, Any]", "{}", "X.setdefault('a', {}).setdefault('b', []).append(v)"),
    "set": Idiom("set[str]", "set()", "X ^= {str(v)}", view="sorted(X)"),
    "frozenset": Idiom("frozenset[int]", "frozenset()", "X |= {v}", view="sorted(X)"),
    "list_of_set": Idiom(
        "set[Tag]", "set()", "X.update(map(Tag, range(v + 5))); return [t.n for t in X]", TAG, "len(X)"
    ),
    "defaultdict": Idiom("dict[int, list[int]]", "defaultdict(list)", "X[v % 3].append(v)"),
    "read_default": Idiom(
        "dict[int, int]", "defaultdict(int)", "X[v] += 1", view="[X[k] for k in range(12)]"
    ),
    "nested_default": Idiom(
        "dict[int, dict[int, int]]",
        "defaultdict(lambda: defaultdict(int))",
        "X[v % 2][v] += 1",
        view="dict(X)",
        **DERIVED,
    ),
    "counter": Idiom("dict[int, int]", "Counter()", "X.update([v, 1]); return X.most_common(1)[0][0]"),
    "lru": Idiom("dict[int, int]", "OrderedDict()", "X[-1] = X[v] = v; X.move_to_end(-1)"),
    "deque": Idiom("deque[int]", "deque(maxlen=2)", "X.append(v)", **DERIVED),
    "count": Idiom("itertools.count", "itertools.count(1)", "return next(X)", **DERIVED),
    "generator": Idiom("random.Random", "random.Random(1)", "return X.randrange(99)", view="0", styles=""),
    "forgotten": Idiom("", "0", "X += 1; return X", styles=""),
    "plain_class": Idiom(
        "list[Thing]", "[]", "X.append(Thing()); return len(X)", "class Thing: pass", "len(X)", styles=""
    ),
    "wrong_type": Idiom("int", "1", "X /= 2", styles=""),
    "huge": Idiom("int", "1", "X *= 2**40", styles=""),
    "dataclass": Idiom("dict[int, Box]", "{}", "X.setdefault(v % 2, Box()).n += v", BOX),
    "slots": Idiom(
        "list[Slot]", "[]", "X.append(Slot(v))", "@dataclass(slots=True)\nclass Slot:\n    n: int"
    ),
    "frozen": Idiom("Tag", "Tag(0)", "X = replace(X, n=v)", TAG),
    "struct": Idiom("list[Row]", "[]", "X.append(Row(v))", "class Row(msgspec.Struct):\n    n: int"),
    "typed_dict": Idiom("Stats", "{'n': 0}", "X['n'] += v", "class Stats(TypedDict):\n    n: int"),
    "flag": Idiom("Right", "Right.A", "X ^= Right.B", "class Right(enum.Flag):\n    A = 1\n    B = 2"),
    "tree": Idiom("Tree | None", "None", "X = Tree(X)", "@dataclass\nclass Tree:\n    below: 'Tree | None'"),
    "post_init": Idiom("Order", "Order(1)", "X.history.append(v)", ORDER, "X.history"),
    "reset_field": Idiom("Cart", "Cart()", "X.items.append(v)", CART),
    "cached_property": Idiom(
        "Lazy",
        "Lazy(3)",
        "return X.twice",
        "@dataclass\nclass Lazy:\n    n: int\n    twice = functools.cached_property(lambda self: 2 * self.n)",
    ),
    "two_indexes": Idiom(
        "tuple[dict[int, Box], dict[str, Box]]",
        "{}, {}",
        "X[1].setdefault('a', X[0].setdefault(1, Box())); X[0][1].n += 1",
        BOX,
    ),
    "patch": Idiom(
        "User", "User()", "X = X.model_copy(update=v.model_dump(exclude_unset=True))", USER, **PATCH
    ),
    "stored_patch": Idiom(
        "list[User]", "[]", "X.append(v)", USER, "[[*u.model_fields_set] for u in X]", **PATCH
    ),
    "half_done": Idiom("int", "0", "X += 1; return 1 // (v % 2)"),
    "store_then_change": Idiom(
        "", "Dict[int, Box]()", "b = X[v] = Box(); b.n += 100; return b.n", BOX, "[*X.items()]", **BATTERY
    ),
    "append_then_change": Idiom(
        "", "List[list[int]]()", "X.append(r := []); r.append(v)", "", "[*X]", **BATTERY
    ),
    "battery_post_init": Idiom(
        "",
        "Dict[int, Order]()",
        "X.setdefault(1, Order(1)).history.append(v)",
        ORDER,
        "[o.history for _, o in X.items()]",
        **BATTERY,
    ),
    "battery_zone": Idiom(
        "", "List[datetime]()", "X.append(v)", "", "[d.tzinfo for d in X]", **WHEN, **BATTERY
    ),
    "battery_shared": Idiom(
        "",
        "Dict[int, Box]()",
        "X.setdefault(2, X.setdefault(1, Box())); X[1].n += 1",
        BOX,
        "[*X.items()]",
        styles="",
    ),
}


class Change(NamedTuple):
    """Pairs of a text in the source and its replacement."""

    edits: tuple[str, ...]
    call: str = ""
    """A call that only the new class has."""
    works: str = "clean"
    """After which stops the deployment simply works. After the others, it may be refused."""


FIELDS, LOGIC, METHOD = "class Refused", "        account.balance += ", "    @oarlock.query\n    def get"
ALWAYS = "clean crash"


def new_field(line: str, call: str = "", works: str = ALWAYS) -> Change:
    return Change((FIELDS, f"    {line}\n{FIELDS}"), call, works)


CHANGES = {
    "comment": Change((LOGIC, f"        # a comment\n{LOGIC}"), works=ALWAYS),
    "field": new_field("note: str = ''"),
    "float_field": new_field("rate: float = 0"),
    "list_field": new_field("tags: list[str] = field(default_factory=list)"),
    "used_field": new_field("held: bool = False", "put, 1, Account(held=True)"),
    "fresh_field": Change(
        (
            *new_field("id: uuid.UUID = field(default_factory=uuid.uuid4)").edits,
            "command\n    def deposit",  # It builds an account, and so would be refused.
            "command(unsafe_skip_determinism_check=True)\n    def deposit",
        ),
        works="",
    ),
    "field_in_front": Change(("    balance: int", "    owner: str = ''\n    balance: int"), works=ALWAYS),
    "field_and_logic": Change(
        (
            *new_field("fees: int = 0").edits,
            LOGIC,
            f"        account.balance -= 5; account.fees += 5\n{LOGIC}",
        )
    ),
    "other_default": Change(("balance: int = 0", "balance: int = 10")),
    "renamed_field": Change(("size", "extent"), works=""),
    "logic": Change((LOGIC, LOGIC + "1 + ")),
    "helper": Change(("return amount *", "return 3 * amount *")),
    "constant": Change(("RATE = 1", "RATE = 2")),
    "validation": Change(("amount == 0", "amount < 5")),
    "subclass_raised": Change(
        ("def net", "class Empty(Refused): pass\ndef net", "raise Refused", "raise Empty")
    ),
    "result": Change((") -> None:\n        if", ") -> Any:\n        if"), works=ALWAYS),
    "command": Change(
        (METHOD, f"    @oarlock.command\n    def wipe(self) -> None: self.accounts.clear()\n{METHOD}"),
        "wipe,",
        ALWAYS,
    ),
    "query": Change((METHOD, f"    @oarlock.query\n    def one(self): return 1\n{METHOD}"), works=ALWAYS),
    "parameter": Change(
        ("account: Account)", "account: Account, force: bool = False)"), "put, 2, Account(), True"
    ),
    "wider_type": Change(
        ("amount: int", "amount: int | None", "        if amount", "        if not amount or amount"),
        "deposit, 1, None",
    ),
    "renamed_command": Change(("deposit", "pay_in")),
    "declared_rename": Change(
        ("command\n    def put", "command(was='put')\n    def store", "put,", "store,")
    ),
    "enum_at_end": Change(
        ("class Size", "    LATE = enum.auto()\nclass Size"), "put, 0, Account(status=Status.LATE)", ALWAYS
    ),
    "enum_in_front": Change(("    NEW =", "    DRAFT = enum.auto()\n    NEW ="), works=""),
    "reordered_tuple": Change(("width: int\n    height", "height: int\n    width"), works=""),
    "renamed_class": Change(("Size", "Shape"), works=ALWAYS),
}


def is_battery(idiom: Idiom) -> bool:
    return idiom.initial.startswith(("Dict", "List"))


def source(style: str, idioms: list[str], changes: list[str]) -> str:
    """Return a module with the class `App`, and with functions that draw its calls."""
    accounts = ("", "Dict[int, Account]()") if style == "parts" else ("dict[int, Account]", "{}")
    used = {"accounts": Idiom(*accounts, "", view=VIEW)} | {f"my_{name}": IDIOMS[name] for name in idioms}
    typed = {name: each.annotation for name, each in used.items() if each.annotation}
    lines = [PRELUDE, *dict.fromkeys(each.classes for each in used.values())]
    if style == "written":  # its author has left out what cannot be stored
        typed = {name: each for name, each in typed.items() if not each.startswith(("deq", "iter", "rand"))}
        lines += ["class State(TypedDict):", *(f"    {name}: {each}" for name, each in typed.items())]
    lines.append(f"class App({'Parts' if style == 'parts' else 'oarlock.StateMachine'}):")
    lines += [f"    {name}: {each}" for name, each in typed.items() if style == "derived"]
    lines += [
        "    def __init__(self):",
        *(f"        self.{name} = {used[name].initial}" for name in used),
        CORE,
    ]
    if style == "written":
        lines.append(f"    def snapshot(self): return {{name: getattr(self, name) for name in {[*typed]}}}")
        lines.append("    def restore(self, state: State): vars(self).update(state)")
    calls, views = [*CALLS, *filter(None, (CHANGES[name].call for name in changes))], []
    for name, each in used.items():
        views.append(f"{name!r}: repr({each.view.replace('X', f'self.{name}')})")
        if each.body:
            body = each.body.replace("X", f"self.{name}")
            lines.append(f"    @oarlock.command\n    def use_{name}(self, v: {each.parameter}): {body}")
            calls.append(f"use_{name}, {each.argument}")
    lines.append(f"    @oarlock.query\n    def view(self): return {{{', '.join(views)}}}")
    lines.append(f"calls = [{', '.join(f'lambda n: (App.{each})' for each in calls)}]")
    text = "\n".join(lines)
    for name in sorted(changes, key=list(CHANGES).index):
        edits = CHANGES[name].edits
        for old, new in zip(edits[::2], edits[1::2], strict=True):
            assert old in text, (name, old)
            text = text.replace(old, new)
    return text
