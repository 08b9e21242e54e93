"""Records logs of a ready member, with everything that the member showed while it applied them.

To record a release, extend the scenarios by its new methods, check it out in DIR, and run:

    PYTHONPATH=DIR/src python -m tests.corpus.record

That writes a directory for the release, such as `0.4/`. Its files stand for users' data, and never change.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Any

import msgspec

import oarlock
from oarlock.library.named.client.values import Values
from oarlock.machine.built_in.extensions import BEGIN_EPOCH, LOCKS, encode_enable
from oarlock.machine.built_in.sessions import encode_close, encode_keep_alive, encode_open
from oarlock.machine.declare import level_of
from oarlock.machine.levels import LEVEL
from oarlock.machine.values.calls import encode_in_session
from tests.corpus.replay import DIRECTORY, SUFFIX, Member, Step, save

encode = msgspec.msgpack.encode
MIB = 1 << 20


@dataclass
class Order:
    """Values of a class carry its schema, which a structure stores only once."""

    number: int
    note: str = ""


def value(item: object) -> bytes:
    """Encode a value as a client does."""

    return Values(type(item)).encode(item, "corpus")


class Recorder:
    """A member that records its calls. Each method of the state machine is a method here.

    A call returns its decoded result, or None if it fails. It is left out if it needs a higher feature level,
    because no member would log it.
    """

    def __init__(self, level: int) -> None:
        self.member = Member()
        self.steps: list[Step] = []
        self.time = 1000
        self.log(encode_enable(level))

    @property
    def level(self) -> int:
        return self.member.adapter.extensions.level

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(type(self.member.machine), name)

        def call(*arguments: Any) -> Any:
            if level_of(method) > self.level:
                return None
            return self._record([self.encode(name, *arguments)], name in self.member.adapter.commands.queries)

        return call

    def encode(self, name: str, *arguments: Any) -> bytes:
        """Encode a call as a client does. Structs are given as tuples of their fields."""
        commands = self.member.adapter.commands
        spec = commands.queries.get(name) or commands.by_name[name].spec
        typed = [
            msgspec.convert(each, annotation) if name in _WITH_STRUCTS else each
            for each, annotation in zip(arguments, spec.annotations, strict=False)
        ]
        return spec.encode(name.removesuffix(spec.name), tuple(typed), {})

    def step(self, name: str, *arguments: Any) -> tuple[bytes, bytes | None]:
        """Return a step of a transaction."""
        return self.encode(name, *arguments), None

    def condition(self, expected: Any, name: str, *arguments: Any) -> tuple[bytes, bytes | None]:
        return self.encode(name, *arguments), encode(expected)

    def log(self, *calls: bytes) -> Any:
        """Apply encoded commands as one batch, and return the last result."""
        return self._record(list(calls), is_query=False)

    def wait(self, seconds: float) -> None:
        """Advance the cluster clock with the entry that an idle cluster logs for that."""
        self.time += round(seconds * 1000)
        self.log(encode_close(0))

    def _record(self, calls: list[bytes], is_query: bool) -> Any:
        self.time += 0 if is_query else 1
        level = self.level
        seen = self.member.run(calls, self.time, is_query)
        self.steps.append(Step(self.time, level, is_query, calls, seen))
        result = seen.results[-1]
        return None if isinstance(result, str) else msgspec.msgpack.decode(result)


_WITH_STRUCTS = ("transaction", "read_transaction", "job_report")
A, B, C = "a", "b", "ключ"
STATES = ("waiting", "delayed", "running", "dead")


def dictionaries(r: Recorder) -> None:
    one, two, text = value(Order(1)), value(Order(2, "two")), value("text")
    r.dict_get("d", A, text)
    r.dict_set("d", A, one)
    r.dict_set("d", C, two, 5.0)
    r.dict_setdefault("d", A, two)
    r.dict_setdefault("d", B, text, 2.0)
    r.dict_replace("d", A, two, text)
    r.dict_replace("d", A, one, two)
    r.dict_replace("d", "new", None, b"ends like a reference\xc1")
    r.dict_add("d", A, one)
    r.dict_add("d", "added", one, 3.0)
    r.dict_set_keeping_ttl("d", C, one, 100.0)
    r.dict_replace_keeping_ttl("d", C, one, two)
    r.dict_expire("d", A, 4.0)
    r.dict_expire("d", "missing", 4.0)
    r.dict_update("d", {"k1": one, "k2": text})
    for seconds in (1.9, 0.2, 3.0):
        r.dict_ttl("d", B)
        r.dict_get("d", C)
        r.dict_get_many("d", [A, B, C, "missing"])
        r.dict_page("d", "", "")
        r.dict_page("d", "k2", "k")
        r.dict_keys("d")
        r.dict_copy("d")
        r.dict_size("d")
        r.wait(seconds)
    r.dict_pop("d", "k1")
    r.dict_pop("d", "k1", text)
    r.dict_replace("d", "k2", text, None)
    r.dict_set("d", A, one, 0.0)
    r.dict_set("d", A, one, math.inf)
    r.dict_limit("d", -1)
    r.dict_clear("d")
    r.dict_limit("d", 2)
    r.dict_update("d", {A: one, B: one, C: one})
    for key in (A, B, C, A):
        r.dict_set("d", key, two, 600.0)
    r.dict_limit("d", 100)


def counters_and_sets(r: Recorder) -> None:
    r.counter_add("c", A)
    r.counter_add("c", B, 5, 2.0)
    r.counter_add("c", C, -3)
    r.counter_add("c", "large", 2**63 - 1)
    r.counter_add("c", "large", 1)
    r.counter_expire("c", C, 1.0)
    for seconds in (1.5, 1.0):
        r.counter_ttl("c", B)
        r.counter_get("c", B)
        r.counter_get_many("c", [A, C, "missing"])
        r.counter_page("c", "", "")
        r.counter_copy("c")
        r.counter_most_common("c", 2)
        r.counter_size("c")
        r.wait(seconds)
    r.counter_add("c", A, -1)
    r.counter_pop("c", "large")
    r.counter_clear("c")
    r.counter_limit("c", 1)
    r.counter_add("c", A)
    r.counter_add("c", B)
    r.counter_limit("c", 100)

    r.set_add("s", A)
    r.set_add("s", A)
    r.set_update("s", [C, B, A])
    r.set_contains("s", C)
    r.set_page("s", B, "")
    r.set_copy("s")
    r.set_size("s")
    r.set_discard("s", B)
    r.set_discard("s", B)
    r.set_limit("s", 3)
    r.set_update("s", ["x", "y"])
    r.set_add("s", "x")
    r.set_add("s", "y")
    r.set_clear("s")
    r.set_update("s", [B, A])


def look_at_queue(r: Recorder, name: str) -> None:
    r.queue_size(name)
    r.queue_waiting(name)
    r.queue_dead_letters(name)
    for state in STATES:
        r.queue_jobs(name, state)


def tasks(r: Recorder) -> None:
    """Use a queue with the calls of 0.3."""
    r.has_jobs()
    r.queue_get("q")
    for number, (priority, delay) in enumerate(
        [(0, 0.0), (5, 0.0), (-5, 0.0), (0, 3.0), (0, 0.0), (0, 900.0)]
    ):
        r.queue_put("q", value(Order(number)), priority, delay)
    r.queue_put("q", value("x"), 0, -1.0)
    r.queue_get("q", 1.0, 0)
    first, second, third, fourth = (r.queue_get("q", 2.0, 2)["token"] for _ in range(4))
    r.queue_holds("q", first)
    r.queue_done("q", first)
    r.queue_done("q", first)
    r.queue_extend("q", second, 10.0)
    r.queue_bury("q", third)
    look_at_queue(r, "q")
    r.wait(3.5)
    r.queue_done("q", fourth)
    r.queue_give_back("q", second, 1.0, True)
    r.queue_give_back("q", r.queue_get("q", 2.0, 2)["token"])
    for _ in range(3):
        r.queue_get("q", 1.0, 2)
        r.wait(1.5)
    look_at_queue(r, "q")
    r.queue_job("q", 1)
    r.queue_retry_dead("q")
    r.queue_bury("q", r.queue_get("q")["token"])
    r.queue_limit("q", 3)
    r.queue_put("q", value("full"))
    r.queue_clear_dead("q")
    r.queue_clear("q")
    r.queue_limit("q", 100)
    # Leave a job in each state, for the switch of the level.
    for number in range(4):
        r.queue_put("q", value(Order(number)), 0, 900.0 if number == 3 else 0.0)
    r.queue_bury("q", r.queue_get("q")["token"])
    r.queue_get("q", 900.0)


def jobs(r: Recorder) -> None:
    item = value(Order(7))
    job = r.queue_add("j", item, "key")
    r.queue_add("j", value("other"), "key")
    r.queue_add_all("j", [item] * 5, ["key", None, "second", "second", None], 1, 0.0)
    delayed = r.queue_add("j", item, None, 0, 50.0)
    for keys in ([""], ["k" * 1024], ["k" * 1025], [None, None]):
        r.queue_add_all("j", [item], keys)
    r.queue_add("j", item, None, 0, math.inf)
    r.queue_take("j", 5.0, 0, "worker")
    for outcome, delay in (("retry", 1.0), ("retry", None), ("refund", None), ("bury", None), ("done", None)):
        taken = r.queue_take("j", 5.0, 3, "w" * 150)
        r.job_report(("j", taken["token"], outcome, taken["job"], delay, "é" * 1500))
        r.job_report(("j", taken["token"], outcome))
        r.queue_job("j", taken["job"])
    r.job_report(("j", 1, "retry", 0, -1.0))
    look_at_queue(r, "j")
    for each in (job, delayed, 999):
        r.queue_retry("j", each)
    late = r.queue_take("j", 1.0, None, "slow")
    r.wait(2.0)
    r.queue_take("j", 5.0, None, "next")
    r.queue_finish("j", late["token"], late["job"])
    r.queue_delete("j", delayed)
    r.queue_delete("j", delayed)
    r.queue_limit("j", 1)
    r.queue_add_all("j", [item, item], [None, None])
    look_at_queue(r, "j")
    r.delete("j")
    r.queue_add("j", item, "key")


def consumers(r: Recorder) -> None:
    r.consumer_open("worker", 0.0)
    one, two = r.consumer_open("one", 5.0), r.consumer_open("two", 60.0)
    r.channel_broadcast("news", value("nobody listens"))
    cursor = r.consumer_subscribe(one, "news")
    r.consumer_subscribe(one, "news")
    r.consumer_subscribe(two, "news")
    r.consumer_subscribe(two, "")
    r.consumer_has_news(one, {"news": cursor})
    for number in range(3):
        r.channel_broadcast("news", value(Order(number)))
        r.queue_add_all(f"work{number % 2}", [value(Order(number))] * 3, [None] * 3)
    r.consumer_has_news(one, {"news": cursor})
    queues = ["work0", "work1", "missing"]
    _, taken, _ = r.consumer_take(queues, one, 1, 3, 2, [], {"news": cursor, "other": 0})
    r.consumer_take(queues, one, 1, 3, 2, [], {})
    done = [(each["queue"], each["token"], each["job"]) for each in taken[:2]]
    r.consumer_take(queues, one, 2, 2, 2, done, {"news": cursor + 3})
    r.consumer_undo(one, 2)
    r.consumer_undo(one, 4)
    r.consumer_take(queues, one, 4, 2, 2, [], {})
    r.consumer_take(queues, two, 1, 2, None, [], {"news": cursor + 1})
    r.consumer_take(["d"], two, 2, 1, None, [], {})
    r.consumer_take(queues, two, 2, 1001, None, [], {})
    r.consumer_take(["work0"] * 1001, two, 2, 1, None, [], {})
    r.wait(3.0)
    r.consumer_renew(one)
    r.wait(3.0)
    look_at_queue(r, "work0")
    r.wait(3.0)
    r.consumer_renew(one)
    r.consumer_take(queues, one, 5, 1, 2, [], {})
    r.consumer_subscribe(one, "news")
    r.consumer_unsubscribe(two, "news")
    r.consumer_close(two, True)
    three = r.consumer_open("three", 900.0)
    r.consumer_subscribe(three, "news")
    r.consumer_take(queues, three, 1, 4, 1, [], {})
    r.channel_broadcast("news", value("unread"))
    look_at_queue(r, "work1")


def transactions(r: Recorder) -> None:
    step, condition, item = r.step, r.condition, value(Order(3))
    r.log(r.encode(f"{LOCKS}acquire", "lock", "owner", 2.0, False, 1))
    r.lock_held("lock", "owner")
    r.queue_put("tq", item)
    token = r.queue_get("tq")["token"]
    everything = [
        condition(True, "lock_held", "lock", "owner"),
        condition(True, "queue_holds", "tq", token),
        condition(None, "dict_get", "td", A),
        step("dict_set", "td", A, item, 30.0),
        step("dict_setdefault", "td", B, item),
        step("dict_replace", "td", B, item, value(1)),
        step("dict_add", "td", C, item),
        step("dict_set_keeping_ttl", "td", A, value(2)),
        step("dict_replace_keeping_ttl", "td", A, value(2), item),
        step("dict_expire", "td", C, 1.0),
        step("dict_update", "td", {"k": item}),
        step("dict_pop", "td", "k"),
        step("dict_ttl", "td", A),
        condition(3, "dict_size", "td"),
        step("counter_add", "tc", A, 4),
        step("counter_expire", "tc", A, 9.0),
        step("counter_ttl", "tc", A),
        condition(4, "counter_get", "tc", A),
        step("counter_pop", "tc", B),
        step("counter_size", "tc"),
        step("set_update", "ts", [A, B]),
        step("set_add", "ts", C),
        step("set_discard", "ts", A),
        condition(False, "set_contains", "ts", A),
        step("set_size", "ts"),
        step("queue_done", "tq", token),
        step("queue_put", "tq", item),
        step("queue_add", "tq", item, "key"),
        step("queue_add_all", "tq", [item, item], ["key", None]),
        condition(3, "queue_size", "tq"),
        step("channel_broadcast", "news", item),
    ]
    r.transaction(everything)
    r.wait(2.5)
    r.transaction(everything)
    r.read_transaction([step("dict_get", "td", A), condition(2, "set_size", "ts")])
    r.read_transaction([condition(0, "set_size", "ts")])
    r.read_transaction([step("set_add", "ts", A)])
    r.transaction([step("set_add", "new", A), step("counter_add", "new", A)])
    r.transaction([step("set_add", "new", A), step("dict_clear", "td")])
    r.transaction([step("counter_add", "tc", B, 2**63 - 1), step("counter_add", "tc", B, 1)])
    r.transaction([step("set_size", "ts")] * 2001)


def names_and_sizes(r: Recorder) -> None:
    item = value(Order(1, "x" * 100))
    for name in ("", "n" * 200, "n" * 201):
        r.set_add(name, A)
    r.counter_add("n" * 200, A)
    r.dict_get("n" * 200, A)
    r.delete("n" * 200)
    r.delete("n" * 200)
    r.dict_get_many("d", [A] * 10_000)
    r.dict_get_many("d", [A] * 10_001)
    r.counter_get_many("c", [A] * 10_001)
    r.budget("b", "dict", -1)
    r.budget("b", "list", 1)
    r.budget("b", "dict", 1000)
    for key in "123451":
        r.dict_set("b", key, item)
    r.transaction([r.step("dict_set", "b", "6", item), r.step("dict_pop", "b", "1")])
    r.transaction([r.step("dict_set", "b", "7", item)])
    r.structures()
    r.overview("b", 3)
    r.budget("b", "dict", None)
    r.limit(-1)
    size, limit = r.member.machine.__oarlock_size__()
    for total in (size + 1, 1):
        r.limit(total)
        r.dict_set("b", f"new {total}", item)
        r.dict_set("b", "2", value(0))
        r.dict_replace("b", "3", item, None)
        r.counter_add("c", A)
        r.set_add("unlimited", f"new {total}")
        r.queue_put("q", item)
        r.transaction([r.step("queue_add", "q", item)])
    r.limit(limit)
    r.overview()


def sessions(r: Recorder) -> None:
    session = r.log(encode_open(5000))
    add, full = r.encode("counter_add", "c", "once"), r.encode("set_update", "s", list("uvwxyz"))
    for call, serial, lowest in [
        *((add, 1, 1), (add, 1, 1)),
        *((full, 2, 1), (full, 2, 1)),
        (add, 2, 1),  # another command with a used number
        *((add, 3, 3), (add, 1, 1), (add, 4, 5)),
        *[(r.encode("queue_get", "q", 1.0), 4, 3)] * 2,
    ]:
        r.log(encode_in_session(call, session, serial, lowest))
    r.wait(4.0)
    r.log(encode_keep_alive(session))
    r.wait(4.0)
    r.log(encode_in_session(add, session, 3, 3))
    r.wait(6.0)
    r.log(encode_in_session(add, session, 3, 3))
    closed, kept = r.log(encode_open(5000)), r.log(encode_open(900_000))
    r.log(encode_close(closed))
    r.log(encode_keep_alive(closed))
    r.log(encode_in_session(add, kept, 1, 1), encode_in_session(full, kept, 2, 1))


def at_random(r: Recorder, seed: int, count: int) -> None:
    """Call any method on a few names and keys, to reach combinations that nobody has thought of."""
    random, commands = Random(seed), r.member.adapter.commands
    names = sorted(each for each in (*commands.by_name, *commands.queries) if "/" not in each)
    names = [each for each in names if each not in _WITH_STRUCTS and each != "limit"]
    names += ["queue_put", "queue_add", "queue_get", "queue_take", "consumer_take", "dict_set"] * 3
    items = [value(Order(1)), value(Order(2, "two")), value("text"), value(5)]
    tokens, owners = [1], [r.consumer_open("random", 20.0) or 1]
    for serial in range(1, count):
        name = random.choice(names)
        kind = name.split("_")[0]
        choices: dict[str, Iterable[Any]] = {
            "name": [f"random {kind}"] * 9 + ["random queue", "random dict"],
            **dict.fromkeys(("key", "first", "prefix", "owner", "worker"), (A, B, C)),
            **dict.fromkeys(("value", "expected", "default", "message"), items),
            **dict.fromkeys(("ttl", "seconds", "delay"), (0.5, 2.0, 30.0)),
            **dict.fromkeys(("amount", "priority"), (-1, 1, 2)),
            **dict.fromkeys(("attempts", "count"), (1, 2, 3)),
            **dict.fromkeys(("token", "job"), tokens[-3:]),
            "item": (A, B, C) if kind == "set" else items,
            "items": {"set": [[A, C]], "dict": [{A: items[0], B: items[2]}]}.get(kind, [items[:2]]),
            "keys": [[A, B]],
            "maxsize": (100, 100, 2),
            "total_bytes": (None, 500),
            "kind": ("dict", "queue"),
            "refund": (False, True),
            "state": STATES,
            "consumer": owners[-2:],
            "serial": [serial],
            "queues": [["random queue"]],
            "done": [[], [("random queue", tokens[-1], 0)]],
            "cursors": [{}, {"random consumer": 0}],
        }
        if name == "queue_jobs":
            choices["first"] = [None]
        spec = commands.queries.get(name) or commands.by_name[name].spec
        result = getattr(r, name)(*(random.choice(list(choices[each])) for each in spec.names))
        if name == "consumer_open" and result:
            owners.append(result)
        with suppress(KeyError, TypeError, IndexError):
            tokens.append((result[1][0] if name == "consumer_take" else result)["token"])
        if random.random() < 0.1:
            r.wait(random.choice((0.3, 1.0)))


def restore(r: Recorder) -> None:
    """Begin a new epoch, which ends sessions, tasks and consumers, and raises all tokens."""
    r.log(r.encode(BEGIN_EPOCH, 7, 6, 1_800_000_000_000_000))
    r.log(encode_open(5000))
    r.consumer_open("after the restore", 5.0)
    r.queue_get("q")
    look_at_queue(r, "q")


def everything(r: Recorder) -> None:
    dictionaries(r)
    counters_and_sets(r)
    tasks(r)
    if r.level >= 3:
        jobs(r)
        consumers(r)
        transactions(r)
    else:
        r.consumer_has_news(1, {})
        r.read_transaction([r.step("dict_size", "d")])
    names_and_sizes(r)
    sessions(r)


def at_level(level: int) -> Recorder:
    r = Recorder(level)
    everything(r)
    at_random(r, level, 300)
    restore(r)
    return r


def switch(level: int) -> Recorder:
    """Fill every kind of structure at the level before `level`, and continue with them at `level`."""
    r = Recorder(level - 1)
    everything(r)
    at_random(r, 4, 100)
    r.log(r.encode("set_add", "s", "before"), encode_enable(level), r.encode("counter_add", "c", C))
    r.structures()
    look_at_queue(r, "q")
    r.queue_take("q", 5.0, None, "worker")
    r.queue_retry_dead("q")
    at_random(r, 5, 200)
    r.wait(1000.0)
    look_at_queue(r, "q")
    return r


def large(level: int) -> Recorder:
    """Reach the limits that need much data or many entries. Each part cleans up, to keep snapshots small."""
    r = Recorder(level)
    item = value(1)
    for count in (1000, 1001):
        r.queue_add_all("q", [item] * count, [None] * count)
    r.queue_jobs("q", "waiting")
    r.delete("q")
    r.log(*(r.encode("dict_set", "d", str(number), item, 1.0) for number in range(2500)))
    r.dict_page("d", "", "")
    r.wait(2.0)  # so many keys expire in several steps
    r.dict_size("d")
    r.dict_set("d", "7", item)

    r.dict_set("d", A, bytes(MIB))
    r.transaction([r.step("dict_get", "d", A)] * 17)
    session = r.log(encode_open(5000))
    read, add = r.encode("dict_setdefault", "d", A, item), r.encode("counter_add", "c", A)
    r.log(*(encode_in_session(read, session, serial, 1) for serial in (1, 2, 2)))
    r.log(encode_in_session(add, session, 3, 3), r.encode("delete", "d"))
    r.log(*(encode_in_session(add, session, serial, 3) for serial in range(4, 2005)))

    consumer = r.consumer_open("slow", 900.0)
    r.log(*(r.encode("consumer_subscribe", consumer, f"channel {number}") for number in range(1001)))
    r.log(*[r.encode("channel_broadcast", "channel 0", item)] * 10_002)
    r.consumer_take([], consumer, 1, 0, None, [], {"channel 0": 0})
    r.log(
        *[r.encode("channel_broadcast", "channel 1", bytes(MIB))] * 17,
        r.encode("consumer_take", [], consumer, 2, 0, None, [], {"channel 1": 0}),
        r.encode("consumer_close", consumer, False),
    )

    r.log(*[encode_open(1000)] * 10_001)
    r.log(*[r.encode("consumer_open", "", 1.0)] * 20_001)
    r.wait(2.0)
    r.log(*(r.encode("set_limit", str(number), 0) for number in range(20_000)))
    return r


def main() -> None:
    directory = DIRECTORY / ".".join(oarlock.__version__.split(".")[:2])
    directory.mkdir()  # This fails rather than overwrite a release.
    logs = {
        f"level-{LEVEL}": at_level(LEVEL),
        f"switch-{LEVEL - 1}-{LEVEL}": switch(LEVEL),
        "large": large(LEVEL),
    }
    for name, recorder in logs.items():
        save(directory / f"{name}{SUFFIX}", recorder.steps)
        print(f"{directory / name}{SUFFIX}: {len(recorder.steps)} steps, recorded with {oarlock.__file__}")


if __name__ == "__main__":
    main()
