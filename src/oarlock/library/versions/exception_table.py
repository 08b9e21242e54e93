"""`exception_table`: says which instructions each `try` block covers, whichever patch version compiled them.

Python 3.15.0 leaves the jumps that its compiler inserts out of the enclosing block, and 3.15.1 includes them.
Both load each other's `__pycache__`, so even one interpreter can have either table for the same source.
"""

import dis
from itertools import groupby
from types import CodeType

_JUMPS = {"JUMP_BACKWARD", "NOT_TAKEN", *(each for each in dis.opmap if each.startswith("POP_JUMP_IF_"))}
_UNIT_BYTES = 2
_BITS, _CONTINUED, _FIRST = 6, 0x40, 0x80
"""A number is written in groups of bits. The flags mark that a group follows, and that an entry begins."""

type _Handler = tuple[int, int]
"""Where the handler begins, and the word that describes its stack."""


def exception_table(code: CodeType) -> bytes:
    """Return `co_exceptiontable`, with each jump in the block of the instruction before it.

    For most functions, that is the table of Python 3.15.1, so their checksums are those that 0.11 has logged.
    """
    if not code.co_exceptiontable:
        return b""
    table, start = bytearray(), 0
    for handler, units in groupby(_handlers(code)):
        size = len([*units])
        if handler is not None:
            entry = b"".join(map(_encoded, (start, size, *handler)))
            table += bytes([entry[0] | _FIRST]) + entry[1:]
        start += size
    return bytes(table)


def _handlers(code: CodeType) -> list[_Handler | None]:
    """Return the handler of each code unit."""
    bytecode = dis.Bytecode(code)
    handlers: list[_Handler | None] = [None] * (len(code.co_code) // _UNIT_BYTES)
    for entry in bytecode.exception_entries:  # type: ignore[attr-defined]
        for offset in range(entry.start, entry.end, _UNIT_BYTES):
            handlers[offset // _UNIT_BYTES] = entry.target // _UNIT_BYTES, entry.depth << 1 | entry.lasti
    for each in bytecode:
        first, end = each.start_offset // _UNIT_BYTES, each.end_offset // _UNIT_BYTES
        if each.opname in _JUMPS and handlers[first] is None:
            handlers[first:end] = [handlers[first - 1]] * (end - first)
    return handlers


def _encoded(number: int, flag: int = 0) -> bytes:
    higher, lowest = divmod(number, 1 << _BITS)
    return (_encoded(higher, _CONTINUED) if higher else b"") + bytes([lowest | flag])
