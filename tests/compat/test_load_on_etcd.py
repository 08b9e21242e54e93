"""The load generator can run each of its loads on etcd."""

from pathlib import Path

import pytest

from oarlock.cli.loadgen import Load, Operation, fill, run_load
from oarlock.server.processes import ProcessCluster


@pytest.mark.processes
async def test_every_load_is_answered_by_a_real_etcd(tmp_path: Path, etcd_binary: str) -> None:
    program = (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
    async with ProcessCluster(tmp_path, size=1, program=program) as cluster:
        await fill(cluster.endpoints, 100, 8, 64)
        for operation in Operation:
            by_time = operation is Operation.WATCH
            load = Load(
                operation=operation,
                endpoints=tuple(cluster.endpoints),
                clients=8,
                connections=2,
                total=0 if by_time else 100,
                seconds=0.3 if by_time else 0,
                keys=100,
                value_size=64,
            )
            report = await run_load(load)
            while by_time and report.answered < 100 and not report.errors:  # a busy machine takes longer
                report = await run_load(load)
            assert report.answered >= 100, operation
            assert not report.errors, operation
            assert 0 < report.latency.p50 < 30, operation
