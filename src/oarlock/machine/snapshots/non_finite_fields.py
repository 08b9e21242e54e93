"""Names the infinity or NaN for which a snapshot has failed.

A model stores such a float as text. A set of `str | float` would load it as a string, and a validator with
`mode="before"` may fail on it.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from oarlock.machine.encoding.details import details_of, with_details
from oarlock.machine.encoding.graph import Comparison, attributes, children, reachable
from oarlock.machine.encoding.non_finite import is_non_finite, spelled
from oarlock.machine.encoding.pydantic_models import fields_of, from_fields, is_model
from oarlock.machine.ports import CaptureFailed

_NAMES_MAX = 5


@contextmanager
def naming_non_finite(values: Iterable[Any]) -> Iterator[None]:
    """Add to a `CaptureFailed` which fields of a model among some values have such a float."""
    try:
        yield
    except CaptureFailed as error:
        fields: list[str] = []
        with suppress(Exception):  # The state may be unreadable, which the error says already.
            fields = _fields_of_unloadable_model(values)
        if not fields:
            raise
        raise CaptureFailed(
            f"{' and '.join(fields[:_NAMES_MAX])}, and a snapshot cannot keep such a float in this model: "
            f"replace the value with a command, or use a dataclass ({error})"
        ) from error.__cause__


def _fields_of_unloadable_model(values: Iterable[Any]) -> list[str]:
    models = [each for each in reachable(values) if is_model(type(each))]
    for model in reversed(models):  # An inner model also makes those around it unloadable.
        fields = [
            f"{type(model).__name__}.{name} has the value {found[0]}"
            for name, value in attributes(model).items()
            if (found := _non_finite_in(value))
        ]
        if fields and not _loads(model):
            return fields
    return []


def _non_finite_in(value: Any) -> list[float]:
    return [item for each in reachable([[value]]) for item in children(each) if is_non_finite(item)]


def _loads(model: Any) -> bool:
    try:
        copy = from_fields(type(model), spelled(fields_of(model)))
    except Exception:  # A validator can raise anything.
        return False
    return not Comparison(of_state=True).differences(model, with_details(copy, details_of(model, copy)))
