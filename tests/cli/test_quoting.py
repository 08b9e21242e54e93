"""Quoted byte strings and words, in Go's and etcdctl's syntax."""

import pytest

from oarlock.cli.quoting import in_hex, quoted, unquoted, words


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"plain", '"plain"'),
        (b'a"b\\c', r'"a\"b\\c"'),
        (b"\0\x07\n\x7f", r'"\x00\a\n\x7f"'),
        ("ü 猫".encode(), '"ü 猫"'),
        (b"\xff\xc3", r'"\xff\xc3"'),
        ("\u200b\U000e0001".encode(), r'"\u200b\U000e0001"'),
    ],
)
def test_unprintable_bytes_are_escaped_and_unescaped(data: bytes, text: str) -> None:
    assert quoted(data) == text
    assert unquoted(text) == data


def test_octal_escapes_are_bytes() -> None:
    assert unquoted(r'"\101\000"') == b"A\0"


def test_a_lone_surrogate_becomes_the_replacement_character_as_in_go() -> None:
    assert unquoted(r'"\ud800"') == "\ufffd".encode()


@pytest.mark.parametrize("text", [r'"C:\xyz"', r'"\u12"', r'"\U00110000"', r'"\400"', r'"\q"', r'"\8"'])
def test_escapes_that_go_lacks_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a valid escape"):
        unquoted(text)


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("put a 1", ["put", "a", "1"]),
        (r'put "two words" "a\"b\n"', ["put", "two words", 'a"b\n']),
        ("put 'as it \\n is' ''", ["put", "as it \\n is", ""]),
        ("  ", []),
    ],
)
def test_a_line_is_split_into_words(line: str, found: list[str]) -> None:
    assert words(line) == found


def test_bytes_are_printed_in_etcdctls_hexadecimal() -> None:
    assert in_hex(b"a1") == rb"\x61\x31"
