"""All batteries in the storm: faults, snapshots, other processes, and linearizable answers."""

from random import Random
from typing import Any

import pytest

from oarlock.sim import storm
from tests.batteries.everything import Everything
from tests.settings import scaled, seed_or

USUAL: Any = Everything
"""Its commands are made when it is imported, so type checkers do not know them."""


def draw(random: Random) -> tuple[Any, ...]:
    """Draw an operation. Time limits are so short that some expire during a run, and tokens are plausible."""
    name, owner = random.choice("ab"), random.choice("xyz")
    token, seconds = random.randint(1, 12), random.choice((0.05, 0.3, 2.0))
    words = random.choices(("ann", "bob", "cid", "dora", "eve"), k=random.randint(0, 3))
    word, place = random.choice(("ann", "bob", "cid", "dora", "eve")), random.randint(-2, 3)
    operations = [
        ("stock_set", name, token),
        ("stock_setdefault", name, token),
        ("stock_replace", name, random.choice((None, token)), random.choice((None, token))),
        ("stock_update", dict.fromkeys(words, token)),
        ("stock_pop", name),
        ("stock_items",),
        ("names_add", word),
        ("names_update", words),
        ("names_discard", word),
        ("names_copy",),
        ("lines_extend", words),
        ("lines_insert", place, word),
        ("lines_set", place, word),
        ("lines_pop", place),
        ("lines_remove", word),
        ("lines_copy",),
        ("visits_add", word, place),
        ("visits_pop", word),
        ("visits_most_common", 3),
        ("locks_holder", name),
        ("stock_set", word, token, seconds),
        ("visits_add", word, 1, seconds),
        ("orders_put", word, seconds),
        ("orders_get", seconds, 1),
        ("orders_give_back", token, seconds),
        ("orders_bury", token),
        ("orders_retry_dead",),
        ("orders_dead_letters",),
        (f"{random.choice(('stock', 'names', 'lines', 'visits', 'orders', 'jobs'))}_limit", 4),
        (f"{random.choice(('stock', 'names', 'lines', 'visits'))}_clear",),
    ]
    for _ in range(4):
        operations += [
            ("locks_acquire", name, owner, seconds, random.choice((0.0, seconds))),
            ("locks_renew", name, owner, seconds),
            ("locks_release", name, owner),
        ]
        for queue, urgency in (("orders", ()), ("jobs", (place,))):
            operations += [
                (f"{queue}_put", word, *urgency),
                (f"{queue}_get", seconds),
                (f"{queue}_done", token),
                (f"{queue}_extend", token, seconds),
                (f"{queue}_give_back", token),
                (f"{queue}_waiting",),
            ]
    method, *arguments = random.choice(operations)
    return (getattr(USUAL, method), *arguments)


@pytest.mark.lengthy
def test_the_batteries_survive_the_storm() -> None:
    storm(
        Everything,
        operations=draw,
        seeds=scaled(2, nightly=12),
        first_seed=seed_or(1),
        members=scaled(3, nightly=None),
        seconds=scaled(3.0, nightly=4.0),
    )
