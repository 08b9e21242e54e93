"""Only a backup that is missing for no good reason shows that two members have different locations."""

import pytest

from oarlock.library.backup.catalog import Catalog, Listed
from oarlock.library.backup.sharing import Sharing


def name(number, second=0):
    return Listed(number, number, f"20260101T00000{second}Z", 1, 1, 1).name


def look(sharing, reported, listed, now=0):
    if reported:
        sharing.hear(2, reported)
    sharing.compare(sharing.take_reports(), Catalog(map(name, listed)), now)
    return bool(sharing.apart())


@pytest.mark.parametrize(
    ("reported", "listed", "is_apart"),
    [
        pytest.param(name(2), [1, 2, 3], False, id="present"),
        pytest.param(name(2), [3, 4], False, id="pruned"),
        pytest.param(name(2), [], True, id="empty"),
        pytest.param(name(2), [1], True, id="behind"),
        pytest.param(name(2, second=5), [2, 3], True, id="another with that number"),
    ],
)
def test_three_misses_in_a_row_count(reported, listed, is_apart):
    sharing = Sharing(10)
    assert [look(sharing, reported, listed) for _ in range(3)] == [False, False, is_apart]


def test_one_report_of_a_deleted_backup_counts_once():
    sharing = Sharing(10)
    assert not any([look(sharing, name(1), []), *(look(sharing, "", []) for _ in range(5))])


@pytest.mark.parametrize(("reported", "now"), [(name(1), 0), ("", 11)], ids=["corrected", "silent"])
def test_a_finding_ends(reported, now):
    sharing = Sharing(10)
    assert [look(sharing, name(1), []) for _ in range(3)][-1]
    assert not look(sharing, reported, [1], now)
