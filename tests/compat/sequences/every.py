"""Which kinds of operations there are, and how often each is drawn."""

from tests.compat.sequences import auth, kv, lease, watch
from tests.compat.sequences.kinds import Chance, Kind, Step

LONGEST = 40
"""Steps of a sequence."""
WITH_USERS = 0.2
"""How many sequences have access control."""

KINDS: dict[Kind, int] = {
    kv.PUT: 30,
    kv.DELETE: 5,
    kv.RANGE: 30,
    kv.TXN: 30,
    lease.GRANT: 6,
    lease.REVOCATION: 2,
    lease.TIME_TO_LIVE: 3,
    lease.LIST: 1,
    lease.KEEP_ALIVE: 1,
    kv.COMPACTION: 3,
    watch.FROM_NOW: 2,
    watch.FROM_THE_PAST: 1,
}


def draw(seed: int) -> list[Step]:
    """The sequence of `seed`."""
    chance = Chance(seed)
    kinds = KINDS
    steps: list[Step] = []
    if chance.hit(WITH_USERS):
        chance.careful = True
        kinds = {**KINDS, **auth.KINDS}
        for kind in auth.OPEN_TO_ANYBODY:
            kinds.pop(kind, None)
        steps += auth.scene(chance)
    drawn = chance.choices(tuple(kinds), tuple(kinds.values()), k=chance.randint(1, LONGEST))
    for chance.age, kind in enumerate(drawn):
        steps.append(Step(kind, kind.draw(chance)))
    return steps
