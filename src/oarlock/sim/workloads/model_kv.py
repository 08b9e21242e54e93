"""A reference model of a key-value store with revisions, for checking simulated responses.

The model follows etcd's documentation and shares no code with `oarlock.server.kv`: it simply keeps one dict
of all keys per revision. By executing the commands that the cluster committed, the model computes the only
correct response to every command and read.
"""

from collections.abc import Iterable

import msgspec


class KeyValuePair(msgspec.Struct, frozen=True):
    """A key's value, with its revisions, version and lease."""

    value: str
    create_revision: int
    """The store's revision when the key was created."""
    mod_revision: int
    """The store's revision when the key was last written."""
    version: int
    """Number of writes since the key was created."""
    lease: int = 0
    """ID of the key's lease, or 0 if the key has no lease."""


class KvModel:
    """The content that a correct key-value store must have at each revision.

    Attributes:
        states: the store's whole content at each revision. At revision 1, the store is empty.
    """

    def __init__(self) -> None:
        self.states: list[dict[str, KeyValuePair]] = [{}, {}]

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def write(self, puts: Iterable[tuple[str, str]], deletes: Iterable[str] = (), lease: int = 0) -> None:
        """Apply all changes at one revision; if nothing changes, the revision stays the same."""
        before, revision = self.states[-1], self.revision + 1
        after = {key: pair for key, pair in before.items() if key not in deletes}
        for key, value in puts:
            old = before.get(key, KeyValuePair("", revision, revision, 0))
            after[key] = KeyValuePair(value, old.create_revision, revision, old.version + 1, lease)
        if after != before:
            self.states.append(after)
