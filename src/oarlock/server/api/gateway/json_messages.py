"""Converts messages to and from JSON, in the same form as etcd's gateway.

Field names are those of the .proto files; requests may also use camelCase. 64-bit integers are strings, bytes
are base64, enums are names, and fields with default values are omitted. Clients match on error messages, so
the common ones are the same as etcd's.

The protobuf library's own JSON codec is not used: it accepts more than etcd, has different error messages,
and takes five times as long.
"""

import binascii
import json
import re
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Any, Final

import msgspec
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.unknown_fields import UnknownFieldSet

from oarlock.machine.encoding.encoders import encode_json
from oarlock.rpc.grpc import RpcError, StatusCode
from oarlock.server.api.errors import TOO_DEEP
from oarlock.server.kv.protobuf import varint

_SPACE: Final = re.compile(r"[ \t\r\n]*")
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_VALUES_MAX: Final = 100_000
"""Maximum number of JSON values in a request body.

Parsing 100,000 JSON values takes 30 ms. The largest valid transaction has about 50,000 JSON values. Without a
limit, 4 MiB of "[]," would block the event loop for a second, and take 100 MB.
"""
_MESSAGE_VALUES: Final = 10
"""How much each top-level JSON value counts against the limit `_VALUES_MAX`.

A top-level value costs more than a nested one, because it becomes a separate message.
"""
_URL_SAFE: Final = str.maketrans("-_", "+/", " \t\r\n\v\f")
"""Maps the URL-safe base64 alphabet to the standard one, and removes white space from wrapped lines."""
_DIGITS_MAX: Final = 20
"""Maximum length of a 64-bit integer in decimal, including its sign."""
_INTEGERS: Final = {
    FieldDescriptor.TYPE_INT32: ("int32", -(1 << 31), (1 << 31) - 1),
    FieldDescriptor.TYPE_UINT32: ("uint32", 0, (1 << 32) - 1),
    FieldDescriptor.TYPE_INT64: ("int64", -(1 << 63), (1 << 63) - 1),
    FieldDescriptor.TYPE_UINT64: ("uint64", 0, (1 << 64) - 1),
}
"""Maps each integer type in etcd's messages to its name in Go, its minimum and its maximum."""


# ---- Writing


def encode(message: Message) -> bytes:
    """The message as JSON."""
    return encode_plain(_plain(message))


def transcode(kind: type[Message], data: bytes) -> bytes:
    """Convert an encoded protobuf message to JSON, however deeply it is nested."""
    return encode_plain(_plain_of(kind, data))


def _is_repeated(field: Any) -> bool:
    """Ask a field in either way: protobuf 6.31 has added `is_repeated`, and 7 has removed `label`."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)


def _plain_of(kind: type[Message], data: bytes) -> dict[str, Any]:
    try:
        return _plain(kind.FromString(data))
    except DecodeError:
        pass  # protobuf decodes 100 levels, and each transaction takes two: decode this level by itself
    plain: dict[str, Any] = {}
    fields: Any = UnknownFieldSet(Empty.FromString(data))
    for each in fields:
        field: Any = kind.DESCRIPTOR.fields_by_number[each.field_number]
        if field.message_type is None:  # a transaction's only other field is a boolean
            plain |= _plain(kind.FromString(varint(each.field_number << 3) + varint(each.data)))
        elif _is_repeated(field):
            plain.setdefault(field.name, []).append(_plain_of(GetMessageClass(field.message_type), each.data))
        else:
            plain[field.name] = _plain_of(GetMessageClass(field.message_type), each.data)
    return plain


def encode_plain(value: Any) -> bytes:
    """Encode dictionaries, lists and strings as JSON, with Go's escaping, which is safe inside HTML."""
    data = encode_json(value)
    for character, escaped in ((b"<", b"\\u003c"), (b">", b"\\u003e"), (b"&", b"\\u0026")):
        data = data.replace(character, escaped)  # these characters only occur inside strings
    return data


