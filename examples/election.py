"""Elect one of three processes, and call back when the leader changes or a peer is lost.

Start it on each machine, with that machine's name and the same secret, from `openssl rand -hex 32`::

    SECRET=… python election.py a a=http://10.0.0.1:7001,b=http://10.0.0.2:7001,c=http://10.0.0.3:7001

The callbacks are hints. Work that must never run twice needs the fencing token of `replica.leadership()`.
"""

import os
import sys

from oarlock.sync import Replica


def on_elected() -> None:
    print("leading", flush=True)


def on_following(leader: str | None) -> None:
    print(f"following {leader or 'nobody'}", flush=True)


def on_peer(peer: str, is_up: bool) -> None:
    print(f"{peer} is {'back' if is_up else 'unreachable'}", flush=True)


name, peers = sys.argv[1:]
secret = os.environ["SECRET"]
with Replica(name=name, data_dir=f"election-{name}", initial_cluster=peers, secret=secret) as replica:
    for event in replica.events():
        if event.leader_changed and event.is_leader:
            on_elected()
        elif event.leader_changed:
            on_following(event.leader)
        for peer in event.became_unreachable | event.became_reachable:
            on_peer(peer, peer in event.became_reachable)
