"""`SchemaGuard`: keeps a client from misreading or erasing what a member with another class stores."""

import logging
from collections.abc import Callable
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS, WrongVersion
from oarlock.library.long_polls import digest
from oarlock.machine.built_in.sessions import checksum_of
from oarlock.machine.commands import standing_for
from oarlock.machine.encoding.codec import was_interrupted
from oarlock.machine.encoding.details import Details
from oarlock.machine.encoding.encoded import Encoded
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.evolution.compatibility import Problem, mismatches
from oarlock.machine.evolution.implied_queries import result_types
from oarlock.machine.evolution.nodes import ClassSchema, Node, Types, Untranslatable, is_listed
from oarlock.machine.evolution.other_versions import translated_shape
from oarlock.machine.evolution.parameter_names import check_names_across, other_names
from oarlock.machine.evolution.translation import Translation
from oarlock.machine.evolution.unreadable import why_unreadable
from oarlock.machine.values.calls import Call, decode_call, encode_decoded
from oarlock.machine.values.results import UnreadableResult, split_result
from oarlock.machine.values.unused_defaults import call_without_defaults, result_without_defaults

_log = logging.getLogger("oarlock.library")

_DIGESTS_MAX = 1024
_REPORTS_MAX = 100


class _Words(NamedTuple):
    """What the messages call the two sides, and what they advise."""

    own: str
    other: str
    remedy: str


_CLIENT = _Words("this client", "the member", "Complete the deployment, or update the client")
_MEMBER = _Words("this member", "the executing member", "Complete the deployment, or roll it back")


class _Member:
    """What a client has worked out about one member's class."""

    def __init__(self, schema: ClassSchema) -> None:
        self.schema = schema
        self.calls: dict[str, Translation] = {}
        self.results: dict[str, Translation] = {}
        self.unreadable: dict[str, str] = {}
        """For each command, why the client could read none of its results, or ""."""
        self.digests: dict[tuple[bytes, bytes], bytes] = {}
        """By query and digest of a translated result: the digest of the result as the member has sent it."""


class SchemaGuard:
    """Translates a client's calls and results by the schema of a member. A forked child inherits it.

    Args:
        checksum: Identifies the client's methods. A member with the same one needs no checks.
        describe: Returns the client's schema. It is only called for a member with another checksum.
        version: The version of the client's class, or 0 if it is unknown.
        is_member: Whether the client is a member that stands by, and forwards its calls.
    """

    def __init__(
        self, checksum: int, describe: Callable[[], ClassSchema], version: int = 0, *, is_member: bool = False
    ) -> None:
        self.checksum, self._version = checksum, version
        self._words = _MEMBER if is_member else _CLIENT
        self._describe = describe
        self._described: ClassSchema | None = None
        self._dropped: dict[str, str] = {}
        """For each of the client's classes, a field whose value it has had to drop from a result."""
        self._reported: set[tuple[str, str]] = set()
        self._latest = _Member(ClassSchema())

    @property
    def _own(self) -> ClassSchema:
        if self._described is None:
            self._described = self._describe()
        return self._described

    def shared(self, schema: ClassSchema) -> ClassSchema:
        """Return a schema, or an equal one for which another connection has worked out the translations."""
        return latest if (latest := self._latest.schema) == schema else schema

    def _member(self, schema: ClassSchema) -> _Member:
        if (member := self._latest).schema is not schema:
            member = self._latest = _Member(schema)
        return member

    def translate_call(self, data: bytes, member: ClassSchema, *, writes: bool) -> bytes:
        """Return a call as the member has to get it.

        Raises:
            WrongVersion: The member would misread the call, the call could erase a field, or this client
                could not read the result of a command.
        """
        try:
            call = decode_call(data)
        except DECODE_ERRORS:
            if was_interrupted(decode_call, data):
                raise
            return data  # The member says what is wrong.
        if writes:
            self.check_result_type(call.name, member)
        ours, theirs = self._own.parameters.get(call.name), member.parameters.get(call.name)
        if ours is None or theirs is None or ours == theirs:
            return data
        whole, call = call, standing_for(call, call_without_defaults(call, theirs, ours))
        arguments, words = encode_value(call.arguments), self._words
        for label, field in self._dropped.items() if writes else ():
            if any(each.label == label for each in mismatches(arguments, _without_fields(ours, label))):
                raise WrongVersion(
                    f"this call of {call.name} could erase the field {field!r}, which {words.own} has read "
                    f"but its class {label} does not have. {words.remedy}",
                    is_outdated=True,
                )
        translations = self._member(member).calls
        if call.name not in translations:
            translations[call.name] = Translation(_as_tuple(theirs), _as_tuple(ours))
        try:
            _check_parameters(arguments, theirs, ours)
            translated = _translated(call, arguments, translations[call.name])
        except Untranslatable as error:
            raise WrongVersion(
                f"{words.other}'s class would misread this call of {call.name}: {error}", is_outdated=True
            ) from None
        if not writes:
            _check_query(translated, translations[call.name], member, words)
        names = other_names(theirs, ours, len(call.arguments))
        check_names_across(member.version or 0, self._version, call.name, names)
        self._note_other_names(call.name, names)
        if call.shape:
            return encode_decoded(replace(translated, shape=translated_shape(theirs)))
        return data if call is whole else encode_decoded(call)

    def check_result_type(self, name: str, member: ClassSchema) -> None:
        """Refuse a command that would take effect, and then certainly fail its caller."""
        known = self._member(member).unreadable
        if name not in known:
            ours, theirs = self._own.results.get(name), member.results.get(name)
            if ours is None or theirs is None:
                return
            known[name] = why_unreadable(ours, theirs)
        if known[name]:
            raise WrongVersion(
                f"this call of {name} was not executed, because its caller cannot read the result of "
                f"{self._words.other}'s code: {known[name]}. {self._words.remedy}"
            )

    def translate_result(self, data: bytes, result: bytes, member: ClassSchema) -> bytes:
        """Return a result as this client has to decode it, and note the fields that it loses.

        Raises:
            UnreadableResult: This client would misread the result.
        """
        name = decode_call(data).name
        if not result or (translation := self._for_results(name, member)) is None:
            return result
        pruned = result_without_defaults(result, result_types(self._own, name) or [], translation.written)
        plain, details = split_result(pruned)
        try:
            translated, details = translation.rewrite(plain, details)
        except Untranslatable as error:
            text = f"{name} ran, but {self._words.own} would misread its result: {error}"
            raise UnreadableResult(text, plain) from None
        for each in translation.dropped(translated):
            self._note_dropped(name, each.label, each.field)
        if not translation.is_needed and pruned is result:
            return result
        if details is not None:
            details = replace(details, tagged=bytes(translated) if details.tagged else b"")
            translated = result[:1] + encode_value((msgspec.Raw(translated), details))
        digests = self._member(member).digests
        if len(digests) >= _DIGESTS_MAX:
            digests.clear()
        digests[digest(data), digest(bytes(translated))] = digest(result)
        return bytes(translated)

    def translate_digest(self, data: bytes, known: bytes, member: ClassSchema) -> bytes:
        """Return `Wait.known` for the member. If it cannot be translated, the wait ends at once."""
        translation = self._for_results(decode_call(data).name, member)
        if not known or translation is None:
            return known
        otherwise = bytes(len(known)) if translation.is_needed else known
        return self._member(member).digests.get((digest(data), known), otherwise)

    def _note_other_names(self, method: str, names: list[tuple[str, str]]) -> None:
        """Warn of a parameter that may be replaced. Only the member's code could tell that from a rename."""
        for meant, name in names:
            if (method, meant) not in self._reported:
                self._reported.add((method, meant))
                _log.warning(
                    "%s's class takes the argument %r of %s as %.100r: unless that parameter was only "
                    "renamed, it gets a wrong value. %s",
                    *(self._words.other, meant, method, name, self._words.remedy),
                )

    def _note_dropped(self, name: str, label: str, field: str) -> None:
        self._dropped[label] = field
        if (label, field) not in self._reported and len(self._reported) < _REPORTS_MAX:
            self._reported.add((label, field))
            _log.warning(
                "a result of %s has the field %.100r, which %s's class %s lacks and ignores. %s",
                *(name, field, self._words.own, label, self._words.remedy),
            )

    def _for_results(self, name: str, member: ClassSchema) -> Translation | None:
        translations = self._member(member).results
        if name not in translations:
            ours, theirs = result_types(self._own, name), result_types(member, name)
            if ours is None or theirs is None:
                return None
            translations[name] = Translation(ours, theirs)
        return translations[name]