def _plain(message: Message) -> dict[str, Any]:
    plain = {}
    for field, value in message.ListFields():
        name, convert, repeated = _writer(field)
        if convert is not None:
            value = (
                [msgspec.Raw(encode_json(convert(item))) for item in value] if repeated else convert(value)
            )
        elif repeated:
            value = list(value)
        plain[name] = value
    return plain


@cache
def _writer(field: FieldDescriptor) -> tuple[str, Callable[[Any], Any] | None, bool]:
    """Return a field's name, its value converter (if any), and whether the field is repeated."""
    convert: Callable[[Any], Any] | None = None
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        convert = _plain
    elif field.enum_type is not None:
        names = {value.number: value.name for value in field.enum_type.values}
        convert = lambda number: names.get(number, number)  # noqa: E731
    elif field.type in (FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64):
        convert = str
    return field.name, convert, _is_repeated(field)


# ---- Reading


class _JsonNumber(str):
    """A number in JSON, kept as text: large numbers must not lose digits, and errors quote them."""

    __slots__ = ()


def _refused(text: str) -> RpcError:
    return RpcError(StatusCode.INVALID_ARGUMENT, text)


def _too_many_values() -> RpcError:
    return _refused(f"too many values in the request: the limit is {_VALUES_MAX:,}")


def _unexpected(rest: str, where: str) -> RpcError:
    """The error for an unexpected character, worded as in Go."""
    shown = "\\'" if rest[0] == "'" else rest[0]
    return _refused(f"invalid character '{shown}' {where}")


def _constant(name: str) -> None:
    raise _unexpected(name, "looking for beginning of value")


_scan = json.JSONDecoder(
    parse_int=_JsonNumber,
    parse_float=_JsonNumber,
    parse_constant=_constant,
    strict=False,  # strings may contain newlines: `base64` wraps its lines, and shells keep the breaks
).raw_decode


def values(body: bytes) -> Iterator[Any]:
    """Yield the concatenated JSON values in a request body.

    Raises:
        RpcError: INVALID_ARGUMENT, the next value is malformed.
    """
    if sum(map(body.count, (b",", b"[", b"{"))) > _VALUES_MAX:
        raise _too_many_values()
    text = body.decode(json.detect_encoding(body), "replace")  # files may begin with a byte-order mark
    position = _skip_space(text, 0)
    found = 0
    while position < len(text):
        found += _MESSAGE_VALUES
        if found > _VALUES_MAX:
            raise _too_many_values()
        try:
            value, position = _scan(text, position)
        except json.JSONDecodeError as error:
            raise _syntax_error(error) from None
        except RecursionError:
            raise RpcError(*TOO_DEEP) from None
        yield value
        position = _skip_space(text, position)


def _skip_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    return position if match is None else match.end()


def _syntax_error(error: json.JSONDecodeError) -> RpcError:
    rest = error.doc[error.pos :].lstrip()
    if not rest or error.msg.startswith("Unterminated"):
        return _refused("unexpected EOF")
    if error.msg.startswith("Illegal trailing comma"):
        rest = rest[1:].lstrip()  # Go blames the character after the comma.
    where = {
        "Expecting property name enclosed in double quotes": "looking for beginning of object key string",
        "Illegal trailing comma before end of object": "looking for beginning of object key string",
        "Expecting ':' delimiter": "after object key",
        "Expecting ',' delimiter": "after object key:value pair",
    }.get(error.msg, "looking for beginning of value")
    return _unexpected(rest, where)


def fill(message: Message, value: Any) -> None:
    """Set the fields of `message` from a JSON value. Unknown names are ignored.

    Raises:
        RpcError: INVALID_ARGUMENT, a value does not fit its field.
    """
    if value is None:
        return
    if type(value) is not dict:
        raise _mismatch(value, "map[string]json.RawMessage")
    readers = _readers(message.DESCRIPTOR)
    for name, item in value.items():
        reader, preferred = readers.get(name, (None, name))
        if reader is not None and item is not None and (name == preferred or preferred not in value):
            reader(message, item)


