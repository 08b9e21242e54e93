"""Checks that a PEM file has the expected kind of content, and hands it to OpenSSL."""

import os
import re
from base64 import encodebytes
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from oarlock.errors import UsageError
from oarlock.host.text_files import read_small_file

_BEGIN = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----\s*$", re.MULTILINE)
_INDENTED = re.compile(rb"^(\xef\xbb\xbf)?[ \t]+-----BEGIN ", re.MULTILINE)
"""OpenSSL silently skips such a block, for example one authority of several. It allows a byte-order mark."""
_LONE_CR = re.compile(rb"\r[^\r\n]")
"""OpenSSL does not end a line there, so it can skip a block, too."""
_BINARY = re.compile(rb"\x30[\x80-\x84]")
"""The first bytes of DER files and PKCS #12 archives: an ASN.1 sequence."""


class PemType(msgspec.Struct, frozen=True):
    """A kind of PEM content, such as a certificate or a private key."""

    what: str
    labels: tuple[str, ...]
    """Suffixes of the PEM labels that mark this kind of content."""


CERTIFICATE = PemType("a certificate", ("CERTIFICATE",))
KEY = PemType("a private key", ("PRIVATE KEY",))
PUBLIC_KEY = PemType("a public key or a certificate", ("PUBLIC KEY", "CERTIFICATE"))
AUTHORITIES = PemType("certificates of authorities", ("CERTIFICATE",))
REVOKED = PemType("lists of revoked certificates", ("X509 CRL",))


class Source(str):
    """Stands where the path of a PEM file is expected, for content that is not simply that of a file.

    The string names the source in messages.
    """

    def pem(self) -> str:
        """Return the current content. Raises `UsageError`."""
        raise NotImplementedError


@contextmanager
def checked_path(file: str, content: PemType) -> Iterator[str]:
    """Yield a path at which OpenSSL can read the content of `file`. Raises like `read`."""
    data = read(file, content)
    if isinstance(file, Source) or not os.path.isfile(file):  # A pipe can be read only once.
        with as_file(data) as path:
            yield path
    else:
        yield file


@contextmanager
def as_file(text: bytes) -> Iterator[str]:
    """Yield a path at which OpenSSL can read this content: in memory where the system allows it."""
    if hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):
        with open(os.memfd_create("pem"), "wb", buffering=0) as copy:
            copy.write(text)
            yield f"/proc/self/fd/{copy.fileno()}"
    else:
        from oarlock.host.temporary import temporary_directory  # It is slow to import, and Linux needs none.

        with temporary_directory("certificates") as directory:
            path = Path(directory, "copy.pem")
            path.write_bytes(text)
            yield str(path)


def read(file: str, content: PemType) -> bytes:
    """Return the content of a PEM file.

    Raises:
        UsageError: the file cannot be read, or has the wrong kind of content. The message names the cause.
    """
    if isinstance(file, Source):  # A string in TOML may be indented like the lines around it.
        data = "".join(f"{line.strip()}\n" for line in file.pem().splitlines()).encode()
    else:
        data = read_small_file(file)
    if content is REVOKED and _BINARY.match(data):  # authorities publish DER, and etcd reads both
        return b"-----BEGIN X509 CRL-----\n" + encodebytes(data) + b"-----END X509 CRL-----\n"
    if _INDENTED.search(data):
        raise UsageError(f"{file} is indented: remove the white space at the start of its lines")
    labels = [label.decode() for label in _BEGIN.findall(data)]
    if not any(label.endswith(content.labels) for label in labels):
        raise UsageError(
            f"{file} does not hold {content.what} in PEM format: {_describe_content(data, labels)}"
        )
    if _LONE_CR.search(data):
        raise UsageError(f"{file} has lines that end with CR alone: save it with LF or CRLF line ends")
    if content is KEY and b"ENCRYPTED" in data:
        raise UsageError(
            f"{file} is encrypted: save it without a password with `openssl pkey -in {file} -out …`"
        )
    return data


def _describe_content(data: bytes, labels: list[str]) -> str:
    if labels:
        return f"it holds {', '.join(dict.fromkeys(labels))}"
    if _BINARY.match(data):
        return "it is binary (DER or PKCS #12): convert it with `openssl x509 -inform der`, pkey or pkcs12"
    return "it has no line like -----BEGIN …-----, or is not saved as UTF-8 with LF or CRLF line ends"
