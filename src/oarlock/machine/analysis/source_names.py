"""The names of the functions that give random values or the time, for all searches of a program's code.

Only schemas keep a list of their own, because that one is a stored format.
"""

from oarlock.machine.analysis.contents import package_of

# These two also decide which attributes of an unchanged class its snapshots have. New names belong below.
MODULES = frozenset(["random", "secrets", "tempfile", "time"])
FUNCTIONS = frozenset(
    [
        *("generate", "generate_key", "gensalt", "getpid", "getrandom", "urandom"),
        *("now", "today", "utcnow", "uuid1", "uuid4", "uuid6", "uuid7"),
    ]
)

_IN_PACKAGES = {
    ("django", "get_random_string"): None,
    ("nanoid", "generate"): None,
    ("shortuuid", "uuid"): 1,
    ("ulid", "ULID"): 1,
    ("uuid", "uuid8"): 3,
    ("werkzeug", "generate_password_hash"): None,
}
"""More sources, by package and name. Some are deterministic if they get this many arguments."""
_FORMATTING = frozenset(["asctime", "ctime", "gmtime", "localtime", "strftime"])
"""These read the clock unless they are given a time, which they usually are."""
_STEADY = frozenset(["compare_digest", "mktime", "sleep", "strptime"])
_OF_HOSTS = frozenset(["gethostname", "uname"])
"""Commands log these, so they are no reason to refuse one."""


def is_source_name(path: str, arguments: int | None = 0) -> bool:
    """Whether a full name, such as `uuid.uuid4`, surely belongs to a source of randomness or of the time.

    Args:
        arguments: How many the call has. None if that is unknown, or if there is no call.
    """
    owner, _, name = path.rpartition(".")
    if (key := (package_of(path), name)) in _IN_PACKAGES:
        return (enough := _IN_PACKAGES[key]) is None or (arguments is not None and arguments < enough)
    if owner in MODULES:
        # `random.Random(seed)` is deterministic.
        return name == "SystemRandom" or (name.islower() and name not in _STEADY | _FORMATTING)
    return name in FUNCTIONS and name != "generate"  # Many libraries mean something else by that word.


def may_be_source_name(path: str) -> bool:
    """Like `is_source_name`, for a function that is written in C. In doubt, it counts."""
    owner, _, name = path.rpartition(".")
    is_doubtful = owner == "_uuid" or name in _OF_HOSTS or (owner == "time" and name in _FORMATTING)
    return is_doubtful or is_source_name(path)
