"""Reference checker that tries every order, with an independent implementation of each model.

It shares nothing with the package except `Operation`.
"""

import random
from collections.abc import Callable
from typing import Any

from oarlock.linearizability import Operation

State = dict[Any, Any]
Apply = Callable[[State, Operation], Any]
"""Changes the state and returns the answer, or a `Choice` of answers."""


class Choice(list[tuple[Any, State]]):
    """Several correct answers, each with the state that goes with it."""


def explained(operations: list[Operation], apply: Apply) -> bool:
    """Whether an order of all answered and some unanswered operations explains times and answers."""
    return _try(list(operations), apply, {})


def _try(waiting: list[Operation], apply: Apply, state: dict[Any, Any]) -> bool:
    ends = [operation.returned for operation in waiting if operation.returned is not None]
    if not ends:
        return True
    for operation in waiting:
        if operation.called > min(ends):
            continue
        others = [other for other in waiting if other is not operation]
        after = dict(state)
        answer = apply(after, operation)
        for answered, then in answer if isinstance(answer, Choice) else [(answer, after)]:
            fits = operation.returned is None or _same(answered, operation.result)
            if fits and _try(others, apply, then):
                return True
    return False


def _same(answer: Any, result: Any) -> bool:
    return bool(answer == result) and type(answer) is type(result)


def register(state: State, operation: Operation) -> Any:
    old = state.get(operation.key)
    if operation.op == "read":
        return old
    if operation.op == "write":
        state[operation.key] = operation.args[0]
        return None
    if old != operation.args[0]:
        return False
    state[operation.key] = operation.args[1]
    return True


def lock(state: State, operation: Operation) -> Any:
    owner, token = state.get(operation.key, (None, 0))
    if operation.op == "holder":
        return owner
    if operation.op == "release":
        if owner != operation.args[0]:
            return False
        state[operation.key] = (None, token)
        return True
    if owner is not None:
        return token if owner == operation.args[0] else False
    return Choice(
        (new, {**state, operation.key: (operation.args[0], new)}) for new in range(token + 1, TOKENS_MAX)
    )


def kv(state: State, operation: Operation) -> Any:
    revision = state.setdefault("revision", 1)
    key = ("key", operation.key)
    old = state.get(key)

    def put(value: Any) -> int:
        state["revision"] = revision + 1
        state[key] = {
            "value": value,
            "create_revision": old["create_revision"] if old else revision + 1,
            "mod_revision": revision + 1,
            "version": old["version"] + 1 if old else 1,
        }
        return revision + 1

    if operation.op == "get":
        return {"revision": revision, "kv": old}
    if operation.op == "put":
        return {"revision": put(operation.args[0]), "prev": old}
    if operation.op == "delete":
        if old is None:
            return {"revision": revision, "deleted": 0}
        state["revision"] = revision + 1
        del state[key]
        return {"revision": revision + 1, "deleted": 1, "prev": old}
    target, expected, value = operation.args
    found = old[target] if old else (None if target == "value" else 0)
    if found == expected and (old or target != "value"):
        return {"revision": put(value), "succeeded": True}
    return {"revision": revision, "succeeded": False, "kv": old}


def ask(kind: str, chance: random.Random, serial: int) -> tuple[str, tuple[Any, ...]]:
    """Draw a random request to an object. Values are often unique, but not always."""
    value = f"v{serial if chance.random() < 0.7 else chance.randrange(3)}"
    other: Any = f"v{chance.randrange(6)}"
    if kind == "register":
        return chance.choice(
            [("read", ()), ("read", ()), ("write", (value,)), ("cas", (chance.choice([other, None]), value))]
        )
    if kind == "lock":
        owner = chance.choice("ab")
        return chance.choice(
            [("acquire", (owner,)), ("acquire", (owner,)), ("release", (owner,)), ("holder", ())]
        )
    target = chance.choice(["value", "version", "mod_revision", "create_revision"])
    expected = other if target == "value" else chance.randrange(4)
    return chance.choice(
        [("get", ()), ("get", ()), ("put", (value,)), ("delete", ()), ("cas", (target, expected, value))]
    )


TOKENS_MAX = 15
APPLY: dict[str, Apply] = {"register": register, "lock": lock, "kv": kv}


def history(kind: str, chance: random.Random, *, keys: int = 1, unanswered: float = 0.2) -> list[Operation]:
    """Draw a small history of a correct object, and sometimes change one thing in it."""
    clients = chance.randint(1, 4)
    free = [0] * clients
    drafts: list[tuple[float, int, int, int, str, tuple[Any, ...]]] = []
    for serial in range(chance.randint(3, 7)):
        client = chance.randrange(clients)
        called = free[client] + chance.randint(0, 2)
        returned = called + chance.randint(1, 6)
        free[client] = returned
        moment = chance.uniform(called, returned)
        drafts.append((moment, client, called, returned, *ask(kind, chance, serial)))
    drafts.sort(key=lambda draft: draft[0])
    state: State = {}
    operations = []
    for _, client, called, returned, op, args in drafts:
        unknown = chance.random() < unanswered
        asked = Operation(
            client=client,
            key=f"k{chance.randrange(keys)}",
            called=called,
            returned=None if unknown else returned,
            op=op,
            args=args,
        )
        executed = not unknown or chance.random() < 0.7
        result = APPLY[kind](state, asked) if executed else None
        if isinstance(result, Choice):
            result, state = chance.choice(result[:2])
        operations.append(_with(asked, result=None if unknown else result))
    for _ in range(chance.choice([0, 1, 2, 3])):
        _spoil(operations, kind, chance)
    chance.shuffle(operations)
    return operations


def _spoil(operations: list[Operation], kind: str, chance: random.Random) -> None:
    """Swap the answers of two similar operations, drop an operation, or delay one."""
    index = chance.randrange(len(operations))
    operation = operations[index]
    alike = [other for other in operations if other.op == operation.op and other.returned is not None]
    dice = chance.random()
    if len(operations) == 1:
        return
    if dice < 0.7 and operation.returned is not None and alike:
        operations[index] = _with(operation, result=chance.choice(alike).result)
    elif dice < 0.85 and operation.returned is not None and isinstance(operation.result, bool):
        result = chance.randint(1, 4) if operation.op == "acquire" else not operation.result
        operations[index] = _with(operation, result=result)
    else:
        del operations[index]


def _with(operation: Operation, *, result: Any) -> Operation:
    return Operation(
        client=operation.client,
        key=operation.key,
        called=operation.called,
        returned=operation.returned,
        op=operation.op,
        args=operation.args,
        result=result,
    )
