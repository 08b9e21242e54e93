"""Durations, which callers give in seconds or as a `timedelta`."""

from datetime import timedelta

Duration = float | timedelta


def in_seconds[T: float | None](duration: T | timedelta) -> T | float:
    """Convert a `timedelta`, and return anything else unchanged."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
