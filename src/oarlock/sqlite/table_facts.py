"""Describes a table in phrases, so that two tables can be compared, and their difference be shown."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from itertools import accumulate

from oarlock.sqlite.schema import find_tokens, name_in

_FACTS = """
    select printf('the column %s %s', name, case
        when type like '%int%' then 'integer'
        when type like '%char%' or type like '%clob%' or type like '%text%' then 'text'
        when type like '%blob%' or type = '' then 'blob'
        when type like '%real%' or type like '%floa%' or type like '%doub%' then 'real'
        else 'numeric' end) || case when pk then ' primary key' when "notnull" then ' not null' else '' end
    from pragma_table_xinfo(:table)
    union select printf('the default %s for %s', dflt_value, name)
    from pragma_table_xinfo(:table) where dflt_value not null
    union select printf('the foreign key from %s to %s (on delete %s, on update %s)',
        "from", "table", on_delete, on_update)
    from pragma_foreign_key_list(:table)
    union select printf('the %s%sindex on (%s)',
        iif(partial, 'partial ', ''), iif("unique", 'unique ', ''),
        (select group_concat(ifnull(name, 'an expression'), ', ') from pragma_index_info(list.name)))
    from pragma_index_list(:table) list where origin != 'pk'"""
"""Types count by their affinity, and indexes without their names, because only that affects the rows."""


def facts_of(table: str, definitions: list[str]) -> set[str]:
    """Describe a table and its indexes, however their definitions are worded."""
    with closing(sqlite3.connect(":memory:")) as scratch:
        for each in definitions:
            scratch.execute(each)
        facts = {fact.lower() for (fact,) in scratch.execute(_FACTS, {"table": table})}
    return facts.union(*map(_clauses, definitions))


def _clauses(sql: str) -> Iterator[str]:
    """Yield the parts of a definition that no pragma describes."""
    words = words_in(sql)
    for start, word in enumerate(words):
        rest = words[start + 1 :]
        if word in ("check", "as") and rest[:1] == ["("]:
            depths = [*accumulate((each == "(") - (each == ")") for each in rest)]
            yield f"the clause {word} ({' '.join(rest[1 : depths.index(0)])})"
        elif word == "collate":
            yield f"the collation {rest[0]}"
        elif word == "where" and words[1] != "table":
            yield f"the clause where {' '.join(rest)}"
        elif word in ("autoincrement", "deferred"):
            yield f"the clause {word}"


def words_in(sql: str) -> list[str]:
    """Return a statement without its layout, and its names without their quotes and case."""
    return [each[0] if each[0][0] == "'" else name_in(each[0]) for each in find_tokens(sql)]
