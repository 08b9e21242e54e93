"""The extent of a `try` block counts, but not how the patch version of Python covers its jumps."""

import dis
from types import CodeType

from oarlock.library.versions.exception_table import exception_table

SOURCE = """
def charge(prices):
    try:
        for each in prices:
            if each > 0:
                pay(each)
        {last}
    except KeyError:
        refund()
    {after}
"""
TABLE_OF_3_15_0 = bytes.fromhex("830a2d0092192d00ad09410603b70b410603c10501410603")


def compiled(last: str = "note()", after: str = "") -> CodeType:
    module = compile(SOURCE.format(last=last, after=after), "shop.py", "exec")
    return next(each for each in module.co_consts if isinstance(each, CodeType))


def test_the_table_of_python_3_15_0_becomes_that_of_later_versions() -> None:
    code = compiled()
    assert code.co_exceptiontable != TABLE_OF_3_15_0
    assert exception_table(code.replace(co_exceptiontable=TABLE_OF_3_15_0)) == code.co_exceptiontable


def test_a_statement_that_leaves_the_block_changes_the_table() -> None:
    inside, outside = compiled(), compiled(last="", after="else: note()")
    assert [each.opname for each in dis.Bytecode(inside)] == [each.opname for each in dis.Bytecode(outside)]
    assert exception_table(inside) != exception_table(outside)
