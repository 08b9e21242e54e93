import codecs
import os

import pytest

from oarlock.errors import UsageError
from oarlock.host.text_files import FILE_BYTES_MAX, decode_text, read_text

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
    ("data", "cause"),
    [
        *((f"a{end}b{end}é{end}".encode("latin-1"), "line 3 is not UTF-8") for end in ("\n", "\r\n", "\r")),
        (codecs.BOM_UTF8 + b"a\n\xe9\n", "line 2 is not UTF-8"),
        ("a\nb".encode("utf-16") + b"o", "line 2 is not UTF-16-LE"),
        (bytes(64), "not UTF-8"),
        (b"text" + bytes(64), "not UTF-8"),
    ],
)
def test_data_that_is_not_text_is_refused(data, cause):
    with pytest.raises(UsageError, match=f"input: {cause} text: save .* as UTF-8"):
        decode_text(data, "input")


def test_a_file_may_be_as_large_as_the_limit_and_no_larger(tmp_path):
    (tmp_path / "a").write_bytes(b"#" * FILE_BYTES_MAX)
    assert len(read_text(tmp_path / "a")) == FILE_BYTES_MAX
    os.truncate(tmp_path / "a", FILE_BYTES_MAX + 1)
    with pytest.raises(UsageError, match="a: larger than 16 MiB"):
        read_text(tmp_path / "a")


@pytest.mark.skipif(os.name == "nt", reason="Windows has no endless file")
def test_an_endless_file_is_refused():
    with pytest.raises(UsageError, match="/dev/zero: larger than 16 MiB"):
        read_text("/dev/zero")


def test_the_error_for_an_unreadable_file_names_it(tmp_path):
    with pytest.raises(UsageError, match=r"missing: No such file or directory"):
        read_text(tmp_path / "missing")
    with pytest.raises(UsageError, match=r"Is a directory"):
        read_text(tmp_path)
    with pytest.raises(UsageError, match="not a valid file name"):
        read_text("a\0b")
