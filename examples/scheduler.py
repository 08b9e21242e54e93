"""A scheduler that is deployed on three machines and runs its jobs on the leader.

Start it on each machine, with that machine's name and the same secret, from `openssl rand -hex 32`::

    PEERS=a=http://10.0.0.1:7001,b=http://10.0.0.2:7001,c=http://10.0.0.3:7001
    SECRET=… python scheduler.py a $PEERS

If the leader fails, its successor continues with the next job that is due. No job runs while two of the three
machines are down.
"""

import os
import sys
from datetime import UTC, datetime, timedelta

import oarlock
from oarlock.sync import Replica, ReplicaLeadership

JOBS = {"mail": 60, "report": 3600}
"""The interval of each job, in seconds."""
AT_ONCE = datetime(2000, 1, 1, tzinfo=UTC)


class Schedule(oarlock.StateMachine):
    """When each job is next due, and which jobs wait for the leader."""

    next_runs: dict[str, datetime]
    waiting: list[str]

    def __init__(self) -> None:
        self.next_runs, self.waiting = {}, []

    @oarlock.query
    def next_run(self) -> datetime:
        return min(self.next_runs.get(job, AT_ONCE) for job in JOBS)

    @oarlock.command(at=next_run)
    def queue_jobs(self, now: datetime) -> None:
        for job, seconds in JOBS.items():
            if self.next_runs.get(job, AT_ONCE) <= now:
                self.next_runs[job] = now + timedelta(seconds=seconds)
                if job not in self.waiting:
                    self.waiting.append(job)

    @oarlock.query
    def has_jobs(self) -> bool:
        return bool(self.waiting)

    @oarlock.command
    def take_job(self) -> str | None:
        return self.waiting.pop(0) if self.waiting else None


def work(job: str, token: int) -> None:
    """Run one job. Put your own code here; it may block.

    The fencing token increases with each new leader. Pass it to the database or service that you write to,
    and reject lower tokens there, so that a leader that was paused in the middle of a job cannot do harm
    later.
    """
    with open("work.log", "a") as log:
        log.write(f"{token} {job}\n")


def main(name: str, peers: str) -> None:
    secret = os.environ["SECRET"]
    data_dir = f"scheduler-{name}"
    replica = Replica(Schedule(), name=name, data_dir=data_dir, initial_cluster=peers, secret=secret)

    def schedule(leading: ReplicaLeadership) -> None:
        """Start the jobs that are due, until this member loses leadership."""
        print(f"{name} works, with token {leading.token}", flush=True)
        while True:
            has_jobs = replica.watch(Schedule.has_jobs).wait_while(False, timeout=1)
            leading.check()  # A thread cannot be cancelled, so the wait above has a timeout.
            if has_jobs and (job := replica.submit(Schedule.take_job)):  # first, so that it never runs twice
                work(job, leading.token)

    with replica:
        replica.leadership().run(schedule)


if __name__ == "__main__":
    main(*sys.argv[1:])
