"""A `cached_property` that is safe in a forked child."""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any


class cached_property[T](functools.cached_property[T]):
    """Like that of Python 3.12, which takes no lock. Two threads may both compute the value.

    In Python 3.11, all instances share one lock. A child that is forked while another thread holds it would
    wait for ever.
    """

    def __init__(self, function: Callable[[Any], T]) -> None:
        super().__init__(function)
        self.lock = nullcontext()
