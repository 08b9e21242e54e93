"""A scheduler that is deployed on three machines and runs its jobs on the leader.

Start it on each machine, with that machine's name and the same secret, from `openssl rand -hex 32`::

    PEERS=a=http://10.0.0.1:7001,b=http://10.0.0.2:7001,c=http://10.0.0.3:7001
    SECRET=… python scheduler.py a $PEERS

If the leader fails, its successor continues with the next job that is due. No job runs while two of the three
machines are down.
"""

from __future__ import annotations

import os
import sys
import time

from oarlock.batteries import Dict
from oarlock.sync import Replica, ReplicaLeadership

JOBS = {"mail": 60, "report": 3600}
"""The interval of each job, in seconds."""


def work(job: str, token: int) -> None:
    """Run one job. Put your own code here; it may block.

    The fencing token increases with each new leader. Pass it to the database or service that you write to,
    and reject lower tokens there, so that a leader that was paused in the middle of a job cannot do harm
    later.
    """
    with open("work.log", "a") as log:
        log.write(f"{token} {job}\n")


def main(name: str, peers: str) -> None:
    started = Dict[str, float]()  # the last start time of each job, replicated
    secret = os.environ["SECRET"]
    replica = Replica(started, name=name, data_dir=f"scheduler-{name}", initial_cluster=peers, secret=secret)

    def schedule(leading: ReplicaLeadership) -> None:
        """Start the jobs that are due, until this member loses leadership."""
        print(f"{name} works, with token {leading.token}", flush=True)
        while True:
            for job, seconds in JOBS.items():
                leading.check()
                if time.time() >= (replica.query(Dict.get, job) or 0) + seconds:
                    replica.submit(Dict.set, job, time.time())  # before the job, so it never runs twice
                    work(job, leading.token)
            time.sleep(1)

    with replica:
        replica.leadership().run(schedule)


if __name__ == "__main__":
    main(*sys.argv[1:])
