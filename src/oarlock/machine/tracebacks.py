"""`drop_tracebacks`: keeps an exception from holding on to the requests that caused it."""

from itertools import islice

_LINKED_MAX = 1000
"""Limit on the exceptions that are visited, because they may be each other's causes."""


def drop_tracebacks(error: BaseException) -> None:
    """Remove the traceback of an exception that nobody will print, and those of the exceptions behind it.

    A traceback keeps its frames alive, and the frames of their callers, with all their variables. If one of
    these refers to the exception, only the garbage collector frees them, and it ignores their size.
    """
    found = [error]
    for each in islice(found, _LINKED_MAX):  # The list grows meanwhile.
        BaseException.with_traceback(each, None)  # An assignment fails if the class is frozen.
        if each.__cause__ is not None:
            found.append(each.__cause__)
        if each.__context__ is not None and each.__context__ is not each.__cause__:
            found.append(each.__context__)
        if isinstance(each, BaseExceptionGroup):
            found += each.exceptions
