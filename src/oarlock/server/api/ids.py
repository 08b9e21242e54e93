"""Member and cluster IDs, derived from the flags exactly as in etcd.

The same flags give the same IDs as in etcd, and the members of a new cluster agree on the IDs without
communicating.
"""

import hashlib
from collections.abc import Iterable


def member_id(peer_urls: Iterable[str], cluster_token: str, added_at: int | None = None) -> int:
    """The ID of a member.

    Args:
        peer_urls: its advertised peer URLs, in any order, as written in the flags.
        cluster_token: the value of `--initial-cluster-token`.
        added_at: seconds since the epoch, for a member that joins later; None for an initial member.
    """
    text = "".join(sorted(peer_urls)) + cluster_token
    if added_at is not None:
        text += str(added_at)
    return _first_eight_bytes(text.encode())


def cluster_id(member_ids: Iterable[int]) -> int:
    """The ID of the cluster that these members bootstrap."""
    return _first_eight_bytes(b"".join(member.to_bytes(8, "big") for member in sorted(member_ids)))


def _first_eight_bytes(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")
