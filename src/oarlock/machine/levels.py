"""The feature levels, and the rules that each of them introduces.

A cluster's *feature level* says what its log and its snapshots may contain, and how its commands behave. A
log entry raises it, so that earlier entries keep their effect when they are replayed. A log begins at level
0, and `oarlock.library.versions.features` logs the newest one before the next command. The lower levels
remain for replays, and for the snapshots and checksums that verify them.

Code compares a level only with a rule of this table, as in ``level >= Since.TAGS``. The level of a released
rule never changes, because stored logs depend on it.
"""

from typing import Final

LEVEL: Final = 5
"""The feature level of this release, which a cluster logs before its next command."""
OLDEST_PEER_LEVEL: Final = 3
"""Clients refuse a member whose release has a lower feature level, because its protocol differs."""
RELEASES: Final = {1: "0.2", 2: "0.3", 3: "0.4", 4: "0.7", 5: "0.8"}
"""The release that has introduced each feature level."""


class Since:
    """The lowest feature level at which each rule applies."""

    # ---- Level 1

    BUILT_INS: Final = 1
    """There are built-in locks, TTLs, delays and dead letters."""

    # ---- Level 2

    EPOCHS: Final = 2
    """A restore or a forced recovery begins an epoch. Snapshots store it, along with the level."""
    DERIVED_SNAPSHOTS: Final = 2
    """A class without a `snapshot` method gets snapshots that are derived from its annotations."""
    DETAILS: Final = 2
    """Arguments and snapshots keep time zones, unset fields and shared objects: see `values.details`."""
    LOANS: Final = 2
    """A battery holds the object that a command stores, until the command ends: see `values.loans`."""
    CALL_CHECKSUMS: Final = 2
    """Snapshots store the checksum of the command that each outcome in a session belongs to."""
    FAILURES_HASH_ALIKE: Final = 2
    """The fingerprint of a failed command does not depend on the class of its exception."""

    # ---- Level 3

    TAGS: Final = 3
    """Arguments, items of batteries, keys with TTLs and snapshots keep their classes: see `values.tags`."""
    ITEM_GATE: Final = 3
    """What a command stores in a battery passes the same gate as an argument: see `values.items`."""
    EXACT_DETAILS: Final = 3
    """The details of a logged argument find their fields by name, and apply to inherited slots too."""
    VALIDATES_ONCE: Final = 3
    """An argument is logged as its validators have left it, and stays valid if they reject it later."""
    EXACT_OUTCOMES: Final = 3
    """Snapshots store the exact form of each outcome in a session."""
    FIXED_CONTEXT: Final = 3
    """Commands run in one fixed context, whose decimal context snapshots store and queries use."""
    SETTINGS: Final = 3
    """Derived snapshots omit the attributes that no command changes, and store only their checksums."""
    MORE_DERIVED_SNAPSHOTS: Final = 3
    """Snapshots are also derived for the classes for which Oarlock 0.3 derives none."""
    REFUSES_ONLY_GROWTH: Final = 3
    """A battery or a named structure at its limit accepts the writes that do not make it grow."""

    # ---- Level 3, in named structures

    COUNTS_SCHEMAS_ONCE: Final = 3
    """Sizes and snapshots have each schema once, instead of once for each value."""
    COUNTS_KEYS_IN_BYTES: Final = 3
    """The size of a key is its number of bytes, instead of its number of characters."""
    JOBS: Final = 3
    """The items of a queue are jobs, with IDs, keys and histories."""
    CONSUMERS: Final = 3
    """There are consumers and channels."""
    TRANSACTIONS: Final = 3
    """One command can change several structures."""
    BUDGETS: Final = 3
    """A structure can have a limit of its own on its size."""
    TTL_COMMANDS: Final = 3
    """A command can change a TTL alone, keep a TTL, or add a key only if it is missing."""

    # ---- Level 4

    BUILDS: Final = 4
    """The log can name the build that executes the application's commands: see `built_in.tenure`."""
    CURRENT_PARTS: Final = 4
    """A part's command runs on the object that its attribute holds now, even if a method has replaced it."""
    EXACT_STATES: Final = 4
    """Snapshots keep a `Decimal` field's integer, an enum member, and what a validator would change."""

    # ---- Level 5

    STATEMENTS: Final = 5
    """On SQLite, only the leader runs a command, and logs its statements: see `machine.execution`."""
