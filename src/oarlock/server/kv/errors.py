"""Errors of the key-value store. A request that fails with a `KvError` changes nothing.

The error messages are Oarlock's own; `oarlock.server.api.errors` has the messages and codes that etcd clients
expect.
"""

from oarlock.errors import RequestError, StorageError


class StoreDamaged(StorageError):
    """A member's key-value store is corrupt, or has diverged from the other members' stores.

    The member rebuilds a damaged store.
    """


class KvError(RequestError):
    """The key-value store rejected a request. Nothing was changed."""

    default_message = ""

    def __init__(self, message: str = "") -> None:
        super().__init__(message or self.default_message)


class KeyNotProvided(KvError):
    """A request has an empty key."""

    default_message = "the key is empty: a key has at least one byte"


class KeyNotFound(KvError):
    """`ignore_value` or `ignore_lease` was used with a key that does not exist."""

    default_message = "the key does not exist, so it has no value or lease to keep"


class ValueProvided(KvError):
    """A request has both `ignore_value` and a value."""

    default_message = "the request has both ignore_value and a value: omit one of them"


class LeaseProvided(KvError):
    """A request has both `ignore_lease` and a lease."""

    default_message = "the request has both ignore_lease and a lease: omit one of them"


class LeaseNotFound(KvError):
    """A request refers to a lease that does not exist. Attributes: lease_id."""

    def __init__(self, lease_id: int) -> None:
        self.lease_id = lease_id
        super().__init__(f"lease {lease_id:x} does not exist")


class LeaseExists(KvError):
    """The lease to be granted already exists. Attributes: lease_id."""

    def __init__(self, lease_id: int) -> None:
        self.lease_id = lease_id
        super().__init__(f"lease {lease_id:x} already exists")


class TooManyOperations(KvError):
    """A transaction has too many operations."""

    default_message = "the transaction has too many operations: split it"


class DuplicateKey(KvError):
    """A transaction writes a key twice."""

    default_message = "the transaction writes a key twice: it may do so only once"


class InvalidSortOption(KvError):
    """A range request has a sort order or sort target that does not exist."""

    default_message = "the sort order or sort target does not exist"


class FutureRevision(KvError):
    """A request refers to a revision that does not exist yet.

    Attributes:
        revision: the requested revision.
        current: the store's revision.
    """

    def __init__(self, revision: int, current: int) -> None:
        self.revision = revision
        self.current = current
        super().__init__(f"revision {revision} is in the future: the store is at {current}")


class Compacted(KvError):
    """A request refers to a compacted revision.

    Attributes:
        revision: the requested revision.
        oldest: the oldest revision that can still be read.
    """

    def __init__(self, revision: int, oldest: int) -> None:
        self.revision = revision
        self.oldest = oldest
        super().__init__(f"revision {revision} was compacted: the oldest is {oldest}")


class NoSpace(KvError):
    """The NOSPACE alarm is active, so requests that add data are rejected."""

    default_message = "a member of the cluster is out of space: compact, or raise the quota"


class Corrupt(KvError):
    """The members have diverged, so all writes are rejected until the CORRUPT alarm is disarmed."""

    default_message = "the members' data has diverged"


class MalformedCommand(KvError):
    """A committed command cannot be decoded.

    Every member returns this error as the result of applying the command.
    """
