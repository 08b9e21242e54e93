"""The files in a directory, or below a URL of fsspec. Everything here blocks."""

import errno
import os
import re
import secrets
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from copy import copy
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote, unquote

from oarlock.errors import OarlockError, StorageError, UsageError
from oarlock.host.concurrency.threads import has_greenlets
from oarlock.host.extras import needs_extra
from oarlock.host.files import list_directory, open_binary
from oarlock.host.redaction import without_passwords
from oarlock.library.backup import s3
from oarlock.storage.files import RealFiles, drop_cache
from oarlock.storage.snapshot_file import SYNC_BYTES

Append = Callable[[bytes], object]

_MIB = 1 << 20
_PART_BYTES, _PARTS_MAX = 5 * _MIB, 9000
"""S3 takes at most 10,000 parts, of at least this size. An upload holds a few copies of one in memory."""
_COPY_BYTES_MAX = 5 << 30
"""S3 copies no larger file in one request."""
_SECRETS = re.compile(r"(?<=://)[^?#]*:.*(?=@)|(?<=://)[^/]*(?=@)|(?<=\?).+")
_REASON_CHARACTERS_MAX = 300


class StoreFailure(StorageError):
    """The store has failed, which says nothing about the backups in it."""


def is_url(location: str) -> bool:
    return "://" in location and not location.startswith("file://")


def shown(location: str) -> str:
    """Return a location without the user, the password and the query of a URL."""
    return _SECRETS.sub("***", location) if is_url(location) else location


def resolved(location: str, base: Path) -> str:
    """Return an absolute path, or a URL whose driver is installed. Raises `UsageError`."""
    if is_url(location):
        _driver_of(location)
        return location
    path = location.removeprefix("file://")
    if mistyped := re.match(r"""["']?\w{2,}:""", path):  # `Path` drops one of a URL's slashes.
        raise UsageError(f"{mistyped[0]}…: write a URL as a string with ://, or a directory as ./NAME")
    return str((base / os.path.expanduser(path)).absolute())


def check_usable_here(location: str) -> None:
    """Raise `UsageError` if a driver needs a thread for its event loop, which gevent would not give it."""
    if is_url(location) and has_greenlets() and _driver_of(location).async_impl:
        raise UsageError(
            f"the driver for {shown(location)} does not work under gevent: pass shared=True, and define the "
            "class in a module that does not monkey-patch; or write the backups to a directory"
        )


def _driver_of(url: str) -> Any:
    try:
        import fsspec

        return fsspec.get_filesystem_class(re.split("::|://", url)[0])
    except (ImportError, ValueError) as error:
        raise UsageError(
            f"{shown(url)}: {error}. {needs_extra('A URL', 'backups')}. Also install fsspec's driver for it, "
            "such as s3fs"
        ) from None


@contextmanager
def reporting(location: str, action: str) -> Iterator[None]:
    """Turn whatever a driver raises into a `StoreFailure` without credentials."""
    try:
        yield
    except OarlockError:
        raise
    except BaseException as error:  # Rust's panics are no `Exception`, and this thread gets no Ctrl-C.
        reason = _without_secrets_of(location, f"{type(error).__name__}: {error}")
        reason = re.sub(r"\?\S+", "", without_passwords(" ".join(reason.split())))[:_REASON_CHARACTERS_MAX]
        if isinstance(error, OSError) and error.errno == errno.EROFS:
            reason += ". Under systemd, add this directory to the unit's ReadWritePaths"
        raise StoreFailure(f"{shown(location)}: cannot {action}: {reason}") from None


def _without_secrets_of(location: str, text: str) -> str:
    """Hide a URL's secrets in a text, also in pieces: a driver splits the URL at each delimiter in them."""
    for secret in _SECRETS.findall(location):
        for whole in filter(None, (secret, secret.partition(":")[2])):
            for spelling in (whole, unquote(whole), quote(whole, safe="")):
                text = text.replace(spelling, "***")
        for piece in filter(None, re.split(r"[/:@?#\[\]]", secret)):
            for spelling in (piece, unquote(piece), quote(piece)):
                # A short piece may also be a part of an ordinary word.
                text = re.sub(rf"(?<![a-z]){re.escape(spelling)}(?![a-z])", "***", text, flags=re.IGNORECASE)
    return text


class Place(Protocol):
    """The files in one folder. The methods raise whatever their driver does."""

    def names(self) -> list[str]:
        """List the files, never from a cache."""

    def size(self, name: str) -> int: ...

    def read(self, name: str, offset: int, size: int) -> bytes: ...

    def create(self, name: str, size: int) -> AbstractContextManager[Append]:
        """Write a file of about this size durably. After a failure, a part of it may exist."""

    def put(self, name: str, data: bytes) -> None:
        """Write a small file durably and atomically. A failure may leave `NAME.RANDOM.tmp`."""

    def rename(self, name: str, new_name: str) -> None:
        """Give a file a new name, atomically. It may keep the old one as well."""

    def remove(self, name: str) -> None: ...

    def folder(self, name: str) -> Place:
        """Return the files in a folder, which is created with the first. It shares this connection."""

    def remove_if_empty(self) -> None:
        """Remove this folder, unless it has files."""

    def close(self) -> None:
        """Disconnect, so that a call in another thread fails, if the driver allows. This does not block."""


def place_at(location: str) -> Place:
    """Return the place for a result of `resolved`. This may connect to it."""
    return _Url(location) if is_url(location) else _Directory(Path(location))


def _put_and_rename(place: Place, name: str, data: bytes) -> None:
    temporary = f"{name}.{secrets.token_hex(8)}.tmp"
    try:
        with place.create(temporary, len(data)) as append:
            append(data)
        place.rename(temporary, name)
    except Exception:
        with suppress(Exception):  # Otherwise, each attempt on a full disk would leave a file.
            place.remove(temporary)
        raise


