"""Defines the loads of the comparison with etcd, and the table rows that show their results."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

from harness import failover, lists
from harness.generator import KEY, VALUE_SIZE, Requests
from harness.systems import Target


class Row(NamedTuple):
    """A row of the table of times and sizes."""

    figure: str
    title: str
    unit: str = "ms"


@dataclass(frozen=True)
class Load:
    """A load that can be selected by its name."""

    name: str
    title: str
    work: Requests | Callable[[Target, float], Awaitable[dict[str, float]]]
    """Requests for etcd's generator, or a function that takes the cluster and the scale factor."""
    secure: bool = False
    """Whether the cluster uses mutual TLS and access control."""
    rows: tuple[Row, ...] = ()
    """A load with rows gets its own cluster and runs only once. The others report rate and CPU time."""


_KEYS = "--key-size=8 --key-space-size=100000"
_PUT = f"put {_KEYS} --val-size={VALUE_SIZE}"
_RANGE = f"range {KEY} --consistency="
_STM = f"stm --keys=100000 --val-size={VALUE_SIZE}"

WARM_UP = Requests(_PUT, 100, 2000, writes=True)
LOADS = (
    Load("puts-1000", "puts, 1,000 clients", Requests(_PUT, 1000, 25_000, writes=True)),
    Load("puts-100", "puts, 100 clients", Requests(_PUT, 100, 15_000, writes=True)),
    Load("puts-1", "puts, one client", Requests(_PUT, 1, 1000, writes=True)),
    Load("ranges", "linearizable ranges", Requests(f"{_RANGE}l", 1000, 40_000)),
    Load("serializable", "serializable ranges", Requests(f"{_RANGE}s", 1000, 40_000)),
    Load("txn-put", "transactions with one put", Requests(f"txn-{_PUT}", 1000, 20_000, writes=True)),
    # By default, the generator writes half of a transaction's single key, which it rounds down to none.
    Load("stm", "software transactional memory, 100 clients, read-only", Requests(_STM, 100, 10_000)),
    Load(
        "stm-write",
        "software transactional memory, 100 clients, read and write",
        Requests(f"{_STM} --txn-wr-percent=100", 100, 6000, writes=True),
    ),
    # Last on its cluster, because the leases would expire during a later load.
    Load("renewals", "lease renewals", Requests("lease-keepalive", 1000, 30_000)),
    Load(
        "tls-puts", "puts with TLS and access control", Requests(_PUT, 1000, 25_000, writes=True), secure=True
    ),
    Load(
        "tls-ranges", "ranges with TLS and access control", Requests(f"{_RANGE}l", 1000, 50_000), secure=True
    ),
    Load(
        "lists",
        "lists of 20,000 keys of 3 kB",
        lists.large_values,
        rows=(
            Row("list", "list 20,000 keys (60 MB) in pages of 500: leader's CPU time"),
            Row("count", "count those keys"),
            Row("keys", "list those keys without values"),
        ),
    ),
    Load(
        "pages",
        "paginated lists of 10,000 and 100,000 keys",
        lists.many_keys,
        rows=(
            Row("first", "first page of 500 out of 100,000 keys"),
            Row("few", "list 10,000 keys in pages of 500: leader's CPU time"),
            Row("many", "list 100,000 keys in pages of 500: leader's CPU time"),
            Row("growth", "cost of listing ten times as many keys", "×"),
        ),
    ),
    Load(
        "sustained",
        "400,000 puts of 1 kB by 200 clients",
        Requests(f"put {_KEYS} --val-size=1024", 200, 400_000, writes=True),
        rows=(
            Row("rate", "400,000 puts of 1 kB by 200 clients: rate", "/s"),
            Row("p99.9", "those puts: p99.9"),
            Row("slowest", "those puts: slowest"),
            Row("memory", "leader's resident memory after those puts", "MB"),
        ),
    ),
    Load(
        "failover",
        "pauses when the leader is killed or shut down",
        failover.lose_leaders,
        rows=(
            Row("killed", "leader killed: time until the next acknowledged write"),
            Row("stopped", "leader shut down with SIGTERM: longest pause between writes"),
        ),
    ),
)
