"""Reads PEM files even if they are in UTF-16, are indented, or have non-Unix line endings.

OpenSSL silently skips what it does not recognise, so it would ignore an indented certificate in a CA bundle.
This module therefore gives OpenSSL a normalized copy of any irregularly formatted file: in memory where the
system allows it, and otherwise in a private directory, for as long as OpenSSL reads it.
"""

from __future__ import annotations

import os
import re
from base64 import encodebytes
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from oarlock.errors import UsageError
from oarlock.host.text_files import marked_encoding

_BEGIN = re.compile(rb"^-----BEGIN ([A-Z0-9 ]+)-----$", re.MULTILINE)
_BLOCK = re.compile(rb"^-----BEGIN .*?^-----END ", re.MULTILINE | re.DOTALL)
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
def clean(file: str, content: PemType) -> Iterator[str]:
    """Yield the path of a PEM file with the content of `file`, normalized for OpenSSL if necessary.

    Raises like `read`.
    """
    text = read(file, content)
    is_on_disk = not isinstance(file, Source)
    if is_on_disk and _BLOCK.findall(text) == _BLOCK.findall(_bytes(file).replace(b"\r\n", b"\n")):
        yield file
    else:
        with as_file(text) as path:
            yield path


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
    """Return the content of a PEM file, normalized so that any library can parse it.

    Raises:
        UsageError: the file cannot be read, or has the wrong kind of content. The message names the cause.
    """
    data = _bytes(file)
    text = _cleaned(data, content)
    labels = [label.decode() for label in _BEGIN.findall(text)]
    if not any(label.endswith(content.labels) for label in labels):
        raise UsageError(
            f"{file} does not hold {content.what} in PEM format: {_describe_content(data, labels)}"
        )
    if content is KEY and b"ENCRYPTED" in text:
        raise UsageError(
            f"{file} is encrypted: save it without a password with `openssl pkey -in {file} -out …`"
        )
    return text


def _bytes(file: str) -> bytes:
    if isinstance(file, Source):
        return file.pem().encode()
    try:
        return Path(file).read_bytes()
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}") from None


def _cleaned(data: bytes, content: PemType) -> bytes:
    if content is REVOKED and _BINARY.match(data):  # authorities publish DER, and etcd reads both
        return b"-----BEGIN X509 CRL-----\n" + encodebytes(data) + b"-----END X509 CRL-----\n"
    mark, encoding = marked_encoding(data)
    if mark:
        data = data[len(mark) :].decode(encoding, "replace").encode()
    return b"".join(line.strip() + b"\n" for line in data.splitlines())


def _describe_content(data: bytes, labels: list[str]) -> str:
    if labels:
        return f"it holds {', '.join(dict.fromkeys(labels))}"
    if _BINARY.match(data):
        return "it is binary (DER or PKCS #12): convert it with `openssl x509 -inform der`, pkey or pkcs12"
    return "it has no line like -----BEGIN …-----"
