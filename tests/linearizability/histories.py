"""Histories for the tests, written by hand or generated."""

import heapq
import random
from typing import Any

import msgspec

from oarlock.linearizability import Operation


def did(client: int | str, time: tuple[float, float | None], op: str, *args: Any, **more: Any) -> Operation:
    """Make one operation: `did(1, (0, 2), "write", "a", result=True)`."""
    called, returned = time
    return Operation(
        client=client,
        key=more.get("key", "k"),
        called=called,
        returned=returned,
        op=op,
        args=args,
        result=more.get("result"),
    )


def kv(value: str, create: int, mod: int, version: int) -> dict[str, Any]:
    return {"value": value, "create_revision": create, "mod_revision": mod, "version": version}


class Draft(msgspec.Struct):
    """An operation whose answer is not known yet."""

    client: str
    key: str
    called: float
    returned: float | None
    effect: float | None
    kind: str
    value: str


def long_history(
    seed: int, *, operations: int, clients: int, keys: int, unanswered: float, model: str
) -> list[Operation]:
    """Generate what clients of a correct register or key-value store record in a long run."""
    chance = random.Random(seed)
    drafts = _drafts(chance, operations, clients, keys, unanswered)
    results: dict[int, tuple[tuple[Any, ...], Any]] = {}
    store = Registers(chance) if model == "register" else Store(chance)
    happened = [(draft.effect, n) for n, draft in enumerate(drafts) if draft.effect is not None]
    for _, number in sorted(happened):
        results[number] = store.execute(drafts[number])
    history = []
    for number, draft in enumerate(drafts):
        args, result = results.get(number, ((draft.value,), None))
        if number not in results and draft.kind == "cas":
            args = store.cas(draft, "nothing")
        history.append(
            Operation(
                client=draft.client,
                key=draft.key,
                called=draft.called,
                returned=draft.returned,
                op=store.names[draft.kind],
                args=args,
                result=None if draft.returned is None else result,
            )
        )
    return history


def _drafts(
    chance: random.Random, operations: int, clients: int, keys: int, unanswered: float
) -> list[Draft]:
    free = [(chance.random(), client, 0) for client in range(clients)]
    drafts: list[Draft] = []
    while len(drafts) < operations:
        called, client, generation = heapq.heappop(free)
        kind = chance.choices(["put", "cas", "get"], [50, 10, 40])[0]
        returned = called + chance.expovariate(1)
        lost = kind != "get" and chance.random() < unanswered
        effect: float | None = chance.uniform(called, returned)
        if lost:
            effect = called + chance.expovariate(0.3) if chance.random() < 0.5 else None
        drafts.append(
            Draft(
                f"c{client}.{generation}",
                f"k{chance.randrange(keys)}",
                called,
                None if lost else returned,
                effect,
                kind,
                f"v{len(drafts)}",
            )
        )
        heapq.heappush(free, (returned + chance.expovariate(1), client, generation + lost))
    return drafts


class Registers:
    """Registers that behave correctly."""

    names = {"put": "write", "cas": "cas", "get": "read"}  # noqa: RUF012

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._values: dict[str, str] = {}

    def cas(self, draft: Draft, expected: Any) -> tuple[Any, ...]:
        return (expected, draft.value)

    def execute(self, draft: Draft) -> tuple[tuple[Any, ...], Any]:
        old = self._values.get(draft.key)
        if draft.kind == "get":
            return (), old
        if draft.kind == "put":
            self._values[draft.key] = draft.value
            return (draft.value,), None
        expected = old if self._chance.random() < 0.7 else "nothing"
        if expected == old:
            self._values[draft.key] = draft.value
        return self.cas(draft, expected), expected == old


class Store:
    """A key-value store with revisions that behaves correctly."""

    names = {"put": "put", "cas": "cas", "get": "get"}  # noqa: RUF012

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._pairs: dict[str, dict[str, Any]] = {}
        self._revision = 1

    def cas(self, draft: Draft, expected: Any) -> tuple[Any, ...]:
        return ("value", expected, draft.value)

    def execute(self, draft: Draft) -> tuple[tuple[Any, ...], Any]:
        old = self._pairs.get(draft.key)
        if draft.kind == "get":
            return (), {"revision": self._revision, "kv": old}
        if draft.kind == "put":
            self._put(draft, old)
            return (draft.value,), {"revision": self._revision}
        expected = old["value"] if old and self._chance.random() < 0.7 else "nothing"
        succeeded = old is not None and old["value"] == expected
        if succeeded:
            self._put(draft, old)
        return self.cas(draft, expected), {"revision": self._revision, "succeeded": succeeded}

    def _put(self, draft: Draft, old: dict[str, Any] | None) -> None:
        self._revision += 1
        create, version = (old["create_revision"], old["version"] + 1) if old else (self._revision, 1)
        self._pairs[draft.key] = kv(draft.value, create, self._revision, version)
