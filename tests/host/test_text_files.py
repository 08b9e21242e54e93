from __future__ import annotations

import codecs

import pytest

from oarlock.errors import UsageError
from oarlock.host.text_files import decode_text, read_text

TEXT = 'name = "käse"\nother = 1\n'


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        codecs.BOM_UTF16_LE + TEXT.encode("utf-16-le"),
        codecs.BOM_UTF16_BE + TEXT.replace("\n", "\r\n").encode("utf-16-be"),
        codecs.BOM_UTF32_LE + TEXT.encode("utf-32-le"),
    ],
    ids=["plain", "mark", "crlf", "cr", "utf-16-le", "utf-16-be-crlf", "utf-32"],
)
def test_a_text_is_the_same_however_it_was_saved(tmp_path, data):
    (tmp_path / "a").write_bytes(data)
    assert read_text(tmp_path / "a") == TEXT


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (TEXT.encode("latin-1"), "input: line 1 is not UTF-8: save"),
        (("a = 1\n" + TEXT).encode("cp1252"), "line 2 is not UTF-8"),
        (TEXT.encode("utf-16-le"), "UTF-16 without a byte-order mark|is not UTF-8"),
        ("plain".encode("utf-16-be"), "UTF-16 without a byte-order mark"),
        (codecs.BOM_UTF16_LE + b"odd", "it is not UTF-16-LE"),
    ],
)
def test_data_that_is_not_text_is_refused_with_the_cause(data, why):
    with pytest.raises(UsageError, match=why):
        decode_text(data, "input")


def test_the_error_for_an_unreadable_file_names_it(tmp_path):
    with pytest.raises(UsageError, match=r"missing: No such file or directory"):
        read_text(tmp_path / "missing")
    with pytest.raises(UsageError, match=r"Is a directory"):
        read_text(tmp_path)
    with pytest.raises(UsageError, match="not a valid file name"):
        read_text("a\0b")
