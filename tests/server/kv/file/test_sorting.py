"""Entries are sorted in pieces, as if all of them were sorted at once."""

import tempfile
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st

from oarlock.server.kv.file.sorting import Entry, ExternalSorter


@settings(max_examples=30)
@given(
    st.lists(st.lists(st.tuples(st.binary(max_size=600), st.binary(max_size=30)), max_size=20), max_size=4)
)
def test_entries_are_sorted_across_pieces(pieces: list[list[Entry]]) -> None:
    sorter = ExternalSorter(Path(tempfile.gettempdir()))
    for piece in pieces:
        sorter.add(piece)
    assert list(sorter.entries()) == sorted(entry for piece in pieces for entry in piece)