@cache
def _readers(kind: Descriptor) -> dict[str, tuple[Callable[[Message, Any], None], str]]:
    """Map each field name to the field's setter and its camelCase name.

    Every field is listed under both its snake_case and its camelCase name.
    """
    return {
        name: (partial(_read_field, field.name, _is_repeated(field), _converter(field)), field.json_name)
        for field in kind.fields
        for name in (field.name, field.json_name)
    }


def _read_field(
    name: str, repeated: bool, convert: Callable[[Any], Any] | None, message: Message, value: Any
) -> None:
    if repeated and type(value) is not list:
        raise _mismatch(value, "[]json.RawMessage")
    if convert is None:
        into = getattr(message, name)
        if repeated:
            for item in value:
                fill(into.add(), item)
        else:
            into.SetInParent()
            fill(into, value)
    elif repeated:
        getattr(message, name).extend([convert(item) for item in value])
    else:
        setattr(message, name, convert(value))


def _converter(field: FieldDescriptor) -> Callable[[Any], Any] | None:
    """The function that converts a JSON value for this field; None for messages."""
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        return None
    if field.enum_type is not None:
        numbers = {value.name: value.number for value in field.enum_type.values}
        return partial(_enum, numbers, field.enum_type.full_name)
    if field.type in _INTEGERS:
        return partial(_integer, *_INTEGERS[field.type])
    return {
        FieldDescriptor.TYPE_BOOL: _boolean,
        FieldDescriptor.TYPE_BYTES: _bytes,
        FieldDescriptor.TYPE_STRING: _text,
    }[field.type]


def _enum(numbers: dict[str, int], name: str, value: Any) -> int:
    if type(value) is not str:
        return _integer(*_INTEGERS[FieldDescriptor.TYPE_INT32], value)
    if value not in numbers:
        shown = json.dumps(json.dumps(value[:100], ensure_ascii=False), ensure_ascii=False)
        raise _refused(f"unknown value {shown} for enum {name}")
    return numbers[value]


def _integer(kind: str, low: int, high: int, value: Any) -> int:
    """Read an integer, which may be written as a number or as a string."""
    if type(value) is str:
        value = value.strip(" \t\r\n")
        if not _NUMBER.fullmatch(value):
            if not value:
                raise _refused("unexpected end of JSON input")
            raise _unexpected(value, "looking for beginning of value")
    elif type(value) is not _JsonNumber:
        raise _mismatch(value, kind)
    try:
        number = int(value[: _DIGITS_MAX + 1])
    except ValueError:
        number = high + 1
    if not low <= number <= high or len(value) > _DIGITS_MAX:
        raise _refused(f"json: cannot unmarshal number {value[:100]} into Go value of type {kind}")
    return number


def _boolean(value: Any) -> bool:
    if type(value) is not bool:
        raise _mismatch(value, "bool")
    return value


def _text(value: Any) -> str:
    if type(value) is not str:
        raise _mismatch(value, "string")
    if value.isascii():
        return value
    return value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")  # replaces lone surrogates


def _bytes(value: Any) -> bytes:
    if type(value) is not str:
        raise _mismatch(value, "[]uint8")
    text = value.translate(_URL_SAFE)
    try:
        return binascii.a2b_base64(text if "=" in text else text + "=" * (-len(text) % 4), strict_mode=True)
    except ValueError:
        wrong = _first_wrong(value.replace("\r", "").replace("\n", ""))
        raise _refused(f"illegal base64 data at input byte {wrong}") from None


def _first_wrong(text: str) -> int:
    """Return the offset at which Go's base64 decoder would report an error in this text."""
    good = re.match("[A-Za-z0-9+/]*", text)
    end = 0 if good is None else good.end()
    if end == len(text):
        return end - end % 4
    if text[end] != "=" or end % 4 < 2:
        return end
    if end % 4 == 3 or end + 1 == len(text):
        return end + 1
    return end + 2 if text[end + 1] == "=" else end


def _mismatch(value: Any, wanted: str) -> RpcError:
    kinds = {bool: "bool", str: "string", _JsonNumber: "number", list: "array", dict: "object"}
    found = kinds.get(type(value), "null")
    return _refused(f"json: cannot unmarshal {found} into Go value of type {wanted}")
