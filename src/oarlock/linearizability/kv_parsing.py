"""Parses the key-value operations of a history into the tuples that the models use.

A `kv` is (value, create revision, mod revision, version), or None if the key does not exist. `NOT_REPORTED`
stands for a `kv` that the response omitted. A missing revision is 0.

- put: (value,) → (revision, previous kv or NOT_REPORTED)
- get: () → (revision, kv)
- delete: () → (revision, deleted, previous kv or NOT_REPORTED)
- cas: (target, expected, value) → (revision, succeeded, kv or NOT_REPORTED)
"""

from typing import Any, Final

import msgspec

from oarlock.linearizability.history import Operation
from oarlock.linearizability.model import UNKNOWN
from oarlock.linearizability.values import arguments, freeze, integer

TARGETS = ("value", "create_revision", "mod_revision", "version")
NOT_REPORTED: Final = "not reported"
"""Placeholder for a kv that the response omitted."""


def read(operation: Operation) -> Operation:
    """Parse a key-value operation. Raises `ValueError` if malformed."""
    if operation.key is None:
        raise ValueError("it has no key")
    args = _arguments(operation)
    result = UNKNOWN if operation.returned is None else _result(operation)
    return msgspec.structs.replace(operation, args=args, result=result)


def _arguments(operation: Operation) -> tuple[Any, ...]:
    match operation.op:
        case "put":
            return (freeze(arguments(operation.args, "value")[0]),)
        case "get" | "delete":
            return arguments(operation.args)
        case "cas":
            target, expected, value = arguments(operation.args, "target", "expected", "value")
            if target not in TARGETS:
                raise ValueError(f"a cas compares {', '.join(TARGETS)}, not {target!r:.60}")
            expected = freeze(expected) if target == "value" else integer(expected, f"the {target}")
            return (target, expected, freeze(value))
    raise ValueError(f"a kv has the operations get, put, delete and cas, not {operation.op!r:.60}")


def _result(operation: Operation) -> tuple[Any, ...]:
    result = operation.result
    if not isinstance(result, dict):
        raise ValueError(f"the result of a {operation.op} must be an object, not {result!r:.60}")
    match operation.op:
        case "put":
            return (_revision(result, 1), _kv(result, "prev", NOT_REPORTED))
        case "get":
            if "kv" not in result:
                raise ValueError("the result of a get must have a kv: null if the key does not exist")
            return (_revision(result, 0), _kv(result, "kv", None))
        case "delete":
            deleted = integer(result.get("deleted"), "deleted")
            if deleted > 1:
                raise ValueError("a delete must concern one key")
            return (_revision(result, deleted), deleted, _kv(result, "prev", NOT_REPORTED))
    succeeded = result.get("succeeded")
    if type(succeeded) is not bool:
        raise ValueError("the result of a cas must have succeeded: true or false")
    kv = NOT_REPORTED if succeeded else _kv(result, "kv", NOT_REPORTED)
    return (_revision(result, int(succeeded)), succeeded, kv)


def _revision(result: dict[str, Any], minimum: int) -> int:
    return integer(result.get("revision", 0), "the revision", minimum)


def _kv(result: dict[str, Any], name: str, absent: Any) -> Any:
    kv = result.get(name, absent)
    if kv is None or kv is NOT_REPORTED:
        return kv
    if not isinstance(kv, dict) or "value" not in kv:
        raise ValueError(
            f"{name} must be null or an object with value, create_revision, mod_revision and version"
        )
    return (
        freeze(kv["value"]),
        *(integer(kv.get(field), f"{name}.{field}", 1) for field in TARGETS[1:]),
    )


def target_of(kv: Any, target: str) -> Any:
    """Return the field of a kv that a comparison tests."""
    if kv is None:
        return UNKNOWN if target == "value" else 0
    return kv[TARGETS.index(target)]


def shown(operation: Operation) -> tuple[Any, int]:
    """Return the key's value when the operation took effect, and its mod revision (0 if not reported).

    The value is UNKNOWN if the operation does not reveal it, or if the key did not exist.
    """
    if operation.returned is None or operation.result is UNKNOWN:
        return UNKNOWN, 0
    if operation.op == "cas" and operation.result[1] and operation.args[0] == "value":
        return operation.args[1], 0
    kv = operation.result[-1]
    return (kv[0], kv[2]) if type(kv) is tuple else (UNKNOWN, 0)


def wrote(operation: Operation) -> bool:
    """Whether the operation received a response and changed the store."""
    if operation.returned is None:
        return False
    return operation.op == "put" or (operation.op != "get" and bool(operation.result[1]))


def revision_order(operation: Operation) -> int | None:
    """Return a sort key that places the write of revision r after reads below r, and before reads at r."""
    if operation.returned is None or not operation.result[0]:
        return None
    return 2 * int(operation.result[0]) + (not wrote(operation))
