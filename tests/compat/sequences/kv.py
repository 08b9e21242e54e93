"""Puts, ranges, deletions, transactions and compactions."""

from oarlock.rpc.etcd_pb import rpc_pb2
from tests.compat.sequences.kinds import LEASES, Call, Chance

_VALUES = (b"1", b"2", b"3", b"\0\xff", b"")


def a_put(chance: Chance) -> rpc_pb2.PutRequest:
    odd = chance.hit(0.2)
    return rpc_pb2.PutRequest(
        key=chance.key(),
        value=b"" if odd else chance.choice(_VALUES),
        prev_kv=chance.hit(0.5),
        ignore_value=odd and chance.hit(0.5),
        ignore_lease=odd and chance.hit(0.5),
        lease=chance.lease(),
    )


def a_deletion(chance: Chance) -> rpc_pb2.DeleteRangeRequest:
    return rpc_pb2.DeleteRangeRequest(prev_kv=chance.hit(0.5), **chance.span())


def a_range(chance: Chance) -> rpc_pb2.RangeRequest:
    if chance.hit(0.2):
        return rpc_pb2.RangeRequest(key=chance.key())
    bounds = {}
    for name in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
        if chance.hit(0.1):
            bounds[name] = chance.revision()
    return rpc_pb2.RangeRequest(
        limit=chance.randint(-1, 5) if chance.hit(0.5) else 0,
        revision=chance.revision() if chance.hit(0.4) else 0,
        sort_order=chance.one_of(0, 0, 0, 1, 2),  # type: ignore[arg-type]
        sort_target=chance.one_of(0, 0, 0, 0, 1, 2, 3, 4),  # type: ignore[arg-type]
        serializable=chance.hit(0.5),
        keys_only=chance.hit(0.2),
        count_only=chance.hit(0.2),
        **bounds,
        **chance.span(alone=0.2),
    )


_TARGETS = ("version", "create_revision", "mod_revision", "value", "lease")
"""In the order of `Compare.CompareTarget`."""


def a_compare(chance: Chance) -> rpc_pb2.Compare:
    target = chance.randrange(len(_TARGETS))
    compare = rpc_pb2.Compare(
        result=chance.randrange(4),  # type: ignore[arg-type]
        target=target if chance.hit(0.98) else chance.randrange(5),  # type: ignore[arg-type]
        **chance.span(alone=0.7),
    )
    match _TARGETS[target]:
        case "value":
            compare.value = chance.choice(_VALUES)
        case "version":
            compare.version = chance.randint(0, 3)
        case "lease":
            compare.lease = chance.one_of(0, *LEASES)
        case name:
            setattr(compare, name, chance.one_of(0, chance.revision()))
    return compare


def a_txn(chance: Chance, depth: int = 0) -> rpc_pb2.TxnRequest:
    many = chance.one_of(1, 2, 4)
    return rpc_pb2.TxnRequest(
        compare=[a_compare(chance) for _ in range(chance.randint(0, 2))],
        success=[_an_operation(chance, depth) for _ in range(chance.randint(0, many))],
        failure=[_an_operation(chance, depth) for _ in range(chance.randint(0, many))],
    )


def _an_operation(chance: Chance, depth: int) -> rpc_pb2.RequestOp:
    draw = chance.random()
    if draw < 0.3:
        put = a_put(chance)
        if chance.hit(0.9):
            put.key = put.key or b"a"
            put.ignore_value = put.ignore_lease = False
        if chance.careful:
            put.prev_kv = False
            put.lease = 0
        return rpc_pb2.RequestOp(request_put=put)
    if draw < 0.45:
        deletion = a_deletion(chance)
        if deletion.range_end == b"\0":
            # With a put that keeps a value behind it, this would end the real one's process.
            deletion.range_end = chance.choice(chance.keys)
            if chance.careful and deletion.range_end <= deletion.key:
                deletion.range_end = b""  # a range that ends before it begins is wrong in itself
        return rpc_pb2.RequestOp(request_delete_range=deletion)
    if draw < 0.75 or depth > 3 or chance.careful:
        return rpc_pb2.RequestOp(request_range=a_range(chance))
    if draw < 0.99:
        return rpc_pb2.RequestOp(request_txn=a_txn(chance, depth + 1))
    return rpc_pb2.RequestOp()


def a_compaction(chance: Chance) -> rpc_pb2.CompactionRequest:
    revision = chance.revision()
    chance.compacted.add(revision)
    return rpc_pb2.CompactionRequest(revision=revision, physical=chance.hit(0.5))


PUT = Call("KV/Put", rpc_pb2.PutResponse, a_put)
DELETE = Call("KV/DeleteRange", rpc_pb2.DeleteRangeResponse, a_deletion)
RANGE = Call("KV/Range", rpc_pb2.RangeResponse, a_range)
TXN = Call("KV/Txn", rpc_pb2.TxnResponse, a_txn)
COMPACTION = Call("KV/Compact", rpc_pb2.CompactionResponse, a_compaction)
