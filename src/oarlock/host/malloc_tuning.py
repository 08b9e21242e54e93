"""Tunes glibc's malloc to keep freed memory for reuse, and to give it back after a large deletion."""

_OPTIONS = {
    -1: 32 << 20,  # M_TRIM_THRESHOLD: bytes of free memory that an arena keeps
    -3: 16 << 20,  # M_MMAP_THRESHOLD: allocations of this size or more use mmap
    -8: 1,  # M_ARENA_MAX: a worker thread that loads a state reuses what the event loop has freed
}
"""Parameters of mallopt, numbered as in glibc's malloc.h."""


def keep_freed_memory() -> None:
    """Let this process keep up to 32 MiB of freed memory, if its C library is glibc.

    By default, glibc trims an arena once 128 KiB at its top are free. Large allocations after a trim cause
    page faults, which dominate the cost of copying a snapshot in chunks. Call this before any thread
    is started.
    """
    import ctypes  # imported late, to speed up `oarlock --help`

    try:
        set_option = ctypes.CDLL(None).mallopt
    except OSError, AttributeError, TypeError:
        return  # another system or C library
    for number, value in _OPTIONS.items():
        set_option(number, value)


def raise_mmap_threshold() -> None:
    """Let asyncio's read buffers come from the heap, without overriding the settings of an application.

    asyncio allocates 256 KiB for each read from a socket. glibc maps and unmaps a block of that size every
    time, until the process has freed a larger one.
    """
    block = bytes(1 << 20)
    del block


def return_freed_memory() -> None:
    """Give the free pages in the middle of the heap back to the system, if the C library is glibc. Blocks."""
    import ctypes

    try:
        trim = ctypes.CDLL(None).malloc_trim
    except OSError, AttributeError, TypeError:
        return  # another system or C library
    trim(ctypes.c_size_t(0))
