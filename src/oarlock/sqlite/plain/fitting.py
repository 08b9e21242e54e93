"""Finds the version of a class that has the tables of a file, or says how they differ."""

import logging
import sqlite3
from collections.abc import Iterator
from pathlib import Path

from oarlock.errors import UsageError
from oarlock.sqlite.plain.version_view import VIEW, VersionView, definitions_in
from oarlock.sqlite.table_facts import facts_of, words_in

_log = logging.getLogger("oarlock.library")

Outline = dict[str, set[str]]
"""The facts about each table, index, view and trigger."""

_SHOWN_DIFFERENCES = 20
_REVISION, _USER_VERSION = "the table alembic_version", "the pragma user_version"
_OPTIONS = """
    select 'the option without rowid' from pragma_table_list(:table) where wr
    union select 'the option strict' from pragma_table_list(:table) where strict
    union select 'the rowid as its key' from pragma_table_info(:table)
    where pk and not exists (select 1 from pragma_index_list(:table) where origin = 'pk')"""


def outline_of(database: sqlite3.Connection, *, with_order: bool) -> Outline:
    """Describe a database, however its statements were worded, and optionally the order of its columns."""
    outline: Outline = {}
    for kind, name, sql in definitions_in(database):
        words = words_in(sql)
        if words[1] == "table":
            facts = facts_of(name, [sql]).union(_more_facts(database, name, words, with_order))
        else:
            facts = {f"the definition `{' '.join(words)}`"}
        outline[f"the {kind} {name.lower()}"] = facts
    if number := database.execute("pragma user_version").fetchone()[0]:
        outline[_USER_VERSION] = {f"the value {number}"}
    return outline


def _more_facts(
    database: sqlite3.Connection, table: str, words: list[str], with_order: bool
) -> Iterator[str]:
    yield from (each for (each,) in database.execute(_OPTIONS, {"table": table}))
    for place, word in enumerate(words):
        if words[place - 2 : place] == ["on", "conflict"]:
            yield f"the clause on conflict {word}"
    if with_order:
        columns = database.execute("select lower(name) from pragma_table_xinfo(?)", (table,))
        yield f"the order ({', '.join(each for (each,) in columns)})"
    if table == "alembic_version":
        yield from (f"the revision {row[0]}" for row in database.execute("select * from alembic_version"))


def find_version(
    path: Path, label: str, file: Outline, view: VersionView | None, known: dict[int, Outline]
) -> int:
    """Return the version of a file, or raise `UsageError`.

    Args:
        known: The class's tables at the last version before each upgrade, and at its own version.
    """
    if not any(_USER_VERSION in each for each in known.values()):
        file = {name: facts for name, facts in file.items() if name != _USER_VERSION}
    if view is not None:
        if not isinstance(view.version, int) or not 1 <= view.version <= max(known):
            raise UsageError(
                f"the view {VIEW} in {path} names version {view.version}, but {label} has version "
                f"{max(known)}: use the code that belongs to the file"
            )
        version = min(each for each in known if each >= view.version)
        known = {version: known[version]}
        # Commands can create tables, and an upgrade with `create_all` follows today's models.
        is_related = not known[version] or file.keys() & known[version].keys()
        if view.is_intact and is_related and file.get(_REVISION) == known[version].get(_REVISION):
            _warn_of_missing_parts(path, label, file, known[version])
            return version
    differences = {version: [*_differences(file, each)] for version, each in known.items()}
    fitting = [version for version, found in differences.items() if not found]
    if len(fitting) > 1:
        raise UsageError(
            f"{path} fits the versions {' and '.join(map(str, fitting))} of {label}, so it is unclear which "
            f"upgrades its rows still need. Name its version in the file, as in `create view {VIEW} as "
            f"select {fitting[-1]}`"
        )
    if fitting:
        return fitting[0]
    closest = min(known, key=lambda each: (not known[each], len(differences[each]), -each))
    heading = f"{path} does not fit {label}: change the class, or a copy of the file. At version {closest}:"
    raise UsageError(_listed(heading, differences[closest]))


def _warn_of_missing_parts(path: Path, label: str, file: Outline, declared: Outline) -> None:
    """An export names no class, so that of another application looks like one from before an edit."""
    if any(name not in file or facts - file[name] for name, facts in declared.items()):
        heading = (
            f"{path} lacks a part of what {label} creates. Unless your commands or edited models explain "
            "these differences, it belongs to another application, and you need to restore another file:"
        )
        _log.warning("%s", _listed(heading, [*_differences(file, declared)]))


def _listed(heading: str, lines: list[str]) -> str:
    if len(lines) > _SHOWN_DIFFERENCES:
        lines = [*lines[:_SHOWN_DIFFERENCES], f"and {len(lines) - _SHOWN_DIFFERENCES} more"]
    return "\n  ".join([heading, *lines])


def _differences(file: Outline, declared: Outline) -> Iterator[str]:
    for name in sorted(file.keys() | declared.keys()):
        for side, own, other in (("file", file, declared), ("class", declared, file)):
            if name not in other:
                yield f"only the {side} has {name}"
            elif extra := own.get(name, set()) - other[name]:
                yield f"in {name}, only the {side} has {', '.join(sorted(extra))}"
