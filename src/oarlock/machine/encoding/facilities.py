"""Recognizes the *facilities* of a process: the loggers, metrics and lazy settings of well-known libraries.

Using one changes its insides, but tells no later command anything, so it is not state. The loggers of
`logging` need no entry, because no walk looks into them.
"""

from collections.abc import Callable
from functools import lru_cache

LAZY_SETTINGS = "django.LazySettings"
_BASES = frozenset(
    [
        LAZY_SETTINGS,
        "loguru.Logger",
        "opentelemetry.Instrument",
        "prometheus_client.CollectorRegistry",
        "prometheus_client.MetricWrapperBase",
        "structlog.BoundLoggerBase",
        "structlog.BoundLoggerLazyProxy",
    ]
)


@lru_cache(maxsize=4096)
def _facility_of(cls: type) -> str:
    """Return the package and the name of the base class that makes a class a facility, or "".

    A subclass from another package is none, because it could add state.
    """
    package = _package_of(cls)
    names = (f"{package}.{base.__name__}" for base in cls.__mro__ if _package_of(base) == package)
    return next(filter(_BASES.__contains__, names), "")


facility_of: Callable[[type], str] = _facility_of


def _package_of(cls: type) -> str:
    return str(cls.__module__).partition(".")[0]  # The `__module__` of a proxy's class is a descriptor.
