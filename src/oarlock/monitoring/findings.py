"""`Finding`: one problem in a diagnosis."""

import enum
from functools import partial

import msgspec


class Severity(enum.IntEnum):
    INFO = 1
    """Good to know."""
    WARNING = 2
    """The cluster works, but something needs attention."""
    CRITICAL = 3
    """Writes or linearizable reads fail until the problem is fixed."""


class Finding(msgspec.Struct, frozen=True):
    """A cluster problem that `oarlock doctor` has found, and what to do about it."""

    severity: Severity
    text: str
    """The problem in one sentence."""
    advice: str
    member: str = ""
    """ID of the member that has the problem; "" if several members are affected."""


critical = partial(Finding, Severity.CRITICAL)
warning = partial(Finding, Severity.WARNING)
info = partial(Finding, Severity.INFO)
