"""A store that grows with each process that you start. Type `KEY VALUE`, `KEY` or `leave`.

SECRET=… python growing_store.py a http://10.0.0.1:7001                         # the first member
SECRET=… python growing_store.py b http://10.0.0.2:7001 http://10.0.0.1:7001    # each further one
"""

import os
import sys
from contextlib import suppress
from threading import Thread

from oarlock import Stopped
from oarlock.batteries import Dict
from oarlock.sync import Replica


def report_events() -> None:
    with suppress(Stopped):
        for event in replica.events():
            voters = sorted(member.name for member in event.members if member.voter)
            print(f"leader {event.leader}, voters {voters}, down {sorted(event.unreachable)}", flush=True)


name, url, *others = sys.argv[1:]
store, secret = Dict[str, str](), os.environ["SECRET"]
where = {"join": others, "peer_url": url} if others else {"initial_cluster": {name: url}}
with Replica(store, name=name, data_dir=f"store-{name}", secret=secret, add_self=True, **where) as replica:
    Thread(target=report_events).start()
    for line in sys.stdin:
        match line.split():
            case ["leave"]:
                replica.leave()
                break
            case [key, value]:
                replica.submit(store.set, key, value)
                print(f"stored {key}", flush=True)
            case [key]:
                print(f"{key} is {replica.query(store.get, key)}", flush=True)
