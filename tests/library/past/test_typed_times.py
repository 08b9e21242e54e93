"""A time is read as people write it, or refused with the cause."""

from datetime import UTC, datetime

import pytest

from oarlock.errors import UsageError
from oarlock.library.past.points import parse_point


@pytest.mark.parametrize(
    "text",
    [
        "2026-03-02 9:05 Europe/Berlin",
        "2026-03-02 08:05 GMT",
        "2026/03/02\xa08:05:00,000 utc",
        "2026-03-02T9:05+01:00",
        "20260302T0805Z",
        "2026-03-02 4:35 UTC-3:30",
        "Mon Mar  2 09:05:00 CET 2026",
        "Mon 02 Mar 2026 05:05:00 PM JST",
        "Mon Mar  2 12:05:00 AM -08 2026",
        "Mon, 02 Mar 2026 09:05:00 +0100",
    ],
)
def test_an_unambiguous_time_is_taken(text):
    assert parse_point(text) == datetime(2026, 3, 2, 8, 5, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("2026-03-02 14.05 UTC", "need colons"),
        ("2026-03-02T14:05.30Z", "need colons"),
        ("9:05", "needs a date"),
        ("02.03.2026 14:05 UTC", "year-month-day"),
        ("03/02/2026 14:05 UTC", "year-month-day"),
        ("2026-07-02 14:05 CET", "no clear time zone"),
        ("2026-03-02 14:05 Europe/Bonn", "knows no time zone"),
        ("2026-10-25 02:30 Europe/Berlin", "were changed in that hour"),
        ("2026-03-02 14:05 AM UTC", "from 1 to 12"),
    ],
)
def test_any_other_is_refused_with_the_cause(text, cause):
    with pytest.raises(UsageError, match=cause):
        parse_point(text)
