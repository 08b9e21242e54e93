"""Makes files on Windows behave as they do on Unix. This module cannot be imported on other systems.

Python's own functions do not suffice: nobody can rename or delete a file that they have opened, and they can
neither read at an offset nor open a directory. So every file is opened with `FILE_SHARE_DELETE`. A rename
that cannot replace an open file is repeated with POSIX semantics, which NTFS has since Windows 10.

The callers have to mind three more rules of Windows:

- A directory cannot replace another one, or be renamed while one of its files is open. So a restore closes
  everything before it moves directories to unused names.
- SQLite commits by deleting its journal, and would roll back if the journal reappeared. So the copies of a
  database keep their journal in memory.
- If another program forbids writes to a file, SQLite opens it read-only, without an error or a retry. So the
  database, and its `-wal` and `-shm` files, are opened for writing before SQLite opens them.
"""

import ctypes
import errno
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from ctypes import byref
from ctypes.wintypes import BOOL, DWORD, HANDLE, INT, LARGE_INTEGER, LPCWSTR, LPVOID
from pathlib import Path
from typing import Any

if sys.platform != "win32":  # This also makes a type checker skip the rest on other systems.
    raise ImportError("this module is only for Windows")

import msvcrt

DELETED = ".oarlock-deleted"
"""The suffix that a deleted file has for as long as any program keeps it open."""

_GENERIC_READ, _GENERIC_WRITE, _DELETE, _FILE_ADD_SUBDIRECTORY = 0x8000_0000, 0x4000_0000, 0x1_0000, 4
_ACCESS = {os.O_RDONLY: _GENERIC_READ, os.O_WRONLY: _GENERIC_WRITE, os.O_RDWR: _GENERIC_READ | _GENERIC_WRITE}
_SHARE_READ_WRITE_DELETE = 7
_CREATE_NEW, _CREATE_ALWAYS, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 2, 3, 4
_NORMAL, _OPEN_REPARSE_POINT, _BACKUP_SEMANTICS, _DELETE_ON_CLOSE = 0x80, 0x20_0000, 0x200_0000, 0x400_0000
_FLAG_WRITE_THROUGH = 0x8000_0000
_REPLACE_EXISTING, _POSIX_SEMANTICS, _WRITE_THROUGH = 1, 2, 8
_FAIL_IMMEDIATELY, _EXCLUSIVE_LOCK = 1, 2
_FILE_RENAME_INFO, _FILE_END_OF_FILE_INFO, _FILE_RENAME_INFO_EX = 3, 6, 22
_INVALID_HANDLE = HANDLE(-1).value

_INVALID_FUNCTION, _ACCESS_DENIED, _SHARING_VIOLATION, _LOCK_VIOLATION, _HANDLE_EOF = 1, 5, 32, 33, 38
_HANDLE_DISK_FULL, _NOT_SUPPORTED, _INVALID_PARAMETER, _DIR_NOT_EMPTY = 39, 50, 87, 145
_USER_MAPPED_FILE, _DISK_QUOTA_EXCEEDED = 1224, 1295
_DEVICE_ERRORS = range(20, 32)
"""The errors of a failing disk, such as `ERROR_CRC`. Python would make a `PermissionError` of them."""

HELD = frozenset({_SHARING_VIOLATION, _LOCK_VIOLATION, _USER_MAPPED_FILE})
"""The errors which say that another program has a file open. The call has had no effect."""
POSSIBLY_HELD = HELD | {_ACCESS_DENIED, _DIR_NOT_EMPTY}
"""The same for a rename or a deletion, where an open file looks like a lack of permission."""

_LOCKED_BYTE = 1 << 30
"""The byte that `try_lock` locks. Nobody else can read it, so it lies far beyond the content."""
_PIECE_BYTES_MAX = 16 << 20
"""The size of one read or write is a 32-bit number, and a very large one can exhaust the kernel's memory."""


class _Overlapped(ctypes.Structure):
    _fields_ = (
        ("internal", LPVOID),
        ("internal_high", LPVOID),
        ("offset", ctypes.c_uint64),
        ("event", HANDLE),
    )


_kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)  # `ctypes.windll` is shared with other libraries.


def _function(name: str, result: Any, *arguments: Any) -> Any:
    function = getattr(_kernel32, name)
    function.restype, function.argtypes = result, arguments
    return function


_create_file = _function("CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
_close_handle = _function("CloseHandle", BOOL, HANDLE)
_read_file = _function("ReadFile", BOOL, HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
_write_file = _function("WriteFile", BOOL, HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
_flush_file_buffers = _function("FlushFileBuffers", BOOL, HANDLE)
_set_information = _function("SetFileInformationByHandle", BOOL, HANDLE, INT, LPVOID, DWORD)
_move_file = _function("MoveFileExW", BOOL, LPCWSTR, LPCWSTR, DWORD)
_lock_file = _function("LockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
_unlock_file = _function("UnlockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, LPVOID)


def _last_error(path: Path | None = None, target: Path | None = None) -> OSError:
    code = ctypes.get_last_error()
    text = ctypes.FormatError(code).rstrip(".")
    error = OSError(0, text, path and str(path), code, target and str(target))
    if code in (_HANDLE_DISK_FULL, _DISK_QUOTA_EXCEEDED):
        error.errno = errno.ENOSPC
    elif code in _DEVICE_ERRORS or error.errno == errno.EINVAL:  # Callers take EINVAL for "not supported".
        error = OSError(errno.EIO, text, error.filename, None, error.filename2)
        error.winerror = code
    return error


def _name(path: Path) -> str:
    if "\0" in (name := os.fspath(path)):  # Windows would ignore the rest.
        raise ValueError("embedded null character")
    return name


def _open_handle(path: Path, access: int, disposition: int, flags: int) -> int:
    handle: int = _create_file(_name(path), access, _SHARE_READ_WRITE_DELETE, None, disposition, flags, None)
    if handle == _INVALID_HANDLE:
        raise _last_error(path)
    return handle


@contextmanager
def _opened(path: Path, access: int, flags: int) -> Iterator[int]:
    handle = _open_handle(path, access, _OPEN_EXISTING, flags)
    try:
        yield handle
    finally:
        _close_handle(handle)


def open_descriptor(path: Path, flags: int) -> int:
    """Like `os.open`, in binary mode. The file can be renamed and deleted while it is open."""
    if not flags & os.O_CREAT:
        disposition = _OPEN_EXISTING
    elif flags & os.O_EXCL:
        disposition = _CREATE_NEW
    else:
        disposition = _CREATE_ALWAYS if flags & os.O_TRUNC else _OPEN_ALWAYS
    handle = _open_handle(path, _ACCESS[flags & (os.O_WRONLY | os.O_RDWR)], disposition, _NORMAL)
    try:
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    except OSError:
        _close_handle(handle)
        raise


def pread(fd: int, size: int, offset: int) -> bytes:
    """Like `os.pread`. The offset is part of the call, so threads can share a descriptor."""
    buffer, count = ctypes.create_string_buffer(min(size, _PIECE_BYTES_MAX)), DWORD()
    at = _Overlapped(offset=offset)
    if _read_file(msvcrt.get_osfhandle(fd), buffer, len(buffer), byref(count), byref(at)):
        return ctypes.string_at(buffer, count.value)
    if ctypes.get_last_error() == _HANDLE_EOF:
        return b""
    raise _last_error()


def pwrite(fd: int, data: bytes, offset: int) -> int:
    """Like `os.pwrite`."""
    piece, count = bytes(data[:_PIECE_BYTES_MAX]), DWORD()
    at = _Overlapped(offset=offset)
    if not _write_file(msvcrt.get_osfhandle(fd), piece, len(piece), byref(count), byref(at)):
        raise _last_error()
    return count.value


def ftruncate(fd: int, size: int) -> None:
    """Like `os.ftruncate`, which would extend the file by writing zeros in small pieces."""
    end = LARGE_INTEGER(size)
    if not _set_information(msvcrt.get_osfhandle(fd), _FILE_END_OF_FILE_INFO, byref(end), ctypes.sizeof(end)):
        raise _last_error()


def sync(fd: int) -> None:
    """Flush a file to disk. It has to be open for writing.

    `os.fsync` does the same, but reports every failure as a bad descriptor, which hides the cause.
    """
    if not _flush_file_buffers(msvcrt.get_osfhandle(fd)):
        raise _last_error()


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable, if its file system can do that. A network share may not."""
    try:
        handle = _open_handle(path, _GENERIC_WRITE, _OPEN_EXISTING, _BACKUP_SEMANTICS)
    except PermissionError:  # In the root of a drive, a user may only create directories.
        handle = _open_handle(path, _FILE_ADD_SUBDIRECTORY, _OPEN_EXISTING, _BACKUP_SEMANTICS)
    try:
        unsupported = (_INVALID_FUNCTION, _NOT_SUPPORTED, _INVALID_PARAMETER)
        if not _flush_file_buffers(handle) and ctypes.get_last_error() not in unsupported:
            raise OSError(errno.EIO, _last_error().strerror, str(path))  # No caller retries this.
    finally:
        _close_handle(handle)


@contextmanager
def kept_renamable(path: Path) -> Iterator[None]:
    """Create a file, and hold the right to rename it. Then nobody can open it in a way that prevents that."""
    with ExitStack() as stack:
        with suppress(OSError):  # Writing or renaming the file reports it.
            stack.callback(_close_handle, _open_handle(path, _DELETE, _OPEN_ALWAYS, _NORMAL))
        yield


def replace(source: Path, target: Path) -> None:
    """Like `os.replace`, and return when the change is on the disk."""
    flags = _WRITE_THROUGH if os.path.isdir(source) else _WRITE_THROUGH | _REPLACE_EXISTING
    if _move_file(_name(source), _name(target), flags):
        return
    error = _last_error(source, target)
    if error.winerror in POSSIBLY_HELD and flags & _REPLACE_EXISTING:
        # Since Windows 10, NTFS can replace a file that is open, if whoever has opened it allows deletion.
        with suppress(OSError), _opened(source, _DELETE, _OPEN_REPARSE_POINT | _FLAG_WRITE_THROUGH) as handle:
            if _rename(handle, target, _FILE_RENAME_INFO_EX, _REPLACE_EXISTING | _POSIX_SEMANTICS):
                return
    raise error


def _rename(handle: int, target: Path, kind: int, flags: int) -> bool:
    name = os.path.abspath(target).encode("utf-16-le", "surrogatepass")
    request = ctypes.create_string_buffer(struct.pack("@LPL", flags, 0, len(name)) + name + bytes(8))
    return bool(_set_information(handle, kind, request, len(request)))


def remove(path: Path) -> None:
    """Like `os.unlink`, and free the name at once.

    A deleted file can keep its name until it is closed. Meanwhile it is listed, nobody can open it or create
    another one, and a power cut brings it back. So it gets another name first.
    """
    with _opened(path, _DELETE, _DELETE_ON_CLOSE | _OPEN_REPARSE_POINT) as handle:
        # If this fails, as it may on a full disk, the file is deleted under its own name.
        _rename(handle, path.with_name(os.urandom(6).hex() + DELETED), _FILE_RENAME_INFO, 0)


def try_lock(fd: int) -> bool:
    """Lock a file until `unlock` or the end of the process. Return False if it is locked already."""
    at = _Overlapped(offset=_LOCKED_BYTE)
    if _lock_file(msvcrt.get_osfhandle(fd), _EXCLUSIVE_LOCK | _FAIL_IMMEDIATELY, 0, 1, 0, byref(at)):
        return True
    if ctypes.get_last_error() == _LOCK_VIOLATION:
        return False
    raise _last_error()


def unlock(fd: int) -> None:
    """Unlock a file now. Closing it does so, too, but Windows does not say how soon."""
    _unlock_file(msvcrt.get_osfhandle(fd), 0, 1, 0, byref(_Overlapped(offset=_LOCKED_BYTE)))
