"""A pytest plugin that sorts the tests into tiers by their markers. Each test is in exactly one tier.

| tier | markers | run by |
|---|---|---|
| `first` | none, or `promise` | `make test` |
| `faults` | `slow`, `processes` or `repeated` | `make test-faults` |
| `peers` | `peers`, or a fixture that provides etcd, a browser or the previous release | `make test-peers` |
| `lengthy` | `lengthy`, and further cases of `sampled` and `repeated` | `.ci/run release`, and every night |
| `mutations` | `mutations` | `make mutations` |
| `types` | `types` | `make check` |

`pytest --tier NAME` runs one tier, and can be repeated. A test fails if it needs more than its tier provides.
"""

from __future__ import annotations

import os
import subprocess
import sys
import zlib
from collections import defaultdict
from collections.abc import Generator, Iterator, Sequence
from typing import Any

import pytest

from tests import fork_server

_TIER_OF_MARKER = {
    "mutations": "mutations",
    "types": "types",
    "lengthy": "lengthy",
    "peers": "peers",
    "repeated": "faults",
    "promise": "first",
    "processes": "faults",
    "slow": "faults",
}
"""If a test has several of these markers, the earliest one decides."""
_PEER_FIXTURES = {"etcd_binary", "etcdctl_binary", "browser", "older"}

_needed: set[str] = set()
"""The markers that the running test has turned out to need."""


def needs(marker: str) -> None:
    """Record that the running test does something that requires `marker`."""
    _needed.add(marker)


def tier_of(item: pytest.Item) -> str:
    markers = {marker.name for marker in item.iter_markers()}
    return next((tier for marker, tier in _TIER_OF_MARKER.items() if marker in markers), "first")


def pytest_addoption(parser: pytest.Parser) -> None:
    tiers = sorted(set(_TIER_OF_MARKER.values()))
    parser.addoption("--tier", action="append", default=[], choices=tiers, help="run only the given tiers")


def pytest_configure(config: pytest.Config) -> None:
    """Notice the Python processes that tests start. An audit hook would slow down every call of `id`."""
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    start, ask = subprocess.Popen.__init__, fork_server.ForkServer.call

    def popen(process: Any, args: Any, *others: Any, **options: Any) -> None:
        if isinstance(args, Sequence) and str(args[0]).startswith(os.path.dirname(sys.executable)):
            needs("processes")
        start(process, args, *others, **options)

    def call(server: Any, *request: object, **options: Any) -> Any:
        needs("processes")
        return ask(server, *request, **options)

    patch.setattr(subprocess.Popen, "__init__", popen)
    patch.setattr(fork_server.ForkServer, "call", call)


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("promise"):
        return  # `make setup` installs etcd, so a promise may use it.
    if _PEER_FIXTURES.intersection(getattr(item, "fixturenames", ())):
        item.add_marker(pytest.mark.peers)


def further_cases(items: list[pytest.Item]) -> Iterator[pytest.Item]:
    """Yield the cases beyond the sample of each test. Of its repetitions in other setups, one is the sample.

    The choice only depends on the names of the cases, so every run has the same sample.
    """
    cases = defaultdict(list)
    for item in items:
        if item.get_closest_marker("repeated"):
            cases[item.nodeid.partition("[")[0], "repeated", 1].append(item)
        elif sampled := item.get_closest_marker("sampled"):
            cases[item.nodeid.partition("[")[0], "sampled", sampled.args[0]].append(item)
    for (_, _, size), each in cases.items():
        yield from sorted(each, key=lambda item: zlib.crc32(item.nodeid.encode()))[size:]


@pytest.hookimpl(tryfirst=True)  # `-m` has to see the new markers.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in further_cases(items):
        item.add_marker(pytest.mark.lengthy)
    if chosen := config.getoption("--tier"):
        config.hook.pytest_deselected(items=[item for item in items if tier_of(item) not in chosen])
        items[:] = [item for item in items if tier_of(item) in chosen]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    _needed.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when != "teardown" and not report.failed and (mistake := _mistake(item, report)):
        report.outcome, report.longrepr = "failed", mistake
    return report


def _mistake(item: pytest.Item, report: pytest.TestReport) -> str:
    """Return how a test has broken the rules of its tier, or ""."""
    tier, chosen = tier_of(item), item.config.getoption("--tier")
    must_run = tier == "first" or (tier in ("peers", "lengthy") and os.environ.get("CI"))
    if report.skipped and must_run and tier in chosen:
        return f"no test of the tier {tier} may be skipped here: {report.longrepr}"
    if report.when != "call":
        return ""
    if "peers" in _needed and tier in ("first", "faults"):
        return "this test needs an earlier release or a download: mark it with @pytest.mark.peers"
    if "processes" in _needed and tier == "first" and not item.get_closest_marker("promise"):
        return "this test starts a process: mark it with @pytest.mark.processes"
    return ""
