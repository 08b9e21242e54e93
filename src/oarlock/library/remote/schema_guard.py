"""`SchemaGuard`: keeps a client from misreading or erasing what a member with another class stores."""

from __future__ import annotations

from oarlock.errors import DECODE_ERRORS, WrongVersion
from oarlock.machine.values.calls import UnreadableResult, decode_call, split_result
from oarlock.machine.values.compatibility import ClassSchema, Node, Problem, Types, checksum, mismatches
from oarlock.machine.values.pydantic_models import encode_value


class SchemaGuard:
    """Checks a client's calls and results against the schema of a member. A forked child inherits it.

    Attributes:
        checksum: Identifies the client's schema. A member with the same one needs no checks.
    """

    def __init__(self, own: ClassSchema) -> None:
        self._own = own
        self.checksum = checksum(own)
        self._dropped: dict[str, str] = {}
        """For each of the client's classes, a field whose value it has had to drop from a result."""

    def check_call(self, data: bytes, member: ClassSchema, *, writes: bool) -> None:
        """Raise `WrongVersion` if the member would misread a call, or if the call could erase a field."""
        try:
            call = decode_call(data)
            ours, theirs = self._own.parameters[call.name], member.parameters[call.name]
        except (KeyError, *DECODE_ERRORS):
            return  # the member says what is wrong, if anything
        arguments = encode_value(call.arguments)
        for each in mismatches(arguments, theirs, ours):
            if each.problem is Problem.MISREAD:
                raise WrongVersion(f"the member's class would misread this call of {call.name}: {each.text}")
        for label, field in self._dropped.items() if writes and ours != theirs else ():
            if any(each.label == label for each in mismatches(arguments, _without_fields(ours, label))):
                raise WrongVersion(
                    f"this call of {call.name} could erase the field {field!r}, which this client has read "
                    f"but its class {label} does not have: update the client"
                )

    def check_result(self, data: bytes, result: bytes, member: ClassSchema) -> None:
        """Note the fields that a result loses. Raises `UsageError` if this client would misread it."""
        name = decode_call(data).name
        if not (result and name in self._own.results and name in member.results):
            return
        plain, _ = split_result(result)
        for each in mismatches(plain, self._own.results[name], member.results[name]):
            if each.problem is Problem.DROPPED:
                self._dropped[each.label] = each.field
            elif each.problem is Problem.MISREAD:
                raise UnreadableResult(
                    f"{name} ran, but this client would misread its result: {each.text}", plain
                )


def _without_fields(types: Types, label: str) -> Types:
    """Return types for which every instance of a class is a mismatch, to find such instances in a value."""
    return [Node(each.kind, label=label) if each.label == label else each for each in types]
