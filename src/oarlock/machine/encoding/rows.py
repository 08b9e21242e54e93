"""`Row`: a tuple that also knows the names of its columns. In a result, it counts as a plain tuple."""

from functools import lru_cache
from typing import Any, ClassVar

_CACHED_CLASSES = 1024


class Row(tuple[Any, ...]):
    """A row of a statement. As in `sqlite3.Row`, names ignore case, and the first column of a name wins."""

    __slots__ = ()
    _names: ClassVar[list[str]]
    _places: ClassVar[dict[str, int]]

    def keys(self) -> list[str]:
        """Return the names of the columns."""
        return self._names.copy()

    def __getitem__(self, key: Any) -> Any:
        if not isinstance(key, str):
            return tuple.__getitem__(self, key)
        if (place := self._places.get(key.lower())) is None:
            raise IndexError(f"the row has no column {key!r}, only {', '.join(self._names)}")
        return tuple.__getitem__(self, place)

    def __reduce__(self) -> tuple[Any, ...]:
        return tuple, (tuple(self),)  # Its class cannot be imported.


@lru_cache(_CACHED_CLASSES)
def row_class(description: tuple[tuple[Any, ...], ...]) -> type[Row]:
    """Return the class for a cursor's rows. It has the names, so a row is no larger than a tuple."""
    names = [column[0] for column in description]
    places = {name.lower(): place for place, name in reversed([*enumerate(names)])}
    return type("Row", (Row,), {"__slots__": (), "_names": names, "_places": places})


def plain_class(cls: type) -> type:
    return tuple if issubclass(cls, Row) else cls


def plain_row(value: Any) -> Any:
    return tuple(value) if issubclass(type(value), Row) else value
