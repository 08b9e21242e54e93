"""A member waits for a data directory that the previous process of its program still has."""

import asyncio
import sys
from contextlib import closing
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Counter
from oarlock.server.processes import PortReservation
from tests.polling import eventually

OLD_WORKER = """
import sys
from oarlock.batteries import Counter
from oarlock.sync import Replica

with Replica(Counter[str](), name="a", data_dir=sys.argv[1], initial_cluster=sys.argv[2]) as replica:
    print(replica.within(60).submit(Counter.add, "k"), flush=True)
    sys.stdin.read()
"""


@pytest.mark.processes
async def test_a_new_worker_takes_over_when_the_old_one_has_ended(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def replica() -> oarlock.Replica[Counter[str]]:
        return oarlock.Replica(Counter[str](), name="a", data_dir=tmp_path, initial_cluster=peers)

    async def is_waiting() -> bool:
        return starting.done() or f"in use by process {old.pid}" in caplog.text

    with closing(PortReservation()) as ports:
        peers, pipe = f"a=http://127.0.0.1:{ports.take()}", asyncio.subprocess.PIPE
        command = sys.executable, "-c", OLD_WORKER, tmp_path, peers
        old = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
        new = replica()
        try:
            assert await old.stdout.readline() == b"1\n"
            starting = asyncio.create_task(new.start())
            await eventually(is_waiting)
            assert not starting.done()
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("oarlock.library.member.handover.HANDOVER_SECONDS", 0.1)
                with pytest.raises(oarlock.DataDirError, match=r"in use by process .* shared=True"):
                    await replica().start()
        finally:
            await old.communicate(b"")
        await starting
        assert await new.within(60).submit(Counter.add, "k") == 2
        await new.close()