def _as_tuple(parameters: Types) -> Types:
    """Return the types of a method's parameters without their names, which are no part of a call."""
    return [Node("tuple", parameters[0].inner), *parameters[1:]]


def _check_parameters(arguments: bytes, theirs: Types, ours: Types) -> None:
    """Raise `Untranslatable` if the member's method has its parameters in another order."""
    for each in mismatches(arguments, [replace(theirs[0], inner=[])], [replace(ours[0], inner=[])]):
        if each.problem is Problem.MISREAD:
            raise Untranslatable(each.text)


def _check_query(call: Call, translation: Translation, member: ClassSchema, words: _Words) -> None:
    """Raise `WrongVersion` if a query has a value that the member lacks. It only checks commands for that."""
    theirs, problem = member.parameters[call.name][0], ""
    if not len(theirs.required) <= len(call.arguments) <= len(theirs.names):
        problem = f"it takes {len(theirs.required)} to {len(theirs.names)} arguments"
    elif call.defaults is not None:
        dropped = translation.dropped(encode_value(call.arguments))
        lost = (each for each in dropped if not is_listed(member.retired, each.label, each.field))
        problem = next((each.text for each in lost), "")
    if problem:
        raise WrongVersion(
            f"{words.other}'s class cannot answer this call of {call.name}: {problem}. {words.remedy}"
        )


def _translated(call: Call, arguments: bytes, translation: Translation) -> Call:
    given = Details({place: each for place, each in enumerate(call.details or ()) if each is not None})
    rewritten, found = translation.rewrite(arguments, given)
    if found is given:
        return call
    inner = (found and found.inner) or {}
    details = [inner.get(place) for place in range(len(call.arguments))] if call.details else None
    # A retry may go to a member with yet another class, which has to know it as the same command.
    original = call.original or (0 if rewritten == arguments else checksum_of(call))
    return replace(call, arguments=Encoded(rewritten).items, details=details, original=original)


def _without_fields(types: Types, label: str) -> Types:
    """Return types for which every instance of a class is a mismatch, to find such instances in a value."""
    return [Node(each.kind, label=label) if each.label == label else each for each in types]
