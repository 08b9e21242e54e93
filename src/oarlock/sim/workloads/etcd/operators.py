"""Simulated operators who set up access control, and then keep changing it.

There are few users and roles, so that most changes affect a user with requests in flight.
"""

from collections.abc import Callable
from random import Random

from oarlock.sim.workloads.etcd.requests import Alarm
from oarlock.sim.workloads.etcd.users import (
    ROOT,
    AddRole,
    AddUser,
    DeleteRole,
    DeleteUser,
    GrantPermission,
    GrantRole,
    RevokePermission,
    RevokeRole,
    SetAuthEnabled,
    UserChange,
)

USERS = ("u0", "u1")
ROLES = ("r0", "r1")
RANGES = (("k0", ""), ("k0", "k2"), ("k1", "k3"), ("k2", "k9"), ("k", "l"))
"""Some ranges touch or overlap, so that some requests need the combined permissions of two roles."""
STRANGERS = range(100, 103)
"""Nonexistent member IDs, for fake CORRUPT alarms. A CORRUPT alarm for a real member indicates a bug."""

SETUP: tuple[UserChange, ...] = (
    AddUser(ROOT),
    GrantRole(ROOT, ROOT),
    *(AddUser(user) for user in USERS),
    *(AddRole(role) for role in ROLES),
    GrantPermission("r0", "READWRITE", "k", "l"),
    GrantPermission("r1", "READWRITE", "k0", "k3"),
    *(GrantRole(user, role) for user, role in zip(USERS, ROLES, strict=True)),
    SetAuthEnabled(True),
)
"""The access control changes that the first client makes at the start of a run, in this order."""


def who_asks(rng: Random) -> str:
    """Choose the user who sends a request. The user is usually root, so that most requests succeed."""
    return ROOT if rng.random() < 0.85 else rng.choice(USERS)


def draw(rng: Random) -> UserChange | Alarm:
    """Draw the next change."""
    user, role, keys = rng.choice(USERS), rng.choice(ROLES), rng.choice(RANGES)
    kind = rng.choice(("READ", "WRITE", "READWRITE", "READWRITE"))
    changes: dict[Callable[[], UserChange | Alarm], int] = {
        lambda: GrantRole(user, role): 20,
        lambda: RevokeRole(user, role): 10,
        lambda: GrantPermission(role, kind, *keys): 25,
        lambda: RevokePermission(role, *keys): 10,
        lambda: AddUser(user): 8,
        lambda: DeleteUser(user): 4,
        lambda: AddRole(role): 8,
        lambda: DeleteRole(role): 4,
        lambda: SetAuthEnabled(rng.random() < 0.7): 6,
        lambda: Alarm("CORRUPT", rng.choice(STRANGERS), active=True): 5,
    }
    return rng.choices([*changes], [*changes.values()])[0]()