class _Directory:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._files = RealFiles()

    def names(self) -> list[str]:
        if not os.path.lexists(self._path):
            self._path.parent.stat()  # A share that is not mounted must not look empty.
            return []
        return list_directory(self._path)

    def size(self, name: str) -> int:
        return (self._path / name).stat().st_size

    def read(self, name: str, offset: int, size: int) -> bytes:
        with open_binary(self._path / name, "rb") as file:
            file.seek(offset)
            return file.read(size)

    @contextmanager
    def create(self, name: str, size: int) -> Iterator[Append]:
        with suppress(FileExistsError):
            self._path.mkdir()
            self._files.sync_dir(self._path.parent)
        (self._path / name).touch(0o600, exist_ok=False)
        file, end = self._files.open(self._path / name), 0

        def append(data: bytes) -> None:
            nonlocal end
            file.pwrite(data, end)
            end += len(data)
            if end % SYNC_BYTES < len(data):  # One large sync would stall a log on the same disk.
                file.fdatasync()
                drop_cache(file, end)

        try:
            yield append
            file.fdatasync()
            drop_cache(file, end)  # The verification has to read what was stored.
        finally:
            file.close()

    def put(self, name: str, data: bytes) -> None:
        _put_and_rename(self, name, data)

    def rename(self, name: str, new_name: str) -> None:
        self._files.rename(self._path / name, self._path / new_name)
        self._files.sync_dir(self._path)

    def remove(self, name: str) -> None:
        self._files.remove(self._path / name)

    def folder(self, name: str) -> Place:
        return _Directory(self._path / name)

    def remove_if_empty(self) -> None:
        with suppress(OSError):
            self._path.rmdir()

    def close(self) -> None:
        """Nothing stays open between two calls."""


class _Url:
    """The name "" stands for the URL itself."""

    def __init__(self, url: str) -> None:
        from fsspec.core import url_to_fs

        options: dict[str, object] = {"skip_instance_cache": True}
        if s3.is_s3fs(_driver_of(url)):
            s3.check_url(url)
            options["loop"] = s3.own_loop()
        self._system: Any
        self._system, self._root = url_to_fs(url, **options)
        self._is_s3fs = s3.is_s3fs(type(self._system))
        self._is_sftp = "sftp" in self._system.protocol
        if self._is_s3fs:
            s3.adapt(self._system)
        self._has_buckets = not self._root.startswith("/")

    def _path(self, name: str) -> str:
        return f"{self._root.rstrip('/')}/{name}" if name else str(self._root)

    def names(self) -> list[str]:
        if re.search(r"[*?\[]", self._root):  # fsspec would move and delete whatever matches.
            raise ValueError("its path must not contain a wildcard or a query")
        self._system.invalidate_cache()
        with suppress(FileNotFoundError):
            if paths := self._system.ls(self._root, detail=False):
                return [each.rpartition("/")[2] for each in paths]
        if self._has_buckets:  # A mistyped bucket must not look empty.
            with suppress(PermissionError):  # The key may be limited to its prefix.
                if self._is_s3fs:
                    s3.check_bucket(self._system, self._root)
                else:
                    self._system.info(self._root.partition("/")[0])
        return []

    def size(self, name: str) -> int:
        self._system.invalidate_cache()
        return int(self._system.size(self._path(name)))

    def read(self, name: str, offset: int, size: int) -> bytes:
        data: bytes = self._system.cat_file(self._path(name), start=offset, end=offset + size)
        if len(data) > size:
            raise OSError("the server cannot send a part of a file: download it first")
        return data

    @contextmanager
    def create(self, name: str, size: int) -> Iterator[Append]:
        from fsspec.spec import AbstractBufferedFile

        if not self._has_buckets:
            self._system.makedirs(self._root, exist_ok=True)
        part_bytes = max(_PART_BYTES, (size // _PARTS_MAX // _MIB + 1) * _MIB)
        if self._is_sftp:
            # It has no parts. A buffer would hide its progress, and paramiko cannot close a file whose buffer
            # it fails to flush: its finalizer would try again, and print a traceback.
            part_bytes = 0
        with self._system.open(self._path(name), "wb", block_size=part_bytes) as file:
            try:
                yield file.write
            except StoreFailure:  # The upload was abandoned, and closing the file would complete it.
                if isinstance(file, AbstractBufferedFile):
                    file.closed = True
                raise

    def put(self, name: str, data: bytes) -> None:
        if self._is_s3fs:  # An object only appears once it is complete, so one request is enough.
            self._system.pipe_file(self._path(name), data)
        else:
            _put_and_rename(self, name, data)

    def rename(self, name: str, new_name: str) -> None:
        if self._is_s3fs and self.size(name) <= _COPY_BYTES_MAX:
            # s3fs would copy a large file in parts, which some servers cannot do.
            bucket, _, key = self._path(new_name).partition("/")
            self._system.call_s3("copy_object", Bucket=bucket, Key=key, CopySource=self._path(name))
        else:
            self._system.mv(self._path(name), self._path(new_name))

    def remove(self, name: str) -> None:
        self._system.rm_file(self._path(name))

    def folder(self, name: str) -> Place:
        inner = copy(self)
        inner._root = self._path(name)
        return inner

    def remove_if_empty(self) -> None:
        if not (self._has_buckets or self.names()):  # In a bucket, a folder ends with its last file.
            with suppress(OSError):
                self._system.rmdir(self._root)

    def close(self) -> None:
        if self._is_s3fs:
            s3.disconnect(self._system)
        elif self._is_sftp:  # paramiko has no time limit of its own.
            self._system.client.close()
