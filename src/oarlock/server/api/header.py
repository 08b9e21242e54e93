"""The header of every response: cluster ID, member ID, revision and Raft term.

Encoding a header for every response would be slow, so an encoded header is reused for up to 128 revisions.
Between these revisions, only one byte of the header changes: the one that holds the low seven bits of the
revision.
"""

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv.protobuf import varint

_REVISION_TAG = b"\x18"
_TERM_TAG = b"\x20"
_LAST = [bytes((low,)) for low in range(0x80)]
_MORE = [bytes((low | 0x80,)) for low in range(0x80)]
"""The first byte of a varint: the low seven bits of the number, and a bit that says whether more follow."""


class HeaderEncoder:
    """Creates the headers of one member's responses in the etcd v3 API."""

    def __init__(self, replica: ReplicaInterface) -> None:
        self._replica = replica
        # The encoded bytes before and after the revision's low seven bits, and the term and high bits they
        # encode.
        self._front = self._back = b""
        self._low = _LAST
        self._term = self._high = -1

    def encode(self, revision: int) -> bytes:
        """The encoded header, as field 1 of a response."""
        if revision >> 7 != self._high or self._replica.term != self._term:
            self._fix(revision)
        return self._front + self._low[revision & 0x7F] + self._back

    def message(self, revision: int) -> rpc_pb2.ResponseHeader:
        """Return the header as a protobuf object, for responses that are not assembled from bytes."""
        replica = self._replica
        return rpc_pb2.ResponseHeader(
            cluster_id=replica.cluster_id,
            member_id=replica.node_id,
            revision=revision,
            raft_term=replica.term,
        )

    def _fix(self, revision: int) -> None:
        """Rebuild the cached header, except for the byte that holds the low seven bits of `revision`.

        The result can be reused for 128 consecutive revisions.
        """
        replica = self._replica
        self._high, self._term = revision >> 7, replica.term
        ids = rpc_pb2.ResponseHeader(cluster_id=replica.cluster_id, member_id=replica.node_id)
        front = ids.SerializeToString() + _REVISION_TAG
        self._low = _MORE if self._high else _LAST
        self._back = (varint(self._high) if self._high else b"") + (
            _TERM_TAG + varint(self._term) if self._term else b""
        )
        # A header is shorter than 128 bytes, so its length fits in one byte.
        self._front = b"\x0a%c%b" % (len(front) + 1 + len(self._back), front)
