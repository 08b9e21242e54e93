"""`ReplicaLeadership`: runs blocking work only while the program's member is the leader.

::

    def work(leading):
        for job in jobs:
            leading.check()
            run(job, fencing_token=leading.token)

    replica.leadership().run(work)
"""

import time
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from oarlock.errors import LeadershipLost
from oarlock.host.concurrency.callbacks import call_blocking, require_blocking
from oarlock.host.concurrency.threads import is_blocking
from oarlock.library.recipes.leadership import ReplicaLeadership as AsyncReplicaLeadership
from oarlock.library.recipes.running import is_interruption, log_end
from oarlock.library.recipes.verdicts import restart_delay
from oarlock.library.replica import Replica as AsyncReplica
from oarlock.runtime.leader_jobs import enter_job, leave_job
from oarlock.sync.background import wait
from oarlock.sync.held import Held, OnLost


class ReplicaLeadership(Held):
    """The leadership of this member, for one `with` block or a job. See `Replica.leadership`.

    Attributes:
        token: The fencing token: see `oarlock.ReplicaLeadership`.
    """

    _async_advice = "oarlock.Replica"
    _Loss = LeadershipLost
    _leading: AsyncReplicaLeadership
    token: int

    def __init__(self, replica: AsyncReplica[Any], timeout: float | None, on_lost: OnLost | None) -> None:
        """Called by `Replica`."""
        super().__init__(timeout=timeout, on_lost=on_lost)
        self._replica = replica

    def run[R](self, job: Callable[[ReplicaLeadership], R]) -> R:
        """Run a job whenever this member leads, and return its result.

        This method works like `oarlock.ReplicaLeadership.run`, except that a blocking job cannot be
        cancelled. The job has to call `check` on its argument before each step. If the leadership is lost
        before the job returns, the job's result is discarded, and the job is restarted when this member is
        elected again.
        """
        require_blocking(job, self._async_advice)
        while True:
            try:
                with ReplicaLeadership(self._replica, None, self._on_lost) as leading:
                    return call_blocking(job, leading)
            except Exception as error:
                if not is_interruption(error):
                    log_end("the leader", error)
                    raise
                delay = restart_delay(error)
            time.sleep(delay)

    def check(self) -> None:
        """Raise `LeadershipLost` if this member has lost the leadership, or may have. This sends no message.

        The leadership can be lost right after a successful check, so also protect writes with the fencing
        token. After a pause of the process, this method waits until the followers have replied again.
        """
        super().check()
        wait(self._leading._confirm, self._async_advice, self._replica._timeout)

    def _enter(self, method: weakref.ref[partial[None]] | None) -> None:
        super()._enter(method)
        enter_job(self._leading._job)
        is_blocking.set(True)

    def _leave(self) -> None:
        leave_job(self._leading._job)
        super()._leave()

    async def _after_loss(self) -> None:
        """Keep a handover waiting until the thread has left the block, too."""
        jobs, job = self._leading._runtime.jobs, self._leading._job
        jobs.begin(job)
        try:
            await self._left.wait()
        finally:
            jobs.end(job)

    @asynccontextmanager
    async def _holding(self) -> AsyncIterator[None]:
        async with self._replica.leadership() as self._leading:
            self.token = self._leading.token
            yield
