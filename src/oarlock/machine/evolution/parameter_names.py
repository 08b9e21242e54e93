"""Finds the arguments that another class takes under another name. They travel by position."""

from oarlock.errors import WrongVersion
from oarlock.machine.evolution.nodes import Types


def other_names(reader: Types, writer: Types, count: int | None = None) -> list[tuple[str, str]]:
    """Return the writer's and the reader's name for each of the first `count` parameters that has two."""
    pairs = zip(writer[0].names[:count], reader[0].names, strict=False)
    return [(meant, name) for meant, name in pairs if meant != name]


def check_names_across(
    reader_version: int, writer_version: int, method: str, names: list[tuple[str, str]]
) -> None:
    """Raise `WrongVersion` if an argument would get another name in another version. 0 is no known version.

    An upgrade can change what a column means, so even a method with the same code may take another unit.

    Args:
        names: See `other_names`.
    """
    if names and reader_version and writer_version and reader_version != writer_version:
        meant, name = names[0]
        raise WrongVersion(
            f"version {reader_version} of {method} would take the argument {meant!r} as {name!r:.100}, "
            f"which may have another meaning than in the caller's version {writer_version}. Deploy the same "
            "version to the members and their callers",
            is_outdated=writer_version < reader_version,
        )
