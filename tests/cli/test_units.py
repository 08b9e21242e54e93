"""The columns of Oarlock's own tables name their units."""

import json
from typing import Any

import pytest

from tests.cli.conftest import Oarlock


@pytest.mark.slow
def test_the_list_of_structures_names_its_units(oarlock: Oarlock, oarlock_member: Any) -> None:
    queue = oarlock_member.client.queue("mail")
    queue.put("hello")
    queue.budget(5000)
    heading, row = (
        [cell.strip() for cell in line.split("|")[1:-1]]
        for line in oarlock("replica", "list")[1].splitlines()
        if line.startswith("|")
    )
    shown = dict(zip(heading, row, strict=True))
    [exact] = json.loads(oarlock("replica", "list", "-w", "json")[1])
    assert (shown["ITEMS"], shown["BYTES"], shown["BUDGET (BYTES)"]) == ("1", str(exact["bytes"]), "5000")
    assert float(shown["OLDEST (SECONDS)"]) >= 0
    assert (exact["size"], exact["budget"]) == (1, 5000)
