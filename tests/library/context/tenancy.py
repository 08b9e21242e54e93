"""A variable that a query can import."""

from contextvars import ContextVar

REGION: ContextVar[str] = ContextVar("region", default="")
